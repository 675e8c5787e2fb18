"""Release the ticks of idle jobs with a concurrency limit ahead of time, so that they start without a Release.

Such a run is active, and is claimed like any other run. If another run of the job becomes due first, the early release
is taken back: the run is `scheduled` again, and its overlap policy applies at its release time. A claim cannot be taken
back safely without its holder, so until the holder has withdrawn it, it still counts against the job's limit.
"""

from collections.abc import Iterator
from itertools import islice

from statemachine.model.limits import EARLY_RELEASE_SCAN_MAX, TIME_MS_MAX
from statemachine.model.records import Job, Run, RunKind, RunState
from statemachine.model.transitions import Transition
from statemachine.protocol.events import WithdrawRequested
from statemachine.runs.lifecycle import activate, change, is_released_early, reschedule
from statemachine.runs.ticks.creation import has_long_jitter
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import parked_prefix
from statemachine.store.walks import is_counting


def may_release_early(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the run of the job's next tick, which is not stored yet, may be released now.

    An overdue tick may too: its Release would only delay it by another commit.
    """
    return _is_eligible(ctx, job, run) and _last_scheduled_tick(ctx, job.job_id) is None


def release_next_tick(ctx: ApplyContext, job_id: str) -> None:
    """Release the next tick of a job whose active run has just ended, if it was fired while the job was busy.

    If the scan misses an even earlier tick, the Release of that one takes this one back.
    """
    job = ctx.job(job_id)
    if job is None:
        return
    first = None
    for run in _newest_ticks(ctx, job_id):
        if run is not None and run.state is RunState.SCHEDULED:
            first = run
        elif run is None or run.token:
            break  # Ticks are released in order, so none waits before this one.
    if first is None or first.token or first.job_version != job.version or first.release_ms <= ctx.now_ms:
        return
    if _is_eligible(ctx, job, first) and not ctx.transaction.has_prefix(parked_prefix(job_id), db=ctx.tables.parked):
        change(ctx, activate(ctx, first), Transition.RELEASE, rearm_release_ms=first.release_ms)


def _is_eligible(ctx: ApplyContext, job: Job, run: Run) -> bool:
    is_successor = run.inherited_ms is not None or run.overlap_policy is not None
    if run.catch_up or is_successor or job.all_nodes or has_long_jitter(ctx, run.due_ms, run.release_ms):
        return False
    is_busy = ctx.transaction.has_prefix(parked_prefix(job.job_id), db=ctx.tables.active_by_job)
    return not is_busy and not is_counting(ctx.transaction, ctx.tables, job.job_id)


def _newest_ticks(ctx: ApplyContext, job_id: str, until_ms: int = TIME_MS_MAX) -> Iterator[Run | None]:
    """Yield the runs of the job's ticks up to `until_ms`, newest first, or None for one that is not stored."""
    rows = ctx.rows(job_id).ticks_until(until_ms)
    return (ctx.run(run_id) for _, run_id, _ in islice(rows, EARLY_RELEASE_SCAN_MAX))


def _last_scheduled_tick(ctx: ApplyContext, job_id: str, until_ms: int = TIME_MS_MAX) -> Run | None:
    """Return the last tick that waits for its release. Ticks are released in order, so none precedes a claimed one."""
    for run in _newest_ticks(ctx, job_id, until_ms):
        if run is None or run.token or run.state is RunState.SCHEDULED:
            return run if run is not None and run.state is RunState.SCHEDULED else None
    return None


def is_out_of_order(ctx: ApplyContext, run: Run) -> bool:
    """Return whether a scheduled tick must wait for the Release of an earlier one, which was lost or overtaken."""
    if run.kind is not RunKind.SCHEDULED or run.state is not RunState.SCHEDULED:
        return False
    earlier = _last_scheduled_tick(ctx, run.job_id, run.due_ms - 1)
    return earlier is not None and earlier.release_ms <= run.release_ms


def take_back(ctx: ApplyContext, run: Run, *, other: Run) -> bool:
    """Take back the early release of the active `run` if `other` is due before it. Return whether it was early."""
    if not is_released_early(ctx, run) or run.release_ms <= other.release_ms:
        return False
    if run.node is None:
        reschedule(ctx, run)
    else:
        ctx.emit(run.node, WithdrawRequested(run_id=run.run_id, token=run.token))
    return True
