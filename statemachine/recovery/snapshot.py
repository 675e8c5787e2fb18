"""Read and write snapshots of the whole state in chunks, and compute its digest.

A chunk is msgpack `[[table, [key, value, key, value, ...]], ...]`, in the order of TABLE_NAMES and keys. Values include
their checksums, and the last chunk ends with `["#digest", [digest]]`; the sender and the receiver verify both. A
snapshot is a read transaction, so it does not block the writer.
"""

from functools import cached_property
from hashlib import blake2b
from struct import Struct
from typing import Any, NamedTuple

import msgspec

from statemachine.model.history_files import HistoryFile
from statemachine.store.checksums import SUM_MODULUS, Table, Transaction
from statemachine.store.keys import KEY_BYTES_MAX
from statemachine.store.manifest import history_files
from statemachine.store.tables import TABLE_NAMES, State, Tables, pages_of, read_applied_index

CLEARED_PAGES_MAX = 32_768
"""4 KiB pages freed per `clear_tables` call: a few milliseconds."""
CLEARED_ENTRIES_MAX = 10_000
"""Rows deleted per `clear_tables` call from a table that is too large to drop at once: a few milliseconds."""

_LENGTHS = Struct(">II")
_POSITION = Struct(">BQQ")
"""The table's number, and the sum and the number of its rows so far. The last key read follows."""
DIGEST_NAME = "#digest"
Chunk = list[tuple[str, list[bytes]]]
_ENCODER = msgspec.msgpack.Encoder()
decode_chunk = msgspec.msgpack.Decoder(Chunk).decode


class ChunkRead(NamedTuple):
    """A chunk and the position after it, which is None for the last chunk."""

    data: bytes
    position: bytes | None


class StateCopy:
    """A point-in-time view of the whole state. It stops LMDB from reusing pages, so close it promptly."""

    def __init__(self, environment: Any, state: State) -> None:
        self._state = state
        with state.recording_damage():
            self._transaction = state.active(environment.begin())
            self.index = read_applied_index(self._transaction, self._transaction.tables)
            """The applied index of the snapshot."""

    def history_files(self) -> list[HistoryFile]:
        """Return the files of the archive that belong to this state."""
        with self._state.recording_damage():
            return list(history_files(self._transaction, self._transaction.tables, None, None))

    def read(self, position: bytes, bytes_max: int) -> ChunkRead:
        """Return the chunk at `position` (b"" for the start), exceeding `bytes_max` by at most one row.

        The same arguments always return the same chunk. Raise CorruptState if a row is damaged or a table does not
        match its sum, so a copy of a damaged state never gets its last chunk.
        """
        number, total, count = _POSITION.unpack_from(position) if position else (0, 0, 0)
        after = position[_POSITION.size :]
        chunk: Chunk = []
        with self._state.recording_damage():
            for name in TABLE_NAMES[number:]:
                table = getattr(self._transaction.tables, name)
                rows = self._transaction.scan(table, after, bytes_max)
                total, bytes_max = (total + rows.total) % SUM_MODULUS, bytes_max - rows.size
                if rows.pairs:
                    chunk.append((name, rows.pairs))
                if bytes_max <= 0:
                    position = _POSITION.pack(number, total, count + len(rows.pairs) // 2) + rows.pairs[-2]
                    return ChunkRead(_ENCODER.encode(chunk), position)
                self._transaction.ledger.check(table, total)
                number, total, count, after = number + 1, 0, 0, b""
        return ChunkRead(_ENCODER.encode([*chunk, (DIGEST_NAME, [self._transaction.ledger.digest()])]), None)

    def percent_before(self, position: bytes) -> int:
        """Estimate the share of the snapshot's pages that precedes a position, from 0 to 100."""
        if not position:
            return 0
        number, _, count = _POSITION.unpack_from(position)
        rows = self._transaction.count(getattr(self._transaction.tables, TABLE_NAMES[number]))
        return int(100 * (sum(self._pages[:number]) + self._pages[number] * count / rows) / sum(self._pages))

    @cached_property
    def _pages(self) -> list[int]:
        return [pages_of(self._transaction, getattr(self._transaction.tables, name)) for name in TABLE_NAMES]

    def close(self) -> None:
        """End the read transaction. Idempotent."""
        self._transaction.raw.abort()


def write_chunk(standby: Transaction, data: bytes) -> bool:
    """Append a chunk to the tables. Return False if it is invalid or out of order; the tables must then be cleared."""
    try:
        chunk = decode_chunk(data)
    except msgspec.DecodeError:
        return False
    for name, pairs in chunk:
        if name == DIGEST_NAME:
            standby.ledger.expected_digest = b"".join(pairs)
        elif name not in TABLE_NAMES or len(pairs) % 2 or not _append(standby, getattr(standby.tables, name), pairs):
            return False
    standby.save()
    return True


def _append(standby: Transaction, table: Table, pairs: list[bytes]) -> bool:
    keys = pairs[::2]
    return all(0 < len(key) <= KEY_BYTES_MAX for key in keys) and standby.append_stored(keys, pairs[1::2], db=table)


def is_complete(standby: Transaction, index: int) -> bool:
    """Return whether the tables hold every row of a snapshot at `index`."""
    ledger = standby.ledger
    return ledger.expected_digest == ledger.digest() and read_applied_index(standby, standby.tables) == index


def clear_tables(standby: Transaction) -> bool:
    """Delete a bounded amount of data from the tables, without verifying it. Return whether they are now empty."""
    standby.reset_ledger()
    pages = 0
    for name in TABLE_NAMES:
        table = getattr(standby.tables, name)
        if standby.count(table) == 0:
            continue
        size = pages_of(standby, table)
        if size > CLEARED_PAGES_MAX:
            _clear_entries(standby.raw, table.handle)
            return False
        pages += size
        if pages > CLEARED_PAGES_MAX:
            return False
        standby.raw.drop(table.handle, delete=False)
    return True


def _clear_entries(transaction: Any, handle: Any) -> None:
    with transaction.cursor(db=handle) as cursor:
        cursor.first()
        for _ in range(CLEARED_ENTRIES_MAX):
            if not cursor.delete():
                return


def digest_of(transaction: Transaction, tables: Tables) -> str:
    """Return a hex digest of every row of every table. Replicas at the same applied index have the same digest."""
    digest = blake2b(digest_size=16)
    for name in TABLE_NAMES:
        if transaction.count(getattr(tables, name)):  # A newer build may have more tables, which are empty.
            digest.update(name.encode() + b"\n")
        for key, value in transaction.cursor(db=getattr(tables, name)):
            digest.update(_LENGTHS.pack(len(key), len(value)) + key + value)
    return digest.hexdigest()
