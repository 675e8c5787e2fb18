"""The request digests that are stored with idempotency keys."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from hashlib import blake2b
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
    for name, default in _defaults(type(value)):
        if (content := getattr(value, name)) != default:
            yield name, _without_defaults(content)


@cache
def _defaults(kind: Any) -> list[tuple[str, Any]]:
    return [
        (field.name, field.default if field.default_factory is NODEFAULT else field.default_factory())
        for field in msgspec.structs.fields(kind)
    ]
