"""The type of each unquoted value, chosen by its field so that it arrives as it was typed.

- Where a job has text, such as a variable in `env`, the value is that text.
- In `args`, which Horae only passes on, a number keeps its spelling. One that JSON cannot spell is refused.
- Elsewhere, only the value counts. As in YAML 1.2, `on`, `no`, `12:30` and dates are strings.
"""

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from math import isfinite
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect

from node.base.exact_json import decode_exact
lazy from statemachine.model.job_spec import JobRequest

DEPTH_MAX = 100
TOO_DEEP = f"document is nested too deeply; the limit is {DEPTH_MAX} levels"
PROBLEMS_MAX = 20
"""Maximum number of wrong values that are reported for one document."""
SHOWN_LENGTH_MAX = 40

NULLS = frozenset({"", "~", "null", "Null", "NULL"})
NUMBER = re.compile(r"[-+]?(?:(?P<integer>[0-9]+)|(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?)\Z")
"""The numbers of YAML 1.2, minus octal and hexadecimal ones."""
_JSON_NUMBER = re.compile(r"0|-?[1-9][0-9]*|-?(0|[1-9][0-9]*)(\.[0-9]+|(\.[0-9]+)?[eE][-+]?[0-9]+)")
"""The numbers that a node passes on as they are written. The integer -0 is not one."""
_OCTAL = re.compile(r"[-+]?0[0-7]+")
_GO_INTEGER = re.compile(r"[-+]?(0x[0-9a-fA-F]+|0o[0-7]+|[0-9][0-9_]*)")
_SURROGATE = re.compile("[\ud800-\udfff]")


def _spellings(*words: str) -> list[str]:
    return [spelling for word in words for spelling in (word, word.title(), word.upper())]


BOOLEANS = dict.fromkeys(_spellings("true"), True) | dict.fromkeys(_spellings("false"), False)
_KUBECTL_BOOLEANS = dict.fromkeys(_spellings("yes", "on"), True) | dict.fromkeys(_spellings("no", "off"), False)


class Unquoted(str):
    """The spelling of a JSON number, or of a YAML value without quotes."""

    __slots__ = ()


class InvalidSyntax(Exception):
    """A text cannot be parsed. The message has the cause and the remedy. `line` is None if it is unknown."""

    def __init__(self, line: int | None, message: str) -> None:
        super().__init__(message)
        self.line = line


class Problem(NamedTuple):
    path: str
    message: str


class InvalidValues(Exception):
    """Values cannot be sent as they were typed."""

    def __init__(self, problems: list[Problem]) -> None:
        self.problems = problems


class Shape(NamedTuple):
    """How to read the unquoted values in a field."""

    read: Callable[[str], Any]
    """Return the value of a spelling. Raises ValueError."""
    fields: Mapping[str, Shape] = frozendict()
    others: Shape | None = None
    """The shape of the members that `fields` does not name. By default, they inherit this one."""


def typed(value: Any, shape: Shape) -> Any:
    """Return a copy of parsed data in which every value has its type, and can be sent as JSON. Raises InvalidValues."""
    problems: list[Problem] = []
    result = _typed(value, shape, [], problems)
    if problems:
        raise InvalidValues(problems)
    return result


def _typed(value: Any, shape: Shape, keys: list[str | int], problems: list[Problem]) -> Any:
    try:
        if type(value) is Unquoted:
            return None if value in NULLS else shape.read(value)
        if type(value) is str:
            return _checked_text(value)
        if type(value) is bool:
            return shape.read(str(value).lower())
        if value is None:
            return None
        if len(keys) >= DEPTH_MAX:
            raise InvalidValues([Problem("", TOO_DEEP)])
        if type(value) is list:
            items = []
            for index, item in enumerate(value):
                keys.append(index)
                items.append(_typed(item, shape, keys, problems))
                keys.pop()
            return items
        members, others = {}, shape.others or shape
        for name, member in value.items():
            _checked_text(name)
            keys.append(name)
            members[name] = _typed(member, shape.fields.get(name, others), keys, problems)
            keys.pop()
        return members
    except ValueError as error:
        path = "".join(f"[{key}]" if isinstance(key, int) else f".{key}" for key in keys)
        problems.append(Problem(path.removeprefix("."), str(error)))
        if len(problems) == PROBLEMS_MAX:
            raise InvalidValues(problems) from None
        return None


def _checked_text(text: str) -> str:
    if not text.isascii() and _SURROGATE.search(text):
        raise ValueError(
            r"string contains an unpaired surrogate (\ud800 to \udfff); write the full pair or the character itself"
        )
    return text


def _read_value(text: str) -> Any:
    found = NUMBER.match(text)
    if found is None:
        return BOOLEANS.get(text, str(text))
    if found["integer"]:
        if len(text) > sys.int_info.default_max_str_digits:
            raise ValueError("number has too many digits; quote it if it is a string")
        return int(text)
    if not isfinite(number := float(text)):
        raise ValueError("number is out of range; quote it if it is a string")
    return number


def _read_data(text: str) -> Any:
    value = _read_value(text)
    if type(value) not in (int, float):
        return value
    if _JSON_NUMBER.fullmatch(text):
        return decode_exact(text.encode())
    sent = msgspec.json.encode(value).decode()
    if len(text) > SHOWN_LENGTH_MAX:
        raise ValueError("this number would not arrive as it is written; quote it")
    raise ValueError(f'{text} would arrive as {sent}; quote it ("{text}"), or write {sent} if it is a number')


def _read_file_mode(text: str) -> Any:
    return int(text, 8) if _OCTAL.fullmatch(text) else _read_value(text)


def _read_as_kubectl(text: str) -> Any:
    """Read YAML 1.1, in which `yes` is true and `0440` is octal."""
    if text in _KUBECTL_BOOLEANS:
        return _KUBECTL_BOOLEANS[text]
    if not _GO_INTEGER.fullmatch(text):
        return _read_value(text)
    digits = text.replace("_", "")
    return int(digits, 0) if "x" in digits or "o" in digits else _read_file_mode(digits)


TEXT = Shape(str)
DATA = Shape(_read_data)
VALUE = Shape(_read_value, dict.fromkeys(("mode", "defaultMode"), Shape(_read_file_mode)))
"""The file modes are those of a Kubernetes job's volumes. As for kubectl, `0400` is octal there."""
KUBECTL = Shape(_read_as_kubectl)


@cache
def job_shape() -> Shape:
    """Return the shape of a job. It also fits the other kinds of documents, whose text fields have the same names."""
    job = _shape_of(inspect.type_info(JobRequest))
    return job._replace(fields={**job.fields, "pause_reason": TEXT, "renamed_from": TEXT})


def _shape_of(kind: inspect.Type) -> Shape:
    options = list(_options(kind))
    if structs := [option for option in options if isinstance(option, inspect.StructType)]:
        fields = {field.encode_name: _shape_of(field.type) for struct in structs for field in struct.fields}
        return Shape(_read_value, fields, others=VALUE)
    if all(map(_holds_text, options)):
        return TEXT
    return DATA if isinstance(options[0], inspect.AnyType) else VALUE


def _options(kind: inspect.Type) -> Iterator[inspect.Type]:
    """Yield the types that a field may have, besides null."""
    if isinstance(kind, inspect.Metadata):
        yield from _options(kind.type)
    elif isinstance(kind, inspect.UnionType):
        for member in kind.types:
            yield from _options(member)
    elif not isinstance(kind, inspect.NoneType):
        yield kind


def _holds_text(kind: inspect.Type) -> bool:
    if isinstance(kind, inspect.CollectionType):
        return all(map(_holds_text, _options(kind.item_type)))
    if isinstance(kind, inspect.DictType):
        return all(map(_holds_text, _options(kind.value_type)))
    return isinstance(kind, inspect.StrType)
