"""Read YAML and JSON job manifests into plain values, keeping line numbers for error messages.

YAML follows version 1.2, where `on`, `no`, `12:30` and dates are strings. YAML 1.1, PyYAML's default, would turn the
key `on` in a job's `notify` into `true`.
"""

import itertools
import json
import os
import re
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import isfinite
from pathlib import Path
from typing import Any, NoReturn

import yaml
from yaml.constructor import ConstructorError

FILE_BYTES_MAX = 16 * 1024 * 1024
NODES_MAX = 200_000
"""Maximum values per document, counting each use of an alias. Guards against "billion laughs" expansion."""
EXTENSIONS = (".yaml", ".yml", ".json")
STANDARD_INPUT = "-"
TOO_MANY_DIGITS = "number has too many digits; quote it if it is a string"
LIST_NAMES = frozenset({"items", "next_cursor"})
"""Top-level keys of `horae job list -o yaml`, whose output is accepted as a list of jobs."""
_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|[][{},\n]|[^][{},:\s]+')
_SURROGATE = re.compile("[\ud800-\udfff]")


class ManifestError(Exception):
    """A manifest cannot be read. The message gives the location and the reason."""


@dataclass(frozen=True, kw_only=True)
class Document:
    """One job in a manifest. `place` is its 1-based position; `lines` maps dotted field paths to line numbers."""

    file: str
    place: str
    body: Any
    lines: Mapping[str, int] = field(default_factory=dict)
    defaults: Sequence[Document] = ()
    """The documents whose fields were merged into `body`, nearest first."""
    has_team: bool = True
    """False if neither the file nor its defaults name a team, so that any in `body` comes from the caller."""

    def at(self, path: str) -> str:
        """Format the location of a field, such as 'jobs.yaml:2:target.url (line 14)'. It may be in the defaults."""
        if path not in self.lines and (shared := next((one for one in self.defaults if path in one.lines), None)):
            return shared.at(path)
        nearest = path
        while nearest and nearest not in self.lines:
            nearest = nearest[: max(nearest.rfind("."), nearest.rfind("["), 0)]
        line = self.lines.get(nearest)
        where = f"{self.file}:{self.place}" + (f":{path}" if path else "")
        return where if line is None else f"{where} (line {line})"


def read_manifests(
    places: Sequence[str], *, is_recursive: bool = False, is_kubernetes: bool = False, may_be_empty: bool = True
) -> tuple[list[Document], list[str]]:
    """Read files, directories and standard input. Return the documents and one message per unreadable file.

    With `is_kubernetes`, scalars are read as kubectl reads them, and a List is replaced by its items. Without
    `may_be_empty`, a file without any value is an error, because a failed command may have written it.
    """
    documents: list[Document] = []
    errors: list[str] = []
    for place in places:
        try:
            files = manifest_files(place, is_recursive)
        except ManifestError as error:
            errors.append(str(error))
            continue
        if not files:
            errors.append(f"{place}: directory has no files ending in {', '.join(EXTENSIONS)}")
        for file in files:
            try:
                documents += list(_documents(file, read_text(file), is_kubernetes, may_be_empty))
            except ManifestError as error:
                errors.append(str(error))
    return documents, errors


def manifest_files(place: str, is_recursive: bool) -> list[str]:
    """Return the manifests in a directory, without hidden ones, or else `place` itself. Raises ManifestError."""
    if place == STANDARD_INPUT or not Path(place).is_dir():
        return [place]

    def fail(error: OSError) -> NoReturn:
        raise ManifestError(f"{error.filename}: {(error.strerror or str(error)).lower()}")

    found = []
    for folder, subfolders, names in os.walk(place, onerror=fail):
        subfolders[:] = [name for name in subfolders if is_recursive and not name.startswith(".")]
        found += [Path(folder, name) for name in names if not name.startswith(".")]
    return [str(path) for path in sorted(found) if path.suffix.lower() in EXTENSIONS]


def files_in_subfolders(places: Sequence[str]) -> list[str]:
    """Return the manifests in the directories among `places` that only -R would read. Raises ManifestError."""
    every, read = (
        {os.path.normpath(file) for place in places for file in manifest_files(place, is_recursive)}
        for is_recursive in (True, False)
    )
    return sorted(every - read)


def file_path(file: str) -> str | None:
    """Return the absolute path of an input, or None for a pipe.

    Links are not resolved, so that a link to the current release keeps its identity.
    """
    path = os.path.abspath(file)  # noqa: PTH100
    is_pipe = file == "-" or path.startswith(("/dev/stdin", "/dev/fd/", "/proc/")) or not Path(file).is_file()
    return None if is_pipe else path


def read_text(file: str, errors: str = "strict") -> str:
    """Read a file, or standard input for '-'. `errors` is as for `bytes.decode`. Raises ManifestError."""
    try:
        if file == STANDARD_INPUT:
            data = sys.stdin.buffer.read(FILE_BYTES_MAX + 1)
        else:
            with Path(file).open("rb") as opened:
                data = opened.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise ManifestError(f"{file}: file is larger than {FILE_BYTES_MAX // 1024 // 1024} MiB")
        return data.decode("utf-8-sig", errors)
    except OSError as error:
        raise ManifestError(f"{file}: {(error.strerror or str(error)).lower()}") from None
    except UnicodeDecodeError:
        raise ManifestError(f"{file}: file is not valid UTF-8") from None


def _documents(file: str, text: str, is_kubernetes: bool, may_be_empty: bool) -> Iterator[Document]:
    """Yield the file's documents, expanding lists into their items. Raises ManifestError."""
    is_json = file.endswith(".json") or (file == STANDARD_INPUT and text.lstrip()[:1] in ("{", "["))
    loader = _KubernetesLoader if is_kubernetes else _Loader
    number = 0
    for number, (body, lines) in enumerate(
        _json_bodies(file, text) if is_json else _yaml_bodies(file, text, loader), 1
    ):
        _check_json_compatible(file, body, lines)
        items, prefix = _listed(body, is_kubernetes)
        if items is None:
            yield Document(file=file, place=str(number), body=body, lines=lines)
            continue
        own: dict[str, dict[str, int]] = defaultdict(dict)
        for path, line in lines.items():
            start, _, rest = path.partition(".")
            own[start][rest] = line
        for index, item in enumerate(items):
            yield Document(file=file, place=f"{number}[{index}]", body=item, lines=own[f"{prefix}[{index}]"])
    if not number and not may_be_empty:
        raise ManifestError(f"{file}: file is empty; to prune its jobs, delete it or write [] in it")


def _listed(body: Any, is_kubernetes: bool) -> tuple[list[Any] | None, str]:
    if isinstance(body, list):
        return body, ""
    if isinstance(body, dict) and isinstance(body.get("items"), list):
        is_list = set(body) <= LIST_NAMES if not is_kubernetes else str(body.get("kind", "")).endswith("List")
        if is_list:
            return body["items"], "items"
    return None, ""


def _check_json_compatible(file: str, body: Any, lines: Mapping[str, int]) -> None:
    """Raise ManifestError for values that JSON cannot represent, which would be sent as null or not at all."""
    left = [("", body)]
    while left:
        path, value = left.pop()
        if isinstance(value, dict):
            left += [(f"{path}.{name}" if path else name, member) for name, member in value.items()]
            error = next((found for name in value if (found := _json_error(name))), None)
        else:
            left += [(f"{path}[{at}]", item) for at, item in enumerate(value)] if isinstance(value, list) else []
            error = _json_error(value)
        if error is not None:
            where = file if (line := lines.get(path) or lines.get("")) is None else f"{file}:{line}"
            raise ManifestError(f"{where}: {error}")


def _json_error(value: Any) -> str | None:
    if isinstance(value, float) and not isfinite(value):
        return f"number is out of range or not finite: {value}"
    if isinstance(value, str) and not value.isascii() and _SURROGATE.search(value):
        return r"string contains an unpaired surrogate (\ud800 to \udfff); write the full pair or the character itself"
    return None


# --- JSON


def _json_bodies(file: str, text: str) -> Iterator[tuple[Any, dict[str, int]]]:
    """Parse a sequence of JSON values, with or without whitespace between them."""
    decoder = json.JSONDecoder(
        object_pairs_hook=lambda members: _reject_duplicates(file, members),
        parse_constant=lambda word: _reject_constant(file, word),
    )
    position = _skip_whitespace(text, 0)
    while position < len(text):
        line = text.count("\n", 0, position) + 1
        try:
            body, end = decoder.raw_decode(text, position)
        except json.JSONDecodeError as error:
            raise ManifestError(f"{file}:{error.lineno}: invalid JSON: {error.msg}") from None
        except RecursionError:
            raise ManifestError(f"{file}:{line}: document is nested too deeply") from None
        except ValueError:  # int() limits the number of digits
            raise ManifestError(f"{file}:{line}: {TOO_MANY_DIGITS}") from None
        yield body, _json_lines(text[position:end], line)
        position = _skip_whitespace(text, end)


def _json_lines(text: str, line: int) -> dict[str, int]:
    """Return the line of each field of a valid JSON value that starts on `line`."""
    lines: dict[str, int] = {}
    parents: list[tuple[str, Iterator[int] | None]] = []  # The path of each open object, or of a list with its indexes.
    path, previous = "", ""
    for token in _JSON_TOKEN.findall(text):
        if token == "\n":
            line += 1
            continue
        if token in ("}", "]"):
            parents.pop()
        elif previous in ("{", "[", ","):
            parent, indexes = parents[-1]
            path = f"{parent}[{next(indexes)}]" if indexes else f"{parent}.{token[1:-1]}".removeprefix(".")
        lines.setdefault(path, line)
        if token in ("{", "["):
            parents.append((path, itertools.count() if token == "[" else None))
        previous = token
    return lines


def _skip_whitespace(text: str, position: int) -> int:
    while position < len(text) and text[position] in " \t\r\n":
        position += 1
    return position


def _reject_duplicates(file: str, members: list[tuple[str, Any]]) -> dict[str, Any]:
    body: dict[str, Any] = {}
    for name, value in members:
        if name in body:
            raise ManifestError(f"{file}: duplicate key {name!r}")
        body[name] = value
    return body


def _reject_constant(file: str, word: str) -> NoReturn:
    raise ManifestError(f"{file}: {word} is not a valid JSON number")


# --- YAML


class _Loader(yaml.SafeLoader):
    """PyYAML's safe loader with the YAML 1.2 core schema, minus octal and hexadecimal numbers."""

    yaml_implicit_resolvers: dict[str | None, list[tuple[str, re.Pattern[str]]]] = {}  # noqa: RUF012
    yaml_constructors = {  # noqa: RUF012
        tag: constructor
        for tag, constructor in yaml.SafeLoader.yaml_constructors.items()
        if tag is None or tag.rpartition(":")[2] in ("null", "bool", "int", "float", "str", "seq", "map")
    }


for _tag, _pattern, _first in (
    ("null", r"~|null|Null|NULL|", ["~", "n", "N", ""]),
    ("bool", r"true|True|TRUE|false|False|FALSE", list("tTfF")),
    ("int", r"[-+]?[0-9]+", list("-+0123456789")),
    ("float", r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?", list("-+.0123456789")),
    ("merge", r"<<", ["<"]),
):
    _Loader.add_implicit_resolver(f"tag:yaml.org,2002:{_tag}", re.compile(f"(?:{_pattern})\\Z"), _first)


_NAME_TAGS = ("tag:yaml.org,2002:str", "tag:yaml.org,2002:merge")
_FILE_MODE = re.compile(r"\.spec\.volumes\[.*\.(defaultMode|mode)\Z")
"""The path of a file mode in a pod template. As for kubectl, `0400` is octal there."""


def _decimal(loader: _Loader, node: yaml.ScalarNode) -> int:
    """Parse an integer as decimal even with a leading zero, as YAML 1.2 does."""
    text = loader.construct_scalar(node)
    if len(text) > sys.get_int_max_str_digits() > 0:
        raise ConstructorError(None, None, TOO_MANY_DIGITS, node.start_mark)
    return int(text)


_Loader.add_constructor("tag:yaml.org,2002:int", _decimal)


class _KubernetesLoader(_Loader):
    """The YAML 1.1 that kubectl reads, in which `yes` is true and `0440` is octal."""

    yaml_implicit_resolvers = {first: list(found) for first, found in _Loader.yaml_implicit_resolvers.items()}  # noqa: RUF012


def _go_integer(loader: _Loader, node: yaml.ScalarNode) -> int:
    text = loader.construct_scalar(node).replace("_", "")
    return int(text, 8 if re.fullmatch(r"[-+]?0[0-7]+", text) else 10 if text.lstrip("+-").isdigit() else 0)


for _tag, _pattern, _first in (
    ("bool", r"yes|Yes|YES|no|No|NO|on|On|ON|off|Off|OFF", list("yYnNoO")),
    ("int", r"[-+]?(0x[0-9a-fA-F]+|0o[0-7]+|[0-9][0-9_]*)", list("-+0123456789")),
):
    _KubernetesLoader.add_implicit_resolver(f"tag:yaml.org,2002:{_tag}", re.compile(f"(?:{_pattern})\\Z"), _first)
_KubernetesLoader.add_constructor("tag:yaml.org,2002:int", _go_integer)


def _yaml_bodies(file: str, text: str, kind: type[_Loader]) -> Iterator[tuple[Any, dict[str, int]]]:
    loader = None
    try:
        loader = kind(text)
        while loader.check_node():
            node = loader.get_node()
            assert node is not None, "check_node() returned True"
            lines: dict[str, int] = {}
            _index_lines(file, node, "", lines, [0])
            body = loader.construct_document(node)
            if body is not None:  # skip documents that contain only comments
                yield body, lines
    except yaml.MarkedYAMLError as error:
        raise ManifestError(_format_yaml_error(file, error)) from None
    except (yaml.YAMLError, ValueError, KeyError) as error:  # the last two: a value that contradicts its !!tag
        raise ManifestError(f"{file}: invalid YAML: {str(error).splitlines()[0]}") from None
    except RecursionError:
        raise ManifestError(f"{file}: document is nested too deeply or is recursive") from None
    finally:
        if loader is not None:
            loader.dispose()


def _index_lines(file: str, node: yaml.Node, path: str, lines: dict[str, int], count: list[int]) -> None:
    """Record the line of each field. Raises ManifestError for duplicate or non-string keys and oversized documents."""
    count[0] += 1
    if count[0] > NODES_MAX:
        raise ManifestError(f"{file}: document has more than {NODES_MAX:,} values")
    lines.setdefault(path, node.start_mark.line + 1)
    if isinstance(node, yaml.SequenceNode):
        for index, member in enumerate(node.value):
            _index_lines(file, member, f"{path}[{index}]", lines, count)
    elif isinstance(node, yaml.MappingNode):
        seen: dict[str, int] = {}
        for key, member in node.value:
            line = key.start_mark.line + 1
            if key.tag not in _NAME_TAGS:
                shown = key.value if isinstance(key, yaml.ScalarNode) else "(a list or mapping)"
                raise ManifestError(f"{file}:{line}: key {shown} is not a string; quote it")
            name = key.value
            if name in seen:
                raise ManifestError(f"{file}:{line}: duplicate key {name!r}, first defined on line {seen[name]}")
            seen[name] = line
            below = f"{path}.{name}" if path else name
            lines.setdefault(below, line)
            if _FILE_MODE.search(below) and member.tag.endswith(":int") and re.fullmatch("0[0-7]+", member.value):
                member.value = str(int(member.value, 8))
            _index_lines(file, member, below, lines, count)


def _format_yaml_error(file: str, error: yaml.MarkedYAMLError) -> str:
    mark = error.problem_mark or error.context_mark
    line = "" if mark is None else f":{mark.line + 1}"
    problem = error.problem or "cannot be parsed"
    if "undefined alias" in problem or "expected alphabetic or numeric character" in problem:
        return f"{file}{line}: a string that starts with * must be quoted, for example schedule: '*/5 * * * *'"
    if "cannot start any token" in problem:
        return f"{file}{line}: invalid YAML: {problem}; a string such as '@daily' must be quoted"
    if isinstance(error, ConstructorError):
        return f"{file}{line}: {problem}; only plain values are supported"
    return f"{file}{line}: invalid YAML: {problem}"


class _Dumper(yaml.SafeDumper):
    """A YAML dumper that preserves strings exactly. PyYAML's default turns some Unicode line breaks into spaces."""


def _text_node(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    # The dumper follows YAML 1.1, where 1e3 and 089 are strings. The loader would read them as numbers.
    is_ambiguous = any(pattern.match(text) for _, pattern in _Loader.yaml_implicit_resolvers.get(text[:1], ()))
    style = '"' if any(character in text for character in "\x85\u2028\u2029") else "'" if is_ambiguous else None
    if style is None and "\n" in text.strip():
        style = "|"  # Keep scripts readable. PyYAML quotes the text instead if a block cannot hold it exactly.
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _text_node)


def dump_yaml(value: Any) -> str:
    """Serialize plain values as YAML in key order, quoting strings that are ambiguous in YAML 1.1 or 1.2."""
    text: str = yaml.dump(
        value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=120, default_flow_style=False
    )
    return text
