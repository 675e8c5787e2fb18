"""Job changes at cluster version 5, which withdraw all unstarted runs except retries."""

from __future__ import annotations

from operator import attrgetter

import msgspec

from statemachine.model.records import (
    FINAL_STATES,
    Job,
    Run,
    RunKind,
    RunState,
    SkipReason,
    is_same_for_runs,
)
from statemachine.model.transitions import Transition
from statemachine.runs.groups import with_turn
from statemachine.runs.lifecycle import allows, is_held, move_times, requeue, skip
from statemachine.runs.node_runs import node_matches
from statemachine.runs.ticks import definition_at, rearm, scheduled_run
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import is_tick, run_id_of, tick_row_key, unpack_row
from statemachine.store.schedule_cursor import notify_bucket_owner

_tick_times = attrgetter("expressions", "tz", "dst_gap", "dst_fold", "starts_at_ms", "ends_at_ms", "jitter_s")
_tick_limits = attrgetter("run_at_ms", "exclude_calendars", "max_runs")


def supersede(ctx: ApplyContext, run: Run) -> None:
    """Skip a run of an old version, or re-arm it if the current version still needs it.

    A re-armed run waits in `timers`, because this may be called during dispatch.
    """
    job = ctx.job(run.job_id)
    if job is not None and run.retries and is_held(run):
        requeue(ctx, with_kept_definition(ctx, run), Transition.WITHDRAW)
        return
    if job is not None and _keeps_its_place(ctx, job, run):
        moved = msgspec.structs.replace(run, job_version=job.version)
        if run.parked:
            ctx.put_run(moved)
        elif is_held(run):
            requeue(ctx, moved, Transition.WITHDRAW)
        else:
            move_times(ctx, run, with_turn(ctx, moved))
        return
    if job is None or not _is_still_needed(ctx, job, run):
        skip(ctx, run, _reason(ctx, run).value)
        return
    release_ms = run.rearm_release_ms or run.ready_ms
    fresh = scheduled_run(ctx, job, run.run_id, run.due_ms, release_ms, catch_up=run.catch_up)
    if run.kind is RunKind.BACKFILL:  # see backfill_deadline_fields
        fresh = msgspec.structs.replace(fresh, start_by_ms=None)
    rearm(ctx, run, msgspec.structs.replace(fresh, kind=run.kind, args=run.args, overlap_policy=run.overlap_policy))
    notify_bucket_owner(ctx, run.job_id, release_ms)


def with_kept_definition(ctx: ApplyContext, run: Run) -> Run:
    """Switch a retry to the current job version if its own version is no longer stored, so that it can start."""
    job = ctx.job(run.job_id)
    if job is None or not run.retries or definition_at(ctx, run.job_id, run.job_version) is not None:
        return run
    return msgspec.structs.replace(run, job_version=job.version)


def _is_still_needed(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether a run of an older job version must be re-armed instead of skipped.

    Manual and backfill runs are re-armed. A scheduled run is re-armed if the current version has fired its tick too, or
    in some cases if it was already due before the update. A node run is re-armed if its node still matches.
    """
    if run.retries or run.job_version == job.version or not allows(run, Transition.REARM):
        return False
    if run.kind is RunKind.NODE:
        is_paused = job.paused_ms is not None and is_tick(run)
        return not is_paused and node_matches(ctx, str(run.node), job.team, job.run_on, job.target_type)
    if run.kind is not RunKind.SCHEDULED:
        return True
    value = ctx.transaction.get(tick_row_key(job.job_id, run.due_ms), db=ctx.tables.job_runs)
    version = run.job_version if value is None else unpack_row(value)[0]
    if version == job.version:
        return True
    if job.paused_ms is not None or not (run.redelivered or _is_ready_and_wanted(ctx, job, run)):
        return False
    # The tick was due before the change, so the new definition does not fire it again.
    # A run that kept its place may have been promoted since its row's version was replaced.
    successor = definition_at(ctx, job.job_id, max(version, run.job_version) + 1) or job
    return successor.paused_ms is None and run.ready_ms <= successor.updated_ms


def _keeps_its_place(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the run is in its job's line, and only the job's description, runbook or group has changed.

    The first in line must not be re-armed either, or the parked runs would overtake it.
    """
    is_first = run.exclusive and run.state is not RunState.SCHEDULED and run.ready_ms <= job.updated_ms
    is_candidate = (run.parked or is_first) and job.paused_ms is None
    before = definition_at(ctx, job.job_id, run.job_version) if is_candidate else None
    if before is None or (job.change != "describe" and job.group == before.group):
        return False
    return is_same_for_runs(job, msgspec.structs.replace(before, group=job.group))


def _is_ready_and_wanted(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the run is not parked and the update left the job's ticks unchanged.

    In a group, waiting is normal, so a new schedule, time zone or jitter applies only to the ticks to come.
    """
    before = None if run.parked else definition_at(ctx, job.job_id, run.job_version)
    if before is None or _tick_limits(before) != _tick_limits(job):
        return False
    is_in_period = (job.starts_at_ms or 0) <= run.due_ms <= (job.ends_at_ms or run.due_ms)
    return _tick_times(before) == _tick_times(job) or (before.group is not None and is_in_period)


def _reason(ctx: ApplyContext, run: Run) -> SkipReason:
    """Return `paused` if a pause made the run obsolete or prevents its redelivery, else `superseded`."""
    job = ctx.job(run.job_id)
    if run.redelivered and job is not None and job.paused_ms is not None:
        return SkipReason.PAUSED
    after = definition_at(ctx, run.job_id, run.job_version + 1)
    return SkipReason.SUPERSEDED if after is None or after.paused_ms is None else SkipReason.PAUSED


def next_tick_at_pause(ctx: ApplyContext, job: Job, next_ms: int | None) -> int | None:
    """Return the tick at which a paused job stops. A resume must be able to restore a one-off job's skipped run."""
    run = None if job.run_at_ms is None or job.group is None else ctx.run(run_id_of(job.job_id, job.run_at_ms))
    return next_ms if run is None or run.state in FINAL_STATES or run.has_started else job.run_at_ms
