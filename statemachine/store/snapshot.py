"""Read and write snapshots of the whole state in chunks, and compute its digest.

A chunk is msgpack `[[table, [key, value, key, value, ...]], ...]`, ordered by table name and key. A snapshot is a read
transaction, so it does not block the writer.
"""

from __future__ import annotations

from hashlib import blake2b
from struct import Struct
from typing import Any, NamedTuple

import msgspec

from statemachine.store.tables import TABLE_NAMES, State, Tables, read_applied_index

CLEARED_PAGES_MAX = 32_768
"""4 KiB pages freed per `clear_tables` call: a few milliseconds."""
CLEARED_ENTRIES_MAX = 10_000
"""Rows deleted per `clear_tables` call from a table that is too large to drop at once: a few milliseconds."""
KEY_BYTES_MAX = 511
"""LMDB's key size limit."""

_LENGTHS = Struct(">II")
_Chunk = list[tuple[str, list[bytes]]]
_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(_Chunk)


class ChunkRead(NamedTuple):
    """A chunk and the position after it, which is None for the last chunk."""

    data: bytes
    position: bytes | None


class StateCopy:
    """A point-in-time view of the whole state. It stops LMDB from reusing pages, so close it promptly."""

    def __init__(self, environment: Any, state: State) -> None:
        self._transaction = environment.begin()
        self._tables = state.tables(self._transaction)
        self.index = read_applied_index(self._transaction, self._tables)
        """The applied index of the snapshot."""

    def read(self, position: bytes, bytes_max: int) -> ChunkRead:
        """Return the chunk at `position` (b"" for the start), exceeding `bytes_max` by at most one row.

        The same arguments always return the same chunk.
        """
        number, after = (position[0], position[1:]) if position else (0, b"")
        chunk: _Chunk = []
        for name in TABLE_NAMES[number:]:
            pairs, bytes_left = self._read_table(name, after, bytes_max)
            if pairs:
                chunk.append((name, pairs))
            if bytes_left <= 0:
                return ChunkRead(_ENCODER.encode(chunk), bytes([number]) + pairs[-2])
            number, after, bytes_max = number + 1, b"", bytes_left
        return ChunkRead(_ENCODER.encode(chunk), None)

    def _read_table(self, name: str, after: bytes, bytes_left: int) -> tuple[list[bytes], int]:
        """Return the keys and values after `after`, and the remaining byte budget."""
        pairs: list[bytes] = []
        with self._transaction.cursor(db=getattr(self._tables, name)) as cursor:
            found = cursor.set_range(after) if after else cursor.first()
            if found and cursor.key() == after:
                found = cursor.next()
            while found and bytes_left > 0:
                key, value = cursor.item()
                pairs += (key, value)
                bytes_left -= len(key) + len(value)
                found = cursor.next()
        return pairs, bytes_left

    def close(self) -> None:
        """End the read transaction. Idempotent."""
        self._transaction.abort()


def write_chunk(transaction: Any, tables: Tables, data: bytes) -> bool:
    """Append a chunk to the tables. Return False if it is invalid or out of order; the tables must then be cleared."""
    try:
        chunk = _DECODER.decode(data)
    except msgspec.DecodeError:
        return False
    return all(
        name in TABLE_NAMES and len(pairs) % 2 == 0 and _append(transaction, getattr(tables, name), pairs)
        for name, pairs in chunk
    )


def _append(transaction: Any, table: Any, pairs: list[bytes]) -> bool:
    """Append rows. LMDB fills pages completely in this mode, and rejects keys that are out of order."""
    keys, values = pairs[::2], pairs[1::2]
    if not all(0 < len(key) <= KEY_BYTES_MAX for key in keys):
        return False
    return all(transaction.put(key, value, append=True, db=table) for key, value in zip(keys, values, strict=True))


def clear_tables(transaction: Any, tables: Tables) -> bool:
    """Delete a bounded amount of data from the tables. Return whether they are now empty."""
    pages = 0
    for name in TABLE_NAMES:
        table = getattr(tables, name)
        stat = transaction.stat(table)
        if stat["entries"] == 0:
            continue
        size = stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        if size > CLEARED_PAGES_MAX:
            _clear_entries(transaction, table)
            return False
        pages += size
        if pages > CLEARED_PAGES_MAX:
            return False
        transaction.drop(table, delete=False)
    return True


def _clear_entries(transaction: Any, table: Any) -> None:
    with transaction.cursor(db=table) as cursor:
        cursor.first()
        for _ in range(CLEARED_ENTRIES_MAX):
            if not cursor.delete():
                return


def digest_of(transaction: Any, tables: Tables) -> str:
    """Return a hex digest of every row of every table. Replicas at the same applied index have the same digest."""
    digest = blake2b(digest_size=16)
    for name in TABLE_NAMES:
        digest.update(name.encode() + b"\n")
        for key, value in transaction.cursor(db=getattr(tables, name)):
            digest.update(_LENGTHS.pack(len(key), len(value)) + key + value)
    return digest.hexdigest()
