"""Parsing of JSON that people write: numbers keep their spelling, and a duplicate key is an error."""

import itertools
import json
import re
from collections.abc import Iterator
from functools import cache, partial
from typing import Any, NoReturn

from horae.cli.support.manifests.document import FindLines, Lines
from horae.cli.support.manifests.values import TOO_DEEP, InvalidSyntax, Shape, Unquoted, typed
from node.base.text import pasting_hint

_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|[][{},\n]|[^][{},:\s]+')
_VALUE_START = re.compile(r"[^ \t\r\n\ufeff]")  # Files that were joined with `cat` keep their byte order marks.


def parse_json(text: str) -> Iterator[tuple[Any, FindLines]]:
    """Yield each of a sequence of JSON values, with or without white space between them. Raises InvalidSyntax."""
    line, start, end = 1, 0, 0
    while found := _VALUE_START.search(text, end):
        line += text.count("\n", start, found.start())
        start = found.start()
        try:
            body, end = _DECODER.raw_decode(text, start)
        except json.JSONDecodeError as error:
            is_comment = text.startswith(("//", "/*", "#"), error.pos)
            hint = "; JSON has no comments, so remove it" if is_comment else pasting_hint(text, error.lineno)
            raise InvalidSyntax(error.lineno, f"invalid JSON: {error.msg}{hint}") from None
        except RecursionError:
            raise InvalidSyntax(line, TOO_DEEP) from None
        except ValueError as error:  # from the decoder's hooks, which are not told the position
            raise InvalidSyntax(None, str(error)) from None
        yield body, cache(partial(_find_lines, text, slice(start, end), line))


def read_json(text: str, shape: Shape) -> Any:
    """Return the only value of a text. Raises InvalidSyntax or InvalidValues."""
    bodies = [body for body, _ in itertools.islice(parse_json(text), 2)]
    if len(bodies) != 1:
        raise InvalidSyntax(None, "invalid JSON: expected exactly one value")
    return typed(bodies[0], shape)


def _without_duplicates(members: list[tuple[str, Any]]) -> dict[str, Any]:
    body: dict[str, Any] = {}
    for name, value in members:
        if name in body:
            raise ValueError(f"duplicate key {name!r}")
        body[name] = value
    return body


def _reject_constant(word: str) -> NoReturn:
    raise ValueError(f"{word} is not a valid JSON number")


_DECODER = json.JSONDecoder(
    object_pairs_hook=_without_duplicates, parse_constant=_reject_constant, parse_float=Unquoted, parse_int=Unquoted
)


def _find_lines(text: str, span: slice, line: int) -> Lines:
    """Return the lines of a valid JSON value that starts on `line`."""
    whole = field = Lines(line)
    parents: list[tuple[Lines, Iterator[int] | None]] = []  # Each open object, or each open list with its indexes.
    previous = ""
    for token in _TOKEN.findall(text[span]):
        if token == "\n":
            line += 1
            continue
        if token in ("}", "]"):
            parents.pop()
        elif previous in ("{", "[", ","):
            parent, indexes = parents[-1]
            field = parent.add(f"[{next(indexes)}]" if indexes else token[1:-1], line)
        if token in ("{", "["):
            parents.append((field, itertools.count() if token == "[" else None))
        previous = token
    return whole
