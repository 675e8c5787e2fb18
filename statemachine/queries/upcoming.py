"""Compute the next run time shown to users, which includes runs already created ahead of time."""

from __future__ import annotations

from typing import Any

from statemachine.model.records import Job, Run, RunState
from statemachine.protocol.codec import decode_run
from statemachine.store.keys import row_prefix, row_run_id, tick_row_key
from statemachine.store.schedule_cursor import next_tick
from statemachine.store.tables import Tables

RUNS_AHEAD_MAX = 100
"""Maximum runs scanned per job. Enough for a job that fires every second and has runs created 90 s ahead."""
_UNSTARTED = (RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED)


def upcoming_ms(transaction: Any, tables: Tables, job: Job, now_ms: int) -> int | None:
    """Return the due time of the job's first unstarted future run, or else its next tick. None if it has neither."""
    if job.paused_ms is not None or job.quarantine is not None:
        return None
    prefix = row_prefix(job.job_id, scheduled=True)
    cursor = transaction.cursor(db=tables.job_runs)
    found = cursor.set_range(tick_row_key(job.job_id, now_ms + 1))
    for _ in range(RUNS_AHEAD_MAX):
        if not found or not cursor.key().startswith(prefix):
            break
        value = transaction.get(row_run_id(job.job_id, cursor.key()).encode(), db=tables.runs)
        run: Run | None = value and decode_run(value)
        if run is not None and run.job_version == job.version and run.state in _UNSTARTED:
            return run.due_ms
        found = cursor.next()
    return next_tick(transaction, tables, job)
