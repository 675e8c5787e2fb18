"""Read a job's newest runs during apply, and account for the cost per team.

Each read is limited, but one apply can hold a thousand commands that each ask for one.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from statemachine.model.limits import HISTORY_READS_MAX
from statemachine.model.records import Job, Run
from statemachine.store.apply_context import Work
from statemachine.store.keys import row_prefix, row_run_id
from statemachine.store.schedule_cursor import rows_before


def newest_run_ids(work: Work, job_id: str, limit: int) -> Iterator[str]:
    """Yield up to `limit` scheduled runs, then up to `limit` other runs, newest first."""
    for scheduled in (True, False):
        rows = rows_before(work.transaction, work.tables, row_prefix(job_id, scheduled=scheduled), None)
        for key, _ in islice(rows, limit):
            yield row_run_id(job_id, key)


def newest_runs(work: Work, job: Job, limit: int) -> Iterator[Run]:
    """Load the runs of `newest_run_ids`, and charge them to the team's budget."""
    for run_id in newest_run_ids(work, job.job_id, limit):
        run = work.run(run_id)
        assert run is not None, "a row must have its run"
        work.history_reads[job.team] = work.history_reads.get(job.team, 0) + 1
        yield run


def is_over_budget(work: Work, team: str) -> bool:
    """Return whether the team has loaded HISTORY_READS_MAX runs in this apply."""
    return work.history_reads.get(team, 0) >= HISTORY_READS_MAX
