"""The queue of run results that wait for the rollup (history/rollup.py), stored in the `ended` table.

Entries are numbered consecutively. A row's key is the number of its first entry. If the row holds several entries,
their count follows in the key and the value is a list.
"""

from collections.abc import Sequence

from statemachine.model.records import RollupEntry
from statemachine.protocol.codec import decode_rollup_entry, decoder_of, encode
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U16, U64
from statemachine.store.tables import Tables

ROW_ENTRIES_MAX = 24
"""About as many entries as fit in half an LMDB page, above which a value needs overflow pages."""

_decode_entries = decoder_of(list[RollupEntry])


def push_entries(transaction: Transaction, tables: Tables, entries: Sequence[RollupEntry]) -> None:
    """Append entries to the queue."""
    cursor, size = transaction.cursor(db=tables.ended), ROW_ENTRIES_MAX
    first = _numbers(cursor.key()).stop if cursor.last() else 0
    rows = [_row(first + start, entries[start : start + size]) for start in range(0, len(entries), size)]
    transaction.put_all(rows, db=tables.ended)


def pop_entries(transaction: Transaction, tables: Tables, limit: int) -> list[RollupEntry]:
    """Remove and return the oldest entries, at most `limit`."""
    cursor = transaction.cursor(db=tables.ended)
    entries: list[RollupEntry] = []
    while len(entries) < limit and cursor.first():
        key, value = cursor.item()
        entries += entries_in(key, value)
        cursor.delete()
        if rest := entries[limit:]:
            transaction.put(*_row(_numbers(key).stop - len(rest), rest), db=tables.ended)
    return entries[:limit]


def backlog_of(transaction: Transaction, tables: Tables) -> int:
    """Count the queued entries."""
    cursor = transaction.cursor(db=tables.ended)
    if not cursor.first():
        return 0
    first = _numbers(cursor.key()).start
    cursor.last()
    return _numbers(cursor.key()).stop - first


def oldest_ms(transaction: Transaction, tables: Tables) -> int:
    """Return the time of the first entry. The queue must not be empty."""
    cursor = transaction.cursor(db=tables.ended)
    cursor.first()
    return entries_in(*cursor.item())[0].at_ms


def entries_in(key: bytes, value: bytes) -> list[RollupEntry]:
    """Decode a row of `ended`."""
    return [decode_rollup_entry(value)] if len(key) == U64.size else _decode_entries(value)


def _row(first: int, entries: Sequence[RollupEntry]) -> tuple[bytes, bytes]:
    if len(entries) == 1:
        return U64.pack(first), encode(entries[0])
    return U64.pack(first) + U16.pack(len(entries)), encode(entries)


def _numbers(key: bytes) -> range:
    """Return the numbers of the entries in the row with this key."""
    (first,) = U64.unpack_from(key)
    return range(first, first + (int.from_bytes(key[U64.size :]) or 1))
