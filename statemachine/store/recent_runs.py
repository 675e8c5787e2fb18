"""Read a job's newest runs during apply, and account for the cost per team.

A limit per read is not enough, because one apply can contain a thousand commands that each read a job's history.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from statemachine.model.limits import HISTORY_READS_MAX
from statemachine.model.records import Job, Run
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import row_prefix, row_run_id
from statemachine.store.schedule_cursor import rows_before


def newest_run_ids(ctx: ApplyContext, job_id: str, limit: int) -> Iterator[str]:
    """Yield up to `limit` scheduled runs, then up to `limit` other runs, newest first."""
    for scheduled in (True, False):
        rows = rows_before(ctx.transaction, ctx.tables, row_prefix(job_id, scheduled=scheduled), None)
        for key, _ in islice(rows, limit):
            run_id = row_run_id(job_id, key)
            if ctx.version < 2 or ctx.run(run_id) is not None:  # otherwise it was archived
                yield run_id


def newest_runs(ctx: ApplyContext, job: Job, limit: int) -> Iterator[Run]:
    """Load the runs of `newest_run_ids`, and charge them to the team's budget."""
    for run_id in newest_run_ids(ctx, job.job_id, limit):
        run = ctx.run(run_id)
        assert run is not None, "a row must have its run"
        ctx.history_reads[job.team] = ctx.history_reads.get(job.team, 0) + 1
        yield run


def is_over_budget(ctx: ApplyContext, team: str) -> bool:
    """Return whether the team has loaded HISTORY_READS_MAX runs in this apply."""
    return ctx.history_reads.get(team, 0) >= HISTORY_READS_MAX
