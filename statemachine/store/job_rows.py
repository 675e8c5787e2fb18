"""Read and write the rows of one job in `job_runs`, which lists the job's runs in order of time.

The rows of ticks are kept apart from those of other runs, so one seek finds the last tick. A row's *suffix* orders the
runs of all kinds: it is the due time, followed by the kind and the nonce unless the run is a tick.
"""

from collections.abc import Iterator, Sequence
from heapq import merge
from struct import Struct

from statemachine.model.records import RunKind
from statemachine.store.checksums import Transaction
from statemachine.store.keys import SEPARATOR, U64, RunKey
from statemachine.store.shelves import forget_shelf, key_on, move_rows, read_shelf, read_shelves
from statemachine.store.tables import Tables

Row = tuple[int, str, bytes]
"""The due time and the ID of a run, and the value of its row."""

AFTER_ALL = b"\xff"
"""A suffix that follows every other."""
_TICKS = SEPARATOR + b"s"
_OTHERS = SEPARATOR + b"x"
_NODE_RUN = b"n"
_TICK_VALUE = Struct(">QQ")
_NEVER = 2**64 - 1
_UNREAD = sentinel("_UNREAD")


def pack_row(version: int, next_ms: int | None) -> bytes:
    """Encode the value of a tick's row: the job version that fired it, and the next tick."""
    return _TICK_VALUE.pack(version, _NEVER if next_ms is None else next_ms)


def unpack_row(value: bytes) -> tuple[int, int | None]:
    version, next_ms = _TICK_VALUE.unpack(value)
    return version, None if next_ms == _NEVER else next_ms


def row_suffix(key: RunKey) -> bytes:
    kind_and_nonce = "" if key.kind is RunKind.SCHEDULED else key.kind.value[0] + key.nonce
    return U64.pack(key.due_ms) + kind_and_nonce.encode()


class JobRows:
    """The rows of a live or deleted job. An apply must get this object from `ctx.rows`, because it can move them."""

    __slots__ = ("_job_id", "_tables", "_transaction", "shelf", "shelved_id")

    def __init__(
        self, transaction: Transaction, tables: Tables, job_id: str, shelf: bytes | _UNREAD | None = _UNREAD
    ) -> None:
        self._transaction = transaction
        self._tables = tables
        self._job_id = job_id
        self.shelf = read_shelf(transaction, tables, job_id) if shelf is _UNREAD else shelf
        self.shelved_id = key_on(self.shelf, job_id)

    def move_to(self, shelf: bytes) -> None:
        """Put the job on a shelf (shelves.py), unless it has many rows."""
        if shelf == self.shelf:
            return
        self.shelf = move_rows(self._transaction, self._tables, self._job_id, self.shelf, shelf)
        self.shelved_id = self.shelf + self._job_id.encode()

    def forget_job(self) -> None:
        """Delete the statistics and the shelf of a job that has no rows left."""
        self._transaction.delete(self.shelved_id, db=self._tables.job_stats)
        forget_shelf(self._transaction, self._tables, self._job_id)
        self.shelf = None
        self.shelved_id = self._job_id.encode()

    # Single rows

    def tick(self, due_ms: int) -> bytes | None:
        """Return the value of a tick's row, or None if it has none."""
        value: bytes | None = self._transaction.get(self._tick_key(due_ms), db=self._tables.job_runs)
        return value

    def put_tick(self, due_ms: int, value: bytes) -> None:
        self._transaction.put(self._tick_key(due_ms), value, db=self._tables.job_runs)

    def delete_tick(self, due_ms: int) -> None:
        self._transaction.delete(self._tick_key(due_ms), db=self._tables.job_runs)

    def add(self, run: RunKey) -> None:
        """List a run that has no row yet. A tick's row then gives no job version its next tick."""
        value = pack_row(0, None) if run.kind is RunKind.SCHEDULED else b""
        self._transaction.put(self.key_of(run), value, overwrite=False, db=self._tables.job_runs)

    def delete(self, run: RunKey) -> None:
        self._transaction.delete(self.key_of(run), db=self._tables.job_runs)

    def key_of(self, run: RunKey) -> bytes:
        return self._prefix(scheduled=run.kind is RunKind.SCHEDULED) + row_suffix(run)

    # Ranges

    def oldest(self, *, scheduled: bool, start: bytes = b"") -> Iterator[Row]:
        """Yield the rows of the ticks or of the other runs, oldest first, from the suffix `start` on."""
        prefix = self._prefix(scheduled=scheduled)
        for key, value in self._transaction.rows(prefix, prefix + start, db=self._tables.job_runs):
            yield self._row(key[len(prefix) :], value)

    def newest(self, *, scheduled: bool, end: bytes = AFTER_ALL) -> Iterator[Row]:
        """Yield the rows of the ticks or of the other runs whose suffix precedes `end`, newest first."""
        prefix = self._prefix(scheduled=scheduled)
        for key, value in self._transaction.rows_before(prefix, prefix + end, db=self._tables.job_runs):
            yield self._row(key[len(prefix) :], value)

    def ticks_after(self, after_ms: int) -> Iterator[Row]:
        """Yield the rows of the ticks that are due after a time, oldest first."""
        return self.oldest(scheduled=True, start=U64.pack(max(after_ms + 1, 0)))

    def ticks_until(self, until_ms: int) -> Iterator[Row]:
        """Yield the rows of the ticks that are due up to a time, newest first."""
        return self.newest(scheduled=True, end=U64.pack(max(until_ms + 1, 0)))

    def run_ids(self) -> Iterator[str]:
        """Yield the IDs of the ticks and then of the other runs, with one seek."""
        start = len(self._prefix(scheduled=True))
        for key, value in self._transaction.rows(self.shelved_id + SEPARATOR, db=self._tables.job_runs):
            yield self._row(key[start:], value)[1]

    def run_ids_before(self, end: bytes, *, node_runs: bool = True) -> Iterator[str]:
        """Yield the IDs of the runs of all kinds whose suffix precedes `end`, newest first."""
        ticks = self.newest(scheduled=True, end=end)
        others = self.newest(scheduled=False, end=end) if node_runs else self._newest_without_node_runs(end)
        return (run_id for _, run_id, _ in merge(ticks, others, reverse=True))

    def _newest_without_node_runs(self, end: bytes) -> Iterator[Row]:
        """One seek passes all the node runs of a due time, which may be thousands."""
        prefix = self._prefix(scheduled=False)
        cursor = self._transaction.cursor(db=self._tables.job_runs)
        found = cursor.set_before(prefix + end)
        while found and cursor.key().startswith(prefix):
            suffix = cursor.key()[len(prefix) :]
            node_runs_start = suffix[: U64.size] + _NODE_RUN
            if suffix.startswith(node_runs_start):
                found = cursor.set_before(prefix + node_runs_start)
            else:
                yield self._row(suffix, cursor.value())
                found = cursor.prev()

    def _prefix(self, *, scheduled: bool) -> bytes:
        return self.shelved_id + (_TICKS if scheduled else _OTHERS)

    def _tick_key(self, due_ms: int) -> bytes:
        return self.shelved_id + _TICKS + U64.pack(due_ms)

    def _row(self, suffix: bytes, value: bytes) -> Row:
        (due_ms,) = U64.unpack_from(suffix)
        run_id = f"{due_ms:012x}-{self._job_id}"
        if kind_and_nonce := suffix[U64.size :]:
            run_id = f"{run_id}-{kind_and_nonce.decode()}"
        return due_ms, run_id, value


def rows_of_jobs(transaction: Transaction, tables: Tables, job_ids: Sequence[str]) -> dict[str, JobRows]:
    """Return the rows of each job, at a lower cost than one by one."""
    shelves = zip(job_ids, read_shelves(transaction, tables, job_ids), strict=True)
    return {job_id: JobRows(transaction, tables, job_id, shelf) for job_id, shelf in shelves}
