"""Apply the misfire policy to a tick whose run was created ahead, and that then fell due in an outage or a pause.

The ticker applies the policy to the ticks that it fires late (node/policy/accounts.py). Firing ahead must not change
the result. If the cluster is down from 01:59:58 to 09:00, the tick at 02:00 is missed, although it has a run.
"""

from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from statemachine.model.grace import BELATED_AFTER_MS, BELATED_PRIORITY
from statemachine.model.job_spec import GRACE_DEFAULT_MIN_S
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, NEARBY_TICKS_MAX
from statemachine.model.misfire_policy import MISSED, misfire_window_ms, reason_to_skip
from statemachine.model.records import Job, Run, RunState, SkipReason
from statemachine.runs.lanes import waiting_fields
from statemachine.runs.lifecycle import move_times
from statemachine.runs.max_runs import tick_after_refund
from statemachine.runs.ticks.rows import runs_after
from statemachine.store.apply_context import ApplyContext
from statemachine.store.interruptions import read_cluster_pauses, read_outages
from statemachine.store.keys import is_tick
from statemachine.store.schedule_cursor import next_tick

INTERRUPTED = f"{SkipReason.MISFIRE.value}: the cluster was down or paused when it was due"


def may_misfire(run: Run) -> bool:
    """Return whether the run is a tick that has never started. Retries, redrives and requested runs are not."""
    return is_tick(run) and not run.has_started


def is_skipped_by_resume(ctx: ApplyContext, run: Run) -> bool:
    """Return whether the run is an unstarted tick that was due at the last resume with `skip_missed`."""
    return may_misfire(run) and max(run.first_release_ms, run.created_ms) <= ctx.scheduling.skip_until_ms


def is_missed(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the cluster was down or paused from before the tick was due until after its grace."""
    if job.has_long_default_grace and job.ends_at_ms is not None and job.ends_at_ms < ctx.now_ms:
        job = replace(job, misfire_grace_s=GRACE_DEFAULT_MIN_S)  # The long default must start nothing after the end.
    return _was_interrupted(ctx, run, ctx.grace_ms(job, run.first_release_ms))


def demote_if_belated(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Put a queued tick behind the punctual ones if only its default grace saves it. Return whether it has moved."""
    if not job.has_long_default_grace or run.priority == BELATED_PRIORITY:
        return False
    was_fired_belated = may_misfire(run) and run.created_ms - run.first_release_ms > BELATED_AFTER_MS
    if not (was_fired_belated or _was_interrupted(ctx, run, BELATED_AFTER_MS)):
        return False
    demoted = replace(run, priority=BELATED_PRIORITY)
    move_times(ctx, run, replace(demoted, **waiting_fields(ctx, demoted)))
    return True


def _was_interrupted(ctx: ApplyContext, run: Run, grace_ms: int) -> bool:
    release_ms = run.first_release_ms
    if ctx.now_ms - release_ms <= grace_ms or not may_misfire(run):
        return False
    due_ms = max(release_ms, run.created_ms)  # The ticker has judged the time before it fired the tick.
    return any(since_ms < due_ms and due_ms + grace_ms < until_ms for since_ms, until_ms in _interruptions(ctx))


def _interruptions(ctx: ApplyContext) -> list[tuple[int, int]]:
    """Return the start and the end of the cluster's recent outages and pauses."""
    ended = read_outages(ctx.transaction, ctx.tables) + read_cluster_pauses(ctx.transaction, ctx.tables)
    # An OpenSession can be dated ahead of the commands after it. A later end is from before the clock was set back.
    latest_ms = ctx.now_ms + CLOCK_SKEW_MAX_MS
    return [(one.since_ms, one.until_ms) for one in ended if one.until_ms is not None and one.until_ms <= latest_ms]


def misfire_reason(ctx: ApplyContext, job: Job, run: Run) -> str | None:
    """Return the reason to skip a missed run, or None if the job's misfire policy lets it run."""
    late_ms = ctx.now_ms - run.first_release_ms
    reason = reason_to_skip(job, late_ms=late_ms, is_latest=not _is_next_tick_missed(ctx, job, run))
    return INTERRUPTED if reason == MISSED else reason


def is_past_window(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether a tick is too old to run."""
    window_ms = misfire_window_ms(job)
    return window_ms is not None and ctx.now_ms - run.first_release_ms > window_ms


def was_fired_late(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the ticker has already applied the misfire policy to the tick."""
    release_ms = run.first_release_ms
    return run.created_ms - release_ms > ctx.grace_ms(job, release_ms)


def can_catch_up(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether a missed run can still go first, because no later tick has started or is about to."""
    return all(_stays_behind(ctx, job, later) for later in _later_ticks(ctx, run))


def _stays_behind(ctx: ApplyContext, job: Job, later: Run) -> bool:
    if later.state is not RunState.QUEUED:
        return later.state is RunState.SCHEDULED
    return later.parked or later.catch_up or is_missed(ctx, job, later)


def _is_next_tick_missed(ctx: ApplyContext, job: Job, run: Run) -> bool:
    later = next(_later_ticks(ctx, run), None)
    if later is None:
        return is_unfired_tick_missed(job, run, _unfired_tick(ctx, job, run), ctx.now_ms)
    return later.state is RunState.SKIPPED or was_fired_late(ctx, job, later) or is_missed(ctx, job, later)


def _unfired_tick(ctx: ApplyContext, job: Job, run: Run) -> int | None:
    """Return the tick with which the ticker goes on if the run is skipped.

    A schedule that `max_runs` has stopped goes on too. Otherwise the refund of any other run would change the answer.
    """
    unfired_ms = next_tick(ctx.transaction, ctx.tables, job)
    if ctx.version < 8 or unfired_ms is not None or job.paused_ms is not None:
        return unfired_ms
    return tick_after_refund(ctx, job, run)


def is_unfired_tick_missed(job: Job, run: Run, unfired_ms: int | None, now_ms: int) -> bool:
    """Return whether the ticker is going to run a missed tick after that of `run`. Dispatch often comes first."""
    if unfired_ms is None or job.exclude_calendars or job.moves:  # A calendar may exclude every one of them.
        return False
    jitter_ms = run.first_release_ms - run.due_ms
    return run.due_ms < unfired_ms < now_ms - jitter_ms - job.misfire_grace_s * 1000


def _later_ticks(ctx: ApplyContext, run: Run) -> Iterator[Run]:
    """Yield the runs of the next few ticks, except those that were dropped for another reason than a misfire."""
    for later in filter(None, islice(runs_after(ctx, run), NEARBY_TICKS_MAX)):
        is_dropped = later.state in (RunState.SKIPPED, RunState.CANCELLED)
        if not is_dropped or str(later.reason).startswith(SkipReason.MISFIRE):
            yield later
