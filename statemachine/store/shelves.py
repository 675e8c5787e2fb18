"""Keep the rows of jobs that are due together next to each other, in `jobs`, `job_runs` and `job_stats`.

LMDB reads and writes whole pages. If one job in 144 is due, and rows are in order of job ID, each run has pages to
itself. These keys therefore start with the job's *shelf*, which names the period and the phase of its ticks: all jobs
that run daily at 09:30 UTC are on one shelf. Only the small table `shelves` is then read at random.

A shelf decides only where rows lie. Any shelf is correct, and so is none.
"""

from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import groupby, islice, takewhile
from typing import Any, NamedTuple

from statemachine.model.limits import DAY_S, SHELVED_ROWS_MAX
from statemachine.protocol.commands import PutJob
from statemachine.store.checksums import Table, Transaction
from statemachine.store.keys import SEPARATOR
from statemachine.store.tables import Tables

_MARK = b"~"
"""The start of a shelf, and of a deleted job's key in `shelves`. It sorts after every job ID."""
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


def first_shelf(command: PutJob) -> bytes | None:
    """Return the shelf for a job that is saved, or None if it has no two ticks or its proposer has not named them."""
    first_ms, second_ms = command.job.first_due_ms, command.second_due_ms
    return None if first_ms is None or second_ms is None else shelf_of(first_ms, second_ms)


def read_shelf(transaction: Transaction, tables: Tables, job_id: str) -> bytes | None:
    """Return the shelf of a live or deleted job, or None if it has never been given one."""
    key = job_id.encode()
    shelf: bytes | None = transaction.get(key, db=tables.shelves)
    return transaction.get(_MARK + key, db=tables.shelves) if shelf is None else shelf


def read_shelves(transaction: Transaction, tables: Tables, job_ids: Sequence[str]) -> list[bytes | None]:
    """Return `read_shelf` of each job, and wait for the disk only once."""
    keys = [job_id.encode() for job_id in job_ids]
    transaction.expect(keys, db=tables.shelves)
    live = dict(zip(keys, transaction.get_all(keys, db=tables.shelves), strict=True))
    others = [key for key, shelf in live.items() if shelf is None]
    live.update(zip(others, transaction.get_all([_MARK + key for key in others], db=tables.shelves), strict=True))
    return list(map(live.__getitem__, keys))


def key_on(shelf: bytes | None, job_id: str) -> bytes:
    """Return a job's key in `jobs` and `job_stats`, which is also the start of its keys in `job_runs`."""
    key = job_id.encode()
    if key.startswith(_MARK):  # A user's text must not pass for a shelf and an ID.
        return _MARK
    return shelf + key if shelf else key


def shelved_id(transaction: Transaction, tables: Tables, job_id: str) -> bytes:
    """Return `key_on` for the shelf of a live or deleted job."""
    return key_on(read_shelf(transaction, tables, job_id), job_id)


def job_key(transaction: Transaction, tables: Tables, job_id: str) -> bytes:
    """Return a live job's key in `jobs`. This is faster than `shelved_id` for a job without a shelf."""
    return key_on(transaction.get(job_id.encode(), db=tables.shelves), job_id)


def encoded_job(transaction: Transaction, tables: Tables, job_id: str) -> Any:
    """Return the encoded record of a live job, or None."""
    return transaction.get(job_key(transaction, tables, job_id), db=tables.jobs)


def live_ids_from(transaction: Transaction, tables: Tables, start: bytes) -> Iterator[bytes]:
    """Yield the IDs of the live jobs in order, from `start` on."""

    def ids_in(table: Table) -> Iterator[bytes]:
        keys = (key for key, _ in transaction.rows(b"", start, db=table))
        return takewhile(_MARK.__gt__, keys)

    return (job_id for job_id, _ in groupby(merge(ids_in(tables.jobs), ids_in(tables.shelves))))


def set_deleted(transaction: Transaction, tables: Tables, job_id: str, *, is_deleted: bool) -> None:
    """Keep a deleted job's shelf apart, so that a list of the live jobs does not have to pass it."""
    live_key = job_id.encode()
    old_key, new_key = (live_key, _MARK + live_key) if is_deleted else (_MARK + live_key, live_key)
    if (shelf := transaction.get(old_key, db=tables.shelves)) is not None:
        transaction.delete(old_key, db=tables.shelves)
        transaction.put(new_key, shelf, db=tables.shelves)


def forget_shelf(transaction: Transaction, tables: Tables, job_id: str) -> None:
    """Remove the shelf of a deleted job that has no rows left."""
    transaction.delete(_MARK + job_id.encode(), db=tables.shelves)


def without_shelf(key: bytes) -> bytes:
    """Return a key from its job ID on."""
    return key[_SHELF_BYTES:] if key.startswith(_MARK) else key


def move_rows(transaction: Transaction, tables: Tables, job_id: str, old: bytes | None, new: bytes) -> bytes:
    """Move a live job's rows to another shelf, unless they are too many. Return the shelf that the job is then on."""
    key = job_id.encode()
    old = old or _NO_SHELF
    rows = list(islice(transaction.rows(old + key + SEPARATOR, db=tables.job_runs), SHELVED_ROWS_MAX + 1))
    if len(rows) > SHELVED_ROWS_MAX:
        transaction.put(key, old, db=tables.shelves)  # Or a job without a shelf would be tried again at every tick.
        return old
    for row_key, value in rows:
        transaction.delete(row_key, db=tables.job_runs)
        transaction.put(new + row_key.removeprefix(old), value, db=tables.job_runs)
    for table in (tables.jobs, tables.job_stats):
        if (value := transaction.get(old + key, db=table)) is not None:
            transaction.delete(old + key, db=table)
            transaction.put(new + key, value, db=table)
    transaction.put(key, new, db=tables.shelves)
    return new
