"""The request digests that are stored with idempotency keys."""

from functools import cache
from hashlib import blake2b
from typing import Any

import msgspec
from msgspec import Struct

from statemachine.model.defaults import non_default_reader

_encode = msgspec.json.Encoder(order="deterministic").encode
_reader_of = cache(non_default_reader)


def request_digest(operation: str, **arguments: Any) -> bytes:
    """Return a 16-byte fingerprint of a request, independent of JSON formatting and key order.

    Arguments that are None and struct fields that have their default are ignored. A release that adds an optional
    field therefore computes the same digest, and a request that is retried across an upgrade is still recognized.
    """
    given = {name: _without_defaults(value) for name, value in arguments.items() if value is not None}
    return blake2b(_encode([operation, given]), digest_size=16).digest()


def is_next_version(stored_version: int, expected_version: int | None, deleted_version: int) -> bool:
    """Return whether a resource has had exactly one write since `expected_version`.

    If it also has the content of a request that may be a repeat, that request has nothing left to do. A create
    expects version 0, and continues from the name's `deleted_version`.
    """
    return expected_version is not None and stored_version == (expected_version or deleted_version) + 1


def _without_defaults(value: Any) -> Any:
    if isinstance(value, tuple):
        return [_without_defaults(item) for item in value]
    if not isinstance(value, Struct):
        return value
    given = _reader_of(type(value))(value)
    for name, content in given.items():
        if type(content) is not str:
            given[name] = _without_defaults(content)
    return [value.__struct_config__.tag, given]
