"""Make one converted state equal to another by copying only the rows that differ.

Members stop a few log entries apart, so nearly all their rows are equal, and a snapshot of them would take minutes.
The member that is behind compares the tables' sums, then the fingerprints of *blocks* of rows in the tables that
differ, and fetches the blocks that differ. Requests and answers are MessagePack.
"""

from collections.abc import Generator, Iterator
from hashlib import sha256
from itertools import islice
from typing import Any, Final, NamedTuple

from msgspec import Struct, msgpack

from statemachine.store.checksums import CHECKSUM_BYTES, Table, Transaction
from statemachine.store.keys import KEY_BYTES_MAX
from statemachine.store.tables import TABLE_NAMES

BLOCK_ROWS: Final = 128
SUMMARY_BLOCKS_MAX: Final = 1024
SUMMARY_BYTES_MAX: Final = 32 * 1024**2
"""Rows that are read for one answer. The other member waits meanwhile, and must not take this one for dead."""
ANSWER_BYTES_MAX: Final = 1024**2
"""Rows that are sent in one answer, which may exceed this by one row."""
END: Final = b"\xff" * (KEY_BYTES_MAX + 1)
"""Greater than every key."""


class Span(NamedTuple):
    """The keys k with `after` < k <= `until`."""

    after: bytes
    until: bytes


class Block(NamedTuple):
    """BLOCK_ROWS consecutive rows, or the rest of the table if `until` is END."""

    until: bytes
    size: int
    fingerprint: bytes


class SumsRequest(Struct, tag=True):
    """Asks for the sum of each table."""


class BlocksRequest(Struct, tag=True):
    """Asks for the next blocks of a table."""

    table: str
    after: bytes


class RowsRequest(Struct, tag=True):
    """Asks for the rows in some spans. The answer may cover only the first spans, and the last one in part."""

    table: str
    spans: list[Span]


Rows = dict[bytes, bytes]
"""Values as they are stored, with their checksums, by key."""
Exchange = Generator[bytes, bytes]
"""Yields requests, and is sent the answer to each."""

_decode_request = msgpack.Decoder(SumsRequest | BlocksRequest | RowsRequest).decode


def answer(state: Transaction, data: bytes) -> bytes:
    """Answer a request of `copy_differences`. Raise CorruptState instead of sending a damaged row."""
    match _decode_request(data):
        case BlocksRequest(table, after):
            return msgpack.encode(list(_blocks(state, getattr(state.tables, table), after)))
        case RowsRequest(table, spans):
            return msgpack.encode(list(_rows_of_spans(state, getattr(state.tables, table), spans)))
        case _:
            return msgpack.encode(state.ledger.sums)


def copy_differences(state: Transaction) -> Exchange:
    """Make `state` equal to the state that answers the requests. It may be abandoned, and started again."""
    state.save()
    sums = msgpack.decode((yield msgpack.encode(SumsRequest())), type=dict[str, int])
    for name in TABLE_NAMES:
        if sums.get(name) != state.ledger.sums.get(name):
            yield from _copy_table(state, getattr(state.tables, name))
    state.save()


def _copy_table(state: Transaction, table: Table) -> Exchange:
    after = b""
    while after != END:
        blocks = msgpack.decode((yield msgpack.encode(BlocksRequest(table.name, after))), type=list[Block])
        cursor = state.raw.cursor(table.handle)
        different = []
        for block in blocks:
            if _block_after(cursor, after) != block:
                different.append(Span(after, block.until))
            after = block.until
        yield from _copy_spans(state, table, different)


def _copy_spans(state: Transaction, table: Table, spans: list[Span]) -> Exchange:
    while spans:
        data = yield msgpack.encode(RowsRequest(table.name, spans))
        for covered, rows in msgpack.decode(data, type=list[tuple[Span, Rows]]):
            _replace(state, table, covered, rows)
            requested = spans.pop(0)
            if covered != requested:
                spans.insert(0, Span(covered.until, requested.until))


def _replace(state: Transaction, table: Table, span: Span, wanted: Rows) -> None:
    """Write only the rows that differ, because each write copies a page."""
    present = dict(_rows_in(state, table, span))
    state.delete_all(sorted(present.keys() - wanted.keys()), db=table)
    changed = sorted(wanted.items() - present.items())
    state.put_all(((key, stored[:-CHECKSUM_BYTES]) for key, stored in changed), db=table)


def _blocks(state: Transaction, table: Table, after: bytes) -> Iterator[Block]:
    cursor = state.raw.cursor(table.handle)
    size = 0
    for _ in range(SUMMARY_BLOCKS_MAX):
        block = _block_after(cursor, after)
        yield block
        after = block.until
        size += block.size
        if after == END or size >= SUMMARY_BYTES_MAX:
            return


def _block_after(cursor: Any, after: bytes) -> Block:
    """Read a block with no Python code for each row. Keys are left out, because a value's checksum covers its key."""
    values = list(islice(cursor.iternext(keys=False), BLOCK_ROWS)) if _seek(cursor, after) else []
    content = b"".join(values)
    until = cursor.key() if len(values) == BLOCK_ROWS else END
    return Block(until, len(content), sha256(content).digest())


def _rows_of_spans(state: Transaction, table: Table, spans: list[Span]) -> Iterator[tuple[Span, Rows]]:
    size = 0
    for span in spans:
        rows = {}
        for key, stored in _rows_in(state, table, span):
            table.verify(key, stored)
            rows[key] = stored
            size += len(key) + len(stored)
            if size >= ANSWER_BYTES_MAX:
                yield Span(span.after, key), rows
                return
        yield span, rows


def _rows_in(state: Transaction, table: Table, span: Span) -> Iterator[tuple[bytes, bytes]]:
    cursor = state.raw.cursor(table.handle)
    if _seek(cursor, span.after):
        for key, stored in cursor:
            if key > span.until:
                return
            yield key, stored


def _seek(cursor: Any, after: bytes) -> bool:
    """Move an LMDB cursor to the first row after a key. Return whether there is one."""
    return bool(cursor.set_range(after) and (cursor.key() != after or cursor.next()))
