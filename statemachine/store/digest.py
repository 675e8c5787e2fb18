"""A digest of the whole state, equal on all replicas at the same applied index."""

from __future__ import annotations

from hashlib import blake2b
from struct import Struct
from typing import Any

from statemachine.store.tables import TABLE_NAMES, Tables

_LENGTHS = Struct(">II")


def digest_of(transaction: Any, tables: Tables) -> str:
    """Return a hex digest of every row of every table, including the applied index."""
    digest = blake2b(digest_size=16)
    for name in TABLE_NAMES:
        digest.update(name.encode() + b"\n")
        for key, value in transaction.cursor(db=getattr(tables, name)):
            digest.update(_LENGTHS.pack(len(key), len(value)) + key + value)
    return digest.hexdigest()
