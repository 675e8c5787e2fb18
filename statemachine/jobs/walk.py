"""Walk over a changed job's unfinished runs, oldest first. See "Job changes" in DESIGN.md.

The command that changes the job takes the first step, which is normally the only one. The leader proposes the others.
"""

from msgspec.structs import replace

from statemachine.model.limits import HISTORY_READS_MAX, READS_PER_CHANGED_RUN
from statemachine.model.records import GroupTurn, Job, Run, RunState, has_concurrency_limit
from statemachine.protocol.commands import PlainReply, WalkRuns
from statemachine.runs.groups import index_turn
from statemachine.runs.overlap.admission import count_if_active
from statemachine.runs.release import release_run
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.unfinished import candidate_ids, reads_left, unfinished_run
from statemachine.store.walks import Walk, end_walk, put_walk, read_walk


def step_new_walks(ctx: ApplyContext) -> None:
    """Take the first step of each walk in `ctx.new_walks`."""
    for job_id in ctx.each(sorted(ctx.new_walks)):
        _step(ctx, job_id, HISTORY_READS_MAX)
    ctx.new_walks.clear()


def walk_runs(ctx: ApplyContext, command: WalkRuns) -> PlainReply:
    """Continue the walks of these jobs, each with an equal share of one apply's work."""
    for job_id in ctx.each(command.job_ids):
        _step(ctx, job_id, HISTORY_READS_MAX // len(command.job_ids))
    return PlainReply()


def _step(ctx: ApplyContext, job_id: str, reads_max: int) -> None:
    walk = read_walk(ctx.transaction, ctx.tables, job_id)
    if walk is None:
        return
    reads_kept = max(reads_left(ctx, walk.team) - reads_max, 0)
    after = walk.after
    run_ids = () if ctx.is_quarantined(job_id) else candidate_ids(ctx, job_id, after)  # Its release walks again.
    for run_id in run_ids:
        if reads_left(ctx, walk.team) <= reads_kept:
            put_walk(ctx, job_id, replace(walk, after=after))
            return
        if run := unfinished_run(ctx, walk.team, run_id):
            _visit_and_charge(ctx, walk, run)
        after = run_id
    end_walk(ctx, job_id, walk)


def _visit_and_charge(ctx: ApplyContext, walk: Walk, run: Run) -> None:
    ctx.items += 1
    if (job := ctx.job(run.job_id)) is None:
        _visit_after_delete(ctx, run)
    else:
        _visit(ctx, job, walk, run)
    if ctx.has_written_run(run.run_id):
        ctx.history_reads[walk.team] += READS_PER_CHANGED_RUN * (1 + ctx.extra_weight(run))


def _visit_after_delete(ctx: ApplyContext, run: Run) -> None:
    """Skip a run that waits. Its release or retry may be hours away."""
    if run.state in (RunState.SCHEDULED, RunState.RETRYING) or _is_in_a_queue(run):
        supersede(ctx, run)


def _visit(ctx: ApplyContext, job: Job, walk: Walk, run: Run) -> None:
    if walk.counts_active:
        run = count_if_active(ctx, run, due_only=not has_concurrency_limit(job))
    if walk.group is not None and run.state in (RunState.CLAIMED, RunState.RUNNING):
        _count_in_group(ctx, job, walk.group, run)
    elif run.state is RunState.RETRYING and run.job_version < walk.retarget_version:
        release_run(ctx, run)  # Its backoff or Retry-After was for the old target.
    elif _is_in_a_queue(run) and is_superseded(ctx, run):
        supersede(ctx, run)  # No node may serve its old lane.


def _is_in_a_queue(run: Run) -> bool:
    """Return whether the run is queued and not parked. promotion.py visits the parked runs, in their own order."""
    return run.state is RunState.QUEUED and not run.parked


def _count_in_group(ctx: ApplyContext, job: Job, group: str, run: Run) -> None:
    """Count an attempt in the group that its job has joined. An attempt in another group keeps its place there."""
    if run.turn is None and run.fan_out is None:
        counted = replace(run, turn=GroupTurn(group=group, job_version=job.version, ready_ms=run.release_ms))
        ctx.put_run(counted)
        index_turn(ctx, counted, 1)
