"""The state machine's read view, extended with the few queries that the protocols in node/base/views.py add."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache

from node.base.views import DueTick, TimerDue
from node.scheduling.ticker import BUCKET_AFTER_ALL
from statemachine.model.records import BUCKETS, RunState
from statemachine.protocol.codec import decode_due
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader
from statemachine.store.keys import SEPARATOR, due_key, row_prefix, row_run_id, split_due_key, tick_row_key
from statemachine.store.schedule_cursor import rows_before

SAMPLED_BUCKETS = 16
"""Number of buckets sampled to estimate the size of a burst. Jobs are hashed to buckets, so any sample works. Ticks
fire in bucket order, so the last buckets are used: in the first, a partly fired burst would look finished.
"""
_UNSTARTED = (RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED)


class NodeReadView(ReadView):
    """Implements views.StateView, on the same transaction as `view`."""

    def __init__(self, view: ReadView) -> None:
        super().__init__(view._transaction, view._tables)

    def due_ticks(self, after: DueTick | None, until_ms: int) -> Iterator[DueTick]:
        """Read the index directly, because every node reads every row, and more than once during a backlog."""
        cursor, decode = self._transaction.cursor(db=self._tables.due), cache(decode_due)
        if not cursor.set_range(b"" if after is None else due_key(*after[:3]) + SEPARATOR):
            return
        for key, value in cursor:
            place, entry = split_due_key(key), decode(value)
            if place[0] > until_ms:
                return
            yield DueTick._make((*place, entry.version, entry.team))

    def is_tick_waiting(self, job_id: str, until_ms: int) -> bool:
        prefix, end = row_prefix(job_id, scheduled=True), tick_row_key(job_id, max(until_ms + 1, 0))
        row = next(rows_before(self._transaction, self._tables, prefix, end), None)
        run = None if row is None else self.run(row_run_id(job_id, row[0]))
        return run is not None and run.state in _UNSTARTED and not run.parked and not run.has_started

    def due_timers(self, until_ms: int, after: TimerDue | None = None) -> Iterator[TimerDue]:
        key = None if after is None else (after.at_ms, after.bucket, after.run_id)
        for at_ms, bucket, run_id, entry in self.timers_until(until_ms, after=key):
            yield TimerDue(at_ms, bucket, run_id, entry.token, entry.team)

    def due_counts(self, from_ms: int, until_ms: int, *, window_ms: int, instants_max: int) -> dict[int, int]:
        """Estimate the ticks per window from a few buckets, so that a burst of 100,000 costs about 1,600 reads."""
        counts: dict[int, int] = {}
        at_ms = from_ms - 1
        for _ in range(instants_max):
            first = next(self.due_until(until_ms, 1, (at_ms, BUCKET_AFTER_ALL, "")), None)
            if first is None:
                break
            at_ms = first[0]
            sampled = sum(1 for _ in self.due_until(at_ms, after=(at_ms, BUCKETS - SAMPLED_BUCKETS, "")))
            window = at_ms - at_ms % window_ms
            counts[window] = counts.get(window, 0) + max(sampled * BUCKETS // SAMPLED_BUCKETS, 1)
        return counts

    def owned_buckets(self, node: str) -> Mapping[int, int]:
        return {bucket: owner.epoch for bucket, owner in enumerate(self.buckets()) if owner.node == node}


class ReaderSource:
    """Implements views.StateSource."""

    def __init__(self, reader: StateReader) -> None:
        self._reader = reader

    @contextmanager
    def view(self) -> Iterator[NodeReadView]:
        with self._reader.read_view() as view:
            yield NodeReadView(view)
