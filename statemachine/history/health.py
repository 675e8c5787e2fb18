"""Update the errors and the health of the jobs in one rollup."""

from __future__ import annotations

from collections.abc import Sequence

from statemachine.model.health import health_of, is_failure, job_error_of, lateness_after
from statemachine.model.records import JobError, JobStats, RollupEntry
from statemachine.protocol.codec import encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_health import HealthChange, index_health, read_error
from statemachine.store.keys import is_backfill_id, prefixes_in


class HealthRollup:
    """The changes of health in a rollup of the jobs `job_ids`. Call `finish` at the end."""

    def __init__(self, ctx: ApplyContext, job_ids: Sequence[str]) -> None:
        self._ctx = ctx
        self._changes: list[HealthChange] = []
        keys = prefixes_in(ctx.transaction.cursor(db=ctx.tables.late_jobs), map(str.encode, job_ids))
        self._maybe_late = {key.decode() for key in keys}

    def add(self, job_id: str, before: JobStats, after: JobStats, entries: Sequence[RollupEntry]) -> None:
        """Record a job's entries, given its statistics before and after them.

        Call it after the post-run actions, which see the stored statistics, `before`.
        """
        ctx = self._ctx
        is_routine = after.succeeded - before.succeeded == len(entries) and job_id not in self._maybe_late
        if is_routine and before.succeeded and not before.failed_attempts:
            return
        job = ctx.job(job_id)
        if job is None or ctx.version < 4:
            return
        was_late = is_late = False
        if not is_routine:
            late = read_error(ctx.transaction, ctx.tables.late_jobs, job_id)
            was_late, is_late = late is not None, self._store_errors(job_id, late, entries)
        old, new = health_of(job, before, is_late=was_late), health_of(job, after, is_late=is_late)
        if old != new:
            self._changes.append((job, old, new))

    def finish(self) -> None:
        if self._changes:
            index_health(self._ctx, self._changes)

    def _store_errors(self, job_id: str, stored: JobError | None, entries: Sequence[RollupEntry]) -> bool:
        """Store the job's last failure and why it is late. Return whether it is late."""
        transaction, tables, key, late = self._ctx.transaction, self._ctx.tables, job_id.encode(), stored
        if failed := next(filter(is_failure, reversed(entries)), None):
            failure = job_error_of(failed.run_id, failed.at_ms, failed.reason, failed.detail)
            transaction.put(key, encode(failure), db=tables.last_failures)
        for entry in entries:
            late = lateness_after(late, entry, is_backfill=is_backfill_id(entry.run_id))
        if late is None and stored is not None:
            transaction.delete(key, db=tables.late_jobs)
        elif late != stored:
            transaction.put(key, encode(late), db=tables.late_jobs)
        return late is not None
