"""An ArchiveRuns of version 7 names no spare ticks, so the apply reads each job to find them."""

from collections.abc import Sequence
from itertools import groupby
from operator import itemgetter

from statemachine.history import archive
from statemachine.history.retention import earliest_ms, needed_from_ms
from statemachine.model.limits import ARCHIVE_AFTER_MS
from statemachine.model.records import Run, RunKind
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import job_id_of


def delete_runs(ctx: ApplyContext, items: Sequence[tuple[str, int]]) -> int:
    """Delete the runs that may be archived and their jobs' spare ticks. Return the number of runs."""
    deleted = 0
    for job_id, own in ctx.each(groupby(items, lambda item: job_id_of(item[0])), itemgetter(0)):
        runs = list(filter(None, (archive.unchanged_run(ctx, *item) for item in dict(own).items())))
        if runs and not ctx.is_quarantined(job_id):
            deleted += _delete_runs_of_job(ctx, job_id, runs)
    return deleted


def _delete_runs_of_job(ctx: ApplyContext, job_id: str, runs: list[Run]) -> int:
    job, rows = archive.last_job(ctx, job_id), ctx.rows(job_id)
    before_ms = ctx.now_ms - ARCHIVE_AFTER_MS
    runs = [run for run in runs if archive.is_archivable(ctx.transaction, ctx.tables, job, run, before_ms)]
    needed_ms = needed_from_ms(ctx.transaction, ctx.tables, job)
    if ticks_ms := [run.due_ms for run in runs if run.kind is RunKind.SCHEDULED]:
        stubs_ms = archive.stubs_before(rows, ctx.run, earliest_ms(ticks_ms[0], needed_ms) or 0)
        for due_ms in stubs_ms + [due_ms for due_ms in ticks_ms if not archive.is_needed(due_ms, needed_ms)]:
            rows.delete_tick(due_ms)
    for run in runs:
        archive.delete_run(ctx, run)
    return len(runs)
