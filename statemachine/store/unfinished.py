"""Find a job's unfinished runs without reading its history.

A job's *mark* in `run_marks` is a run ID. The unfinished runs up to it have a row in `unfinished_runs`. The *recent*
runs after it are read from `job_runs`, finished or not. Most runs end while they are recent, so they cost no write
here. A job without a mark has only recent runs, which makes the index complete for data of any age.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import chain, islice

from statemachine.model.limits import HISTORY_READS_MAX, RECENT_RUNS_MAX
from statemachine.model.records import FINAL_STATES, Job, Run
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_rows import row_suffix
from statemachine.store.keys import SEPARATOR, parse_run_id

_PAGE = RECENT_RUNS_MAX + 1


def unfinished_key(run: Run) -> bytes:
    """Return the run's key in `unfinished_runs`."""
    return _prefix(run.job_id) + run.run_id.encode()


def is_behind_mark(ctx: ApplyContext, run: Run) -> bool:
    """Return whether the run has a row in `unfinished_runs` for as long as it is unfinished."""
    return ctx.has_run_marks and run.run_id <= _mark(ctx, run.job_id)


def note_opened(ctx: ApplyContext, run: Run) -> None:
    """Index a run that is new, or was finished until now."""
    if is_behind_mark(ctx, run):
        ctx.transaction.put(unfinished_key(run), b"", db=ctx.tables.unfinished_runs)


def note_ended(ctx: ApplyContext, run: Run) -> None:
    """Take a run that has finished out of the index."""
    if is_behind_mark(ctx, run):
        ctx.transaction.delete(unfinished_key(run), db=ctx.tables.unfinished_runs)


def reads_left(ctx: ApplyContext, team: str) -> int:
    """Return how many more runs this apply may read for the team. It can contain a thousand commands that do so."""
    return max(HISTORY_READS_MAX - ctx.history_reads[team], 0)


def unfinished_run(ctx: ApplyContext, team: str, run_id: str) -> Run | None:
    """Return a run unless it has finished or was archived, and charge the read to the team."""
    ctx.history_reads[team] += 1
    run = ctx.run(run_id)
    return None if run is None or run.state in FINAL_STATES else run


def candidate_ids(ctx: ApplyContext, job_id: str, after: str = "") -> Iterator[str]:
    """Yield the IDs after `after` of the job's indexed and recent runs, oldest first. The caller may change each."""
    mark = _mark(ctx, job_id)
    while True:
        indexed = _indexed_ids(ctx, job_id, after) if after < mark else ()
        page = list(islice(chain(indexed, _ids_after(ctx, job_id, max(after, mark))), _PAGE))
        yield from page
        if len(page) < _PAGE:
            return
        after = page[-1]


def may_have_runs(ctx: ApplyContext, job_id: str) -> bool:
    """Return False for most jobs of a large table, which have no row besides the stub of their last tick."""
    run_ids = list(islice(ctx.rows(job_id).run_ids(), 2))
    return len(run_ids) > 1 or any(map(ctx.run, run_ids))


def is_idle(ctx: ApplyContext, job: Job) -> bool | None:
    """Return whether all of the job's runs have finished, or None if only a later apply can tell."""
    if not reads_left(ctx, job.team):
        return None
    run_ids = _recent_ids(ctx, job.job_id)
    if len(run_ids) > RECENT_RUNS_MAX:
        advance_mark(ctx, job)
        run_ids = _recent_ids(ctx, job.job_id)
    if ctx.has_run_marks and ctx.transaction.has_prefix(_prefix(job.job_id), db=ctx.tables.unfinished_runs):
        return False
    if len(run_ids) > RECENT_RUNS_MAX:
        return None
    return not any(unfinished_run(ctx, job.team, run_id) for run_id in run_ids)


def advance_mark(ctx: ApplyContext, job: Job) -> None:
    """Index the older ones of the job's recent runs if it has more than RECENT_RUNS_MAX, within the team's budget."""
    kept = RECENT_RUNS_MAX // 2  # Among them are the ticks that were fired ahead, which will soon end.
    recent = _ids_after(ctx, job.job_id, _mark(ctx, job.job_id))
    run_ids = list(islice(recent, reads_left(ctx, job.team) + kept))
    if len(run_ids) <= RECENT_RUNS_MAX:
        return
    older = run_ids[:-kept]
    runs = filter(None, (unfinished_run(ctx, job.team, run_id) for run_id in older))
    ctx.transaction.put_all(((unfinished_key(run), b"") for run in runs), db=ctx.tables.unfinished_runs)
    ctx.transaction.put(job.job_id.encode(), older[-1].encode(), db=ctx.tables.run_marks)
    ctx.has_run_marks = True


def _prefix(job_id: str) -> bytes:
    return job_id.encode() + SEPARATOR


def _mark(ctx: ApplyContext, job_id: str) -> str:
    """Return the job's mark, or "" if it has none."""
    mark: bytes = ctx.transaction.get(job_id.encode(), b"", db=ctx.tables.run_marks) if ctx.has_run_marks else b""
    return mark.decode()


def _indexed_ids(ctx: ApplyContext, job_id: str, after: str) -> Iterator[str]:
    prefix = _prefix(job_id)
    for key, _ in ctx.transaction.rows(prefix, prefix + after.encode() + SEPARATOR, db=ctx.tables.unfinished_runs):
        yield key.removeprefix(prefix).decode()


def _recent_ids(ctx: ApplyContext, job_id: str) -> list[str]:
    """Return the IDs of the job's recent runs in any order, or a page of them if they exceed RECENT_RUNS_MAX."""
    mark = _mark(ctx, job_id)
    return list(islice(_ids_after(ctx, job_id, mark) if mark else ctx.rows(job_id).run_ids(), _PAGE))


def _ids_after(ctx: ApplyContext, job_id: str, after: str) -> Iterator[str]:
    """Yield the IDs in `job_runs` that follow `after`, in order."""
    key, rows = parse_run_id(after), ctx.rows(job_id)
    start = b"" if key is None else row_suffix(key) + SEPARATOR
    ticks, others = rows.oldest(scheduled=True, start=start), rows.oldest(scheduled=False, start=start)
    return (run_id for _, run_id, _ in merge(ticks, others))
