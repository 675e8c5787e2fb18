"""JSON in which a number keeps its spelling, so that saving a job that was read does not change its `args`."""

import math
import re
from collections.abc import Callable, Mapping
from datetime import date, timedelta
from typing import Any, Self

import msgspec

from horae_sdk.errors import BadArgument

PATH_DEPTH_MAX = 16
_JSON_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_AS_THEY_ARE = frozenset({str, int, bool, type(None), msgspec.Raw})


class Number(float):
    """A float that is sent as it was written, such as `Number("1.10")`. `Decimal(number.text)` is its exact value."""

    __slots__ = ("text",)
    text: str

    def __new__(cls, text: str) -> Self:
        if not _JSON_NUMBER.fullmatch(text):
            raise ValueError(f"{text!r} is not a JSON number")
        number = super().__new__(cls, text)
        number.text = text
        return number

    def __repr__(self) -> str:
        return self.text

    def __reduce__(self) -> tuple[type[Self], tuple[str]]:
        return type(self), (self.text,)


def _number(text: str) -> float:
    """Return a plain float if the cluster would spell it in the same way, as it does all of its own numbers."""
    value = float(text)
    return value if msgspec.json.encode(value) == text.encode() else Number(text)


decode_json: Callable[[bytes], Any] = msgspec.json.Decoder(float_hook=_number).decode


def encode_json(value: Any) -> bytes:
    """Encode a value, with a datetime as RFC 3339 text and a timedelta as seconds. Raises BadArgument."""
    try:
        return msgspec.json.encode(_plain(value))
    except (TypeError, ValueError, RecursionError) as error:
        reason = "a string is not valid Unicode" if isinstance(error, UnicodeError) else error
        field = "" if isinstance(error, RecursionError) else _failing_path(value).removeprefix(".")
        raise BadArgument(f"The request cannot be encoded as JSON. {field or 'body'}: {reason}") from None


def _failing_path(value: Any, depth: int = PATH_DEPTH_MAX) -> str:
    """Return the path of the first part of a value that cannot be encoded, such as `.args[2]`."""
    parts = {f".{name}": part for name, part in value.items()} if isinstance(value, Mapping) else {}
    parts |= {f"[{index}]": part for index, part in enumerate(value)} if isinstance(value, list | tuple) else {}
    for step, part in parts.items() if depth else ():
        try:
            msgspec.json.encode(_plain(part))
        except TypeError, ValueError, RecursionError:
            return step + _failing_path(part, depth - 1)
    return ""


def _plain(value: Any) -> Any:
    """Return a value in JSON's own types. msgspec alone would send NaN as null, a set as a list and bytes as base64."""
    if type(value) in _AS_THEY_ARE:
        return value
    match value:
        case Mapping():
            return {name if type(name) is str else _key(name): _plain(part) for name, part in value.items()}
        case list() | tuple():
            return [_plain(part) for part in value]
        case Number():
            return msgspec.Raw(value.text)
        case float() if not math.isfinite(value):
            raise ValueError(f"{value} is not a JSON number")
        case float():
            return float(value)
        case int():
            return int(value)
        case str():
            return str.__str__(value)  # `str` would return the name of an enum's member.
        case date():
            return value.isoformat()
        case timedelta():
            seconds = value.total_seconds()
            return int(seconds) if seconds.is_integer() else seconds
    raise TypeError(f"convert the {type(value).__name__} to a string, number, list or dict")


def _key(name: object) -> str:
    if isinstance(name, str):
        return str.__str__(name)
    if isinstance(name, int | float | None):
        return msgspec.json.encode(_plain(name)).decode()
    raise TypeError(f"keys must be strings or numbers, not {type(name).__name__}")
