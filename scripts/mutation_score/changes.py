"""Draw a uniform sample of the changes that mutmut's operators can make to function bodies."""

from collections.abc import Iterator
from difflib import unified_diff
from pathlib import Path
from random import Random

import libcst as cst
import libcst.matchers as m
import msgspec
from libcst.metadata import MetadataWrapper, PositionProvider
from mutmut.mutation.mutators import mutation_operators

LOG_CALL = m.Call(func=m.Attribute(value=m.Name("logger")))


class Change(msgspec.Struct):
    """One change to a file. `lines` are the original lines of the changed expression, and `source` is the new file."""

    path: str
    function: str
    lines: list[str]
    diff: str
    source: str


def draw(paths: list[Path], size: int, seed: int) -> list[Change]:
    """Return `size` changes to the files, each possible change being equally likely."""
    modules = {path: cst.parse_module(path.read_text()) for path in paths}
    population = [(path, *found) for path, module in modules.items() for found in _replacements(module)]
    print(f"{len(population)} possible changes in {len(paths)} files")
    changes = []
    for path, function, old, new in Random(seed).sample(population, min(size, len(population))):
        span = MetadataWrapper(modules[path], unsafe_skip_copy=True).resolve(PositionProvider)[old]
        before, source = path.read_text().splitlines(), modules[path].deep_replace(old, new).code
        diff = "\n".join(list(unified_diff(before, source.splitlines(), n=0, lineterm=""))[2:])
        changes.append(Change(str(path), function, before[span.start.line - 1 : span.end.line], diff, source))
    return changes


def _replacements(node: cst.CSTNode, function: str = "") -> Iterator[tuple[str, cst.CSTNode, cst.CSTNode]]:
    """Yield the outermost function's name, a node in it and a replacement for that node."""
    if isinstance(node, cst.FunctionDef):
        yield from _replacements(node.body, function or node.name.value)
    elif not _is_exempt(node):
        for kind, name, operator in mutation_operators if function else ():
            if isinstance(node, kind) and (name != "operator" or hasattr(node, "operator")):  # slow to decline
                yield from ((function, node, new) for new in operator(node))
        for child in node.children:
            yield from _replacements(child, function)


def _is_exempt(node: cst.CSTNode) -> bool:
    """Return whether the node is not executed, or is wording, which tests should not assert on."""
    return (
        isinstance(node, cst.Annotation | cst.BaseParenthesizableWhitespace | cst.TrailingWhitespace)
        or (isinstance(node, cst.SimpleString) and "b" not in node.prefix and len(node.raw_value.split()) > 2)
        or (isinstance(node, cst.Call) and m.matches(node, LOG_CALL))
    )
