"""Hints: the rows that the leader's apply of an entry changed, which a follower stores instead of executing the entry.

A hint is not logged, and a follower never needs one. It keeps the rows only if its digest equals the leader's both
before and after them. Replicas that differ therefore go on executing, until the difference is found.
"""

from collections.abc import Sequence
from compression import zstd
from contextlib import suppress
from typing import Any

import msgspec

from statemachine.store.apply_context import Event
from statemachine.store.checksums import Transaction

ROWS_MIN = 64
"""Changed rows from which a hint costs less than it saves."""
EXECUTED_EVERY = 32
"""Every entry with a multiple of this index has no hint, so that the replicas find out if they execute differently."""
COMPRESSION_LEVEL = -1


class _TableChanges(msgspec.Struct, array_like=True):
    name: str
    written: list[tuple[bytes, bytes]]
    deleted: list[bytes]


class Hint(msgspec.Struct, array_like=True):
    """The effects of one entry. A build that cannot decode them executes the entry."""

    tables: list[_TableChanges]
    digest_before: bytes
    digest_after: bytes
    replies: Sequence[bytes]
    events: Sequence[Event]


class _DigestDiffers(Exception):
    pass


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Hint).decode


def make_hint(transaction: Transaction, index: int, replies: Sequence[bytes], events: Sequence[Event]) -> bytes:
    """Return the hint for an entry whose writes are tracked and not yet saved, or b"" if it should be executed."""
    assert transaction.written is not None
    if index % EXECUTED_EVERY == 0 or sum(map(len, transaction.written.values())) < ROWS_MIN:
        return b""
    tables = [
        _TableChanges(table.name, *transaction.split_existing(sorted(keys), db=table))
        for table, keys in transaction.written.items()
    ]
    hint = Hint(tables, transaction.ledger.digest(), transaction.digest(), replies, events)
    return zstd.compress(_encode(hint), COMPRESSION_LEVEL)


def store_hint(environment: Any, transaction: Transaction, data: bytes) -> Hint | None:
    """Store the rows of a hint and return it. Return None, and change nothing, if the entry must be executed."""
    with suppress(_DigestDiffers, zstd.ZstdError, msgspec.DecodeError), transaction.nested(environment) as child:
        hint = _decode(zstd.decompress(data))
        if child.digest() != hint.digest_before:
            raise _DigestDiffers
        for changes in hint.tables:
            table = getattr(child.tables, changes.name)
            child.expect((key for key, _ in changes.written), db=table)
            child.delete_all(changes.deleted, db=table)
            child.put_all(changes.written, db=table)
        if child.digest() != hint.digest_after:
            raise _DigestDiffers
        return hint
    return None
