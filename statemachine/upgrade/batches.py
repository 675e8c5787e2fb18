"""Read a table of any size while it is being converted."""

from collections.abc import Iterator
from itertools import islice

from statemachine.store.checksums import Table, Transaction
from statemachine.store.keys import SEPARATOR

BATCH_ROWS = 1000
"""The rows that are in memory at once."""


def batches(state: Transaction, table: Table, after: bytes = b"") -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield the rows that follow a key, in order. No cursor stays open, so the caller may write to the table."""
    while batch := list(islice(state.rows(b"", after + SEPARATOR, db=table), BATCH_ROWS)):
        yield batch
        after = batch[-1][0]
