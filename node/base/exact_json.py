"""JSON whose numbers keep their spelling, so that a target receives `1.10` or 30 digits as its user wrote them."""

import math
from collections.abc import Callable
from typing import Any

import msgspec


class _Respelled(Exception):
    """A float would spell a number differently."""


def _exact_number(text: str) -> float | msgspec.Raw:
    value = float(text)
    if math.isinf(value):
        raise ValueError("Number out of range")
    spelling = text.encode()
    # Python writes 0.00001 as 1e-05. That is not its user's spelling, and must not make a stored job look changed.
    is_plain = text == repr(value) or spelling == msgspec.json.encode(value)
    return value if is_plain else msgspec.Raw(spelling)


def _plain_number(text: str) -> float:
    if isinstance(number := _exact_number(text), float):
        return number
    raise _Respelled


decode_exact: Callable[[bytes], Any] = msgspec.json.Decoder(float_hook=_exact_number).decode
"""Decode JSON. A number that a float would spell differently becomes a `Raw`, which encodes as it was written."""
_decode_plain = msgspec.json.Decoder(float_hook=_plain_number).decode


def decode_with_exact_args(text: bytes) -> Any:
    """Decode a request or a response: its `args` and a task's `result` like `decode_exact`, the rest with floats."""
    try:
        return _decode_plain(text)
    except _Respelled:  # Few texts need the slower pass.
        return _with_floats(decode_exact(text))


def _with_floats(value: Any) -> Any:
    match value:
        case msgspec.Raw():
            return float(bytes(value))
        case list():
            return list(map(_with_floats, value))
        case dict():
            return {name: _member(name, item) for name, item in value.items()}
        case _:
            return value


def _member(name: str, value: Any) -> Any:
    if name == "target":  # The `args` of a Kubernetes container are not the job's, and are not stored as text.
        return msgspec.json.decode(msgspec.json.encode(value))
    return value if name in ("args", "result") else _with_floats(value)
