"""The request digests that are stored with idempotency keys."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from hashlib import blake2b
from itertools import compress
from operator import ne
from typing import Any

import msgspec
from msgspec import NODEFAULT, Struct


def request_digest(operation: str, **arguments: Any) -> bytes:
    """Return a 16-byte fingerprint of a request, independent of JSON formatting and key order.

    Arguments that are None and struct fields that have their default are ignored. A release that adds an optional
    field therefore computes the same digest, and a request that is retried across an upgrade is still recognized.
    """
    given = {name: _without_defaults(value) for name, value in arguments.items() if value is not None}
    return blake2b(msgspec.json.encode([operation, given], order="deterministic"), digest_size=16).digest()


def _without_defaults(value: Any) -> Any:
    if isinstance(value, tuple):
        return [_without_defaults(item) for item in value]
    return [value.__struct_config__.tag, dict(_given_fields(value))] if isinstance(value, Struct) else value


def _given_fields(value: Struct) -> Iterator[tuple[str, Any]]:
    names, defaults = _defaults(type(value))
    contents = msgspec.structs.astuple(value)
    for name, content in compress(zip(names, contents, strict=True), map(ne, contents, defaults)):
        yield name, content if type(content) is str else _without_defaults(content)


@cache
def _defaults(kind: Any) -> tuple[list[str], list[Any]]:
    """Return the names and the defaults of a struct's fields."""
    fields = msgspec.structs.fields(kind)
    defaults = [field.default if field.default_factory is NODEFAULT else field.default_factory() for field in fields]
    return [field.name for field in fields], defaults
