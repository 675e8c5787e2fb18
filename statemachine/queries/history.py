"""What can be asked of the state about what is over: the part of a snapshot that reads history and what is owed."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any

from statemachine.history.outbox import read_outbox
from statemachine.history.retention import ExpiredRecords, RetentionRule, deleted_jobs, find_expired
from statemachine.history.rollup import read_stats
from statemachine.model.limits import PRUNED_RUNS_MAX
from statemachine.model.records import Job, JobStats, Notification
from statemachine.protocol.codec import decode_notification
from statemachine.store.keys import outbox_key
from statemachine.store.tables import Tables


class HistoryQueries:
    """Of one transaction, as all of a snapshot."""

    _transaction: Any
    _tables: Tables

    def job_stats(self, job_id: str) -> JobStats:
        """Return the job's statistics, which lag its runs by a second or two."""
        return read_stats(self._transaction, self._tables, job_id)

    def notifications_until(self, horizon_ms: int) -> Iterator[Notification]:
        """Yield the pending notifications due by `horizon_ms`, earliest first."""
        end = outbox_key(horizon_ms + 1, 0)
        for key, value in self._transaction.cursor(db=self._tables.outbox):
            if key >= end:
                return
            yield decode_notification(value)

    def notifications_pending(self) -> int:
        """Return the number of pending notifications."""
        return read_outbox(self._transaction, self._tables)[1]

    def deleted_jobs(self, after_id: str | None = None, limit: int = 50) -> list[Job]:
        """Return the last versions of deleted jobs in order of id, starting after `after_id`."""
        return list(islice(deleted_jobs(self._transaction, self._tables, after_id), limit))

    def find_expired(
        self, job: Job, keep: RetentionRule, now_ms: int, runs_max: int = PRUNED_RUNS_MAX
    ) -> ExpiredRecords:
        """Return the job's records that have expired under `keep`. `now_ms` is the cluster clock."""
        return find_expired(self._transaction, self._tables, job, keep, now_ms, runs_max)
