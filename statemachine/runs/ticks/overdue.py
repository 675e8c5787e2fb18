"""Let a tick that has waited for too long give way to a newer one. See "Overdue runs" in DESIGN.md.

The obstacle does not matter: it may be a node, a worker, a slot, a quota, a group or a destination.
"""

from itertools import islice
from operator import attrgetter

from msgspec.structs import replace

from statemachine.model.limits import NEARBY_TICKS_MAX, OVERDUE_TICKS_MAX
from statemachine.model.records import OVERDUE, AttemptOutcome, Job, Run, RunKind, RunState
from statemachine.runs.destinations import give_up
from statemachine.runs.lifecycle import move_times, skip
from statemachine.runs.scopes import parked_ids
from statemachine.runs.ticks.misfires import is_missed, misfire_reason
from statemachine.runs.ticks.rows import pinned_node, runs_between
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import is_tick, overlap_scope


def is_overdue(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether a tick's run is still unstarted or refused at the end of its grace."""
    return _is_waiting_tick(run) and _overdue_ms(ctx, job, run) <= ctx.now_ms


def _is_waiting_tick(run: Run) -> bool:
    """Return whether the run is a tick that its overlap policy has let through, and that has yet to be executed."""
    if run.state is not RunState.QUEUED or run.parked or not is_tick(run):
        return False
    if run.is_redriven:
        return False
    if run.destination_wait is not None and run.outage_retries:
        return True
    # A retry and the redelivery of an attempt that may have begun are kept, even if they are refused.
    was_lost = run.losses > 0 or any(one.outcome is AttemptOutcome.LOST for one in run.attempts)
    return not (run.retries or was_lost)


def _overdue_ms(ctx: ApplyContext, job: Job, run: Run) -> int:
    """Return the end of the grace. A promotion moves the release time, and a late tick counts from its creation."""
    since_ms = max(run.ready_ms, run.created_ms, run.grace_from_ms or 0)
    return since_ms + ctx.grace_ms(job, since_ms)


def _keeps_overdue_runs(job: Job, run: Run) -> bool:
    is_caught_up = job.misfire_policy == "catch_up" or run.catch_up
    return is_caught_up or job.overlap_policy == "queue_all"


def give_way(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """End the run if it is overdue and a tick has fallen due since. Return whether it has ended."""
    if not is_overdue(ctx, job, run) or _keeps_overdue_runs(job, run):
        return False
    if run.job_version != job.version:  # The edit may have raised the grace, or paused the job.
        return False
    successors = _successors(ctx, job, run)
    if not successors:
        return False
    if run.retries:
        give_up(ctx, run)
    else:
        skip(ctx, run, OVERDUE)
    _pass_on_place(ctx, run, successors)
    return True


def _successors(ctx: ApplyContext, job: Job, run: Run) -> list[Run]:
    """Return the newest ticks that have fallen due since the run became overdue, and that have run or still may.

    A tick that was skipped does not count. Friday's run still waits on a Saturday that a calendar excludes.
    """
    overdue_ms = _overdue_ms(ctx, job, run)
    from_ms = run.due_ms + 1
    until_ms = ctx.now_ms
    runs = list(islice(runs_between(ctx, run.job_id, pinned_node(run), from_ms, until_ms), NEARBY_TICKS_MAX))
    if run.kind is RunKind.NODE:
        # A parent may be waiting for its team's limit on node runs, which this very run helps to fill.
        parents = islice(runs_between(ctx, run.job_id, None, from_ms, until_ms), NEARBY_TICKS_MAX)
        runs += [one for one in parents if one is not None and one.state is RunState.QUEUED]
    newer = [one for one in filter(None, runs) if one.first_release_ms >= overdue_ms]
    return [one for one in newer if _is_successor(ctx, job, one)]


def _is_successor(ctx: ApplyContext, job: Job, later: Run) -> bool:
    if later.state in (RunState.SKIPPED, RunState.CANCELLED):
        return False
    is_waiting = later.state in (RunState.SCHEDULED, RunState.QUEUED)
    if is_waiting and later.job_version != job.version:  # The change may hold it back, or have withdrawn it.
        return False
    if later.started_ms is None and _may_yet_be_missed(ctx, job, later):
        return False
    return later.first_release_ms <= ctx.now_ms


def _may_yet_be_missed(ctx: ApplyContext, job: Job, tick: Run) -> bool:
    """Return whether the misfire policy may skip an unstarted tick, which a lost node's session may still hold."""
    if ctx.scheduling.pause is not None:  # Only the end of the pause shows whether the tick is missed.
        return True
    return is_missed(ctx, job, tick) and misfire_reason(ctx, job, tick) is not None


def _pass_on_place(ctx: ApplyContext, run: Run, successors: list[Run]) -> None:
    """Give the run's place in line to the tick that starts instead of it.

    Otherwise a job that is due every minute would never reach the head of a queue that is two minutes long.
    """
    parked_tick = _first_parked_tick(ctx, overlap_scope(run))
    heirs = successors if parked_tick is None else [parked_tick]
    # The dispatcher remembers the first run of each other lane, so only a run of this lane can move.
    heirs = [one for one in heirs if one.state in (RunState.SCHEDULED, RunState.QUEUED) and one.lane in (b"", run.lane)]
    heir = max(heirs, key=attrgetter("place_ms"), default=None)
    if heir is not None and run.place_ms < heir.place_ms:
        move_times(ctx, heir, replace(heir, inherited_ms=run.place_ms))


def _first_parked_tick(ctx: ApplyContext, scope: str) -> Run | None:
    """Return the tick that is next in its job's queue, behind any backfills, manual runs and redrives."""
    parked = map(ctx.listed_run, islice(parked_ids(ctx, scope), NEARBY_TICKS_MAX))
    return next((run for run in parked if is_tick(run) and not run.retries), None)


def clear_overdue_ticks(ctx: ApplyContext, job: Job, node: str | None = None) -> None:
    """Let the ticks give way that have just become overdue, so that no obstacle makes a job's runs pile up.

    This reads back from the end of the grace, up to the first tick that does not wait.
    """
    until_ms = ctx.now_ms - round(job.misfire_grace_s * 1000)
    waiting: list[Run] = []
    for run in islice(runs_between(ctx, job.job_id, node, 0, until_ms), OVERDUE_TICKS_MAX):
        if run is not None and not waiting and _is_too_new(run, until_ms):
            continue
        if run is None or not _is_waiting_tick(run):
            break
        waiting.append(run)
    for run in reversed(waiting):
        ctx.items += 1
        give_way(ctx, job, ctx.listed_run(run.run_id))  # It may have inherited a place since it was read.


def _is_too_new(run: Run, until_ms: int) -> bool:
    """Return whether a tick fell due after `until_ms`, or has yet to be let through."""
    return run.first_release_ms > until_ms or run.state is RunState.SCHEDULED
