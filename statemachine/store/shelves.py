"""Keep the rows of jobs that are due together next to each other, in `job_runs` and `job_stats`.

A commit rewrites every page that it changes. If one job in 144 is due, and rows are in order of job ID, each run has a
page to itself. These keys therefore start with the job's *shelf*, which names the period and the phase of its ticks:
all jobs that run daily at 09:30 UTC are on one shelf.

A shelf decides only where rows lie. Any shelf is correct, and so is none.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

from statemachine.model.limits import DAY_S, SHELVED_ROWS_MAX
from statemachine.store.checksums import Transaction
from statemachine.store.keys import SEPARATOR
from statemachine.store.tables import Tables

_MARK = b"~"
"""The start of a shelf. No job ID contains it."""
_SHELF_BYTES = 6
_NO_SHELF = b""


class _Period(NamedTuple):
    letter: bytes
    length_s: int
    step_s: int
    """The precision of the phase."""


_PERIODS = (_Period(b"w", 7 * DAY_S, 60), _Period(b"d", DAY_S, 60), _Period(b"h", 3600, 60), _Period(b"m", 60, 1))
_FREQUENT = _MARK + b"s0000"


def shelf_of(tick_ms: int, next_ms: int) -> bytes:
    """Return the shelf for a job with these two consecutive ticks."""
    gap_s = (next_ms - tick_ms) // 1000
    gap_s += gap_s // 10  # A day has 23 hours when the clocks go forward.
    for period in _PERIODS:
        if period.length_s <= gap_s:
            phase = next_ms // 1000 % period.length_s // period.step_s
            return b"%s%s%04x" % (_MARK, period.letter, phase)
    return _FREQUENT


def read_shelf(transaction: Transaction, tables: Tables, job_id: str) -> bytes | None:
    """Return the job's shelf, or None if it has never been given one."""
    shelf: bytes | None = transaction.get(job_id.encode(), db=tables.shelves)
    return shelf


def shelved_id(transaction: Transaction, tables: Tables, job_id: str) -> bytes:
    """Return the job's key in `job_stats`, which is also the start of its keys in `job_runs`."""
    return (read_shelf(transaction, tables, job_id) or _NO_SHELF) + job_id.encode()


def shelved_ids(transaction: Transaction, tables: Tables, job_ids: Sequence[str]) -> list[bytes]:
    """Return the `shelved_id` of each job. For IDs in order this is faster."""
    keys = [job_id.encode() for job_id in job_ids]
    shelves = transaction.get_all(keys, db=tables.shelves)
    return [(shelf or _NO_SHELF) + key for shelf, key in zip(shelves, keys, strict=True)]


def without_shelf(key: bytes) -> bytes:
    """Return a key of `job_runs` or `job_stats` from its job ID on."""
    return key[_SHELF_BYTES:] if key.startswith(_MARK) else key


def move_rows(transaction: Transaction, tables: Tables, job_id: str, old: bytes | None, new: bytes) -> bytes:
    """Move a job's rows to another shelf, unless they are too many. Return the shelf that the job is then on."""
    key = job_id.encode()
    old = old or _NO_SHELF
    rows = list(islice(transaction.rows(old + key + SEPARATOR, db=tables.job_runs), SHELVED_ROWS_MAX + 1))
    if len(rows) > SHELVED_ROWS_MAX:
        transaction.put(key, old, db=tables.shelves)  # Or a job without a shelf would be tried again at every tick.
        return old
    for row_key, value in rows:
        transaction.delete(row_key, db=tables.job_runs)
        transaction.put(new + row_key.removeprefix(old), value, db=tables.job_runs)
    if (stats := transaction.get(old + key, db=tables.job_stats)) is not None:
        transaction.delete(old + key, db=tables.job_stats)
        transaction.put(new + key, stats, db=tables.job_stats)
    transaction.put(key, new, db=tables.shelves)
    return new
