"""Skip or re-arm runs when their job is changed or deleted.

An update withdraws all unstarted runs except retries. If the new version has the same tick, the existing run is
*re-armed*: it is scheduled again under the new version and keeps its fencing token. Each tick therefore has one run,
and tokens never decrease.
"""

from __future__ import annotations

from itertools import islice
from operator import attrgetter

import msgspec

from statemachine.model.limits import RESERVED_SCAN_MAX
from statemachine.model.records import Job, Run, RunKind, RunState, SkipReason, has_concurrency_limit, is_same_for_runs
from statemachine.model.transitions import Transition
from statemachine.protocol.codec import decode_job
from statemachine.runs.deadlines import start_by_ms
from statemachine.runs.destinations import outlasts_change, release_waiting
from statemachine.runs.groups import is_queue_full, with_turn
from statemachine.runs.lanes import lane_of
from statemachine.runs.lifecycle import allows, attempt_policy, change, deactivate, is_held, move_times, requeue, skip
from statemachine.runs.node_runs import node_matches
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import archive_key, is_tick, row_prefix, row_run_id, tick_row_key, unpack_row
from statemachine.store.schedule_cursor import is_range, notify_bucket_owner, rows_before

_REARMABLE_REASONS = (SkipReason.SUPERSEDED, SkipReason.PAUSED, SkipReason.CALENDAR)
"""Skip reasons after which a later version may re-arm the run."""
_tick_times = attrgetter("expressions", "tz", "dst_gap", "dst_fold", "starts_at_ms", "ends_at_ms", "jitter_s")
_tick_limits = attrgetter("run_at_ms", "exclude_calendars", "max_runs")
_TICK, _QUEUED = RunKind.SCHEDULED, RunState.QUEUED  # see lifecycle.py
_KEPT_ON_REARM = (
    "token",
    "attempt",
    "attempts",
    "losses",
    "redelivered",
    "budget_id",
    "waits",
    "previous_success_ms",
    "earlier_claims",
)


def scheduled_run(
    ctx: ApplyContext, job: Job, run_id: str, due_ms: int, release_ms: int, *, catch_up: bool = False
) -> Run:
    """Return a new run for a tick."""
    must_wait = catch_up or job.all_nodes or has_concurrency_limit(job)
    if job.group is not None and is_queue_full(ctx, job):
        must_wait = True  # Whether the tick is skipped is decided when it is due.
    policy = attempt_policy(job)
    run = Run(  # Python passes at most 15 keywords without building a dict, which takes three times as long.
        run_id=run_id,
        job_id=job.job_id,
        job_version=job.version,
        team=job.team,
        kind=_TICK,
        due_ms=due_ms,
        release_ms=release_ms,
        priority=job.priority,
        state=RunState.SCHEDULED if must_wait else _QUEUED,
        attempts_max=policy["attempts_max"],
        delivery=policy["delivery"],
        commit_start=policy["commit_start"],
        created_ms=ctx.now_ms,
        lane=b"" if must_wait else lane_of(ctx, job),
        run_on=job.run_on,
    )
    if catch_up or job.start_deadline_s is not None:
        return msgspec.structs.replace(run, catch_up=catch_up, start_by_ms=start_by_ms(job, release_ms))
    return run


def is_superseded(ctx: ApplyContext, run: Run) -> bool:
    """Return whether the run is obsolete because its job was deleted or updated.

    A retry survives an update; a run that is only being redelivered does not.
    """
    job = ctx.job(run.job_id)
    return job is None or (job.version != run.job_version and not run.retries)


def supersede(ctx: ApplyContext, run: Run) -> None:
    """Skip a run of an old version, or re-arm it if the current version still needs it.

    A re-armed run waits in `timers`, because this may be called during dispatch.
    """
    job = ctx.job(run.job_id)
    if job is not None and run.destination_wait is not None and outlasts_change(job, run):
        release_waiting(ctx, run, job)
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


def supersede_reserved(ctx: ApplyContext, job: Job) -> None:
    """Supersede an updated job's scheduled runs now, so that the new definition can use their `max_runs` budget."""
    rows = rows_before(ctx.transaction, ctx.tables, row_prefix(job.job_id, scheduled=True), None)
    for key, _ in islice(rows, RESERVED_SCAN_MAX):
        run = ctx.run(row_run_id(job.job_id, key))
        if run is not None and run.state is RunState.SCHEDULED and run.budget_id is not None:
            supersede(ctx, run)


def definition_at(ctx: ApplyContext, job_id: str, version: int) -> Job | None:
    """Return a version of a live job, or None if it is no longer kept. A future version gives the current one."""
    job = ctx.job(job_id)
    if job is None or version >= job.version:
        return job
    return ctx.transaction.read(archive_key(job_id, version), ctx.tables.job_archive, decode_job)


def is_rearmed_by(run: Run, job: Job) -> bool:
    """Return whether this existing run is reused when version `job` fires its tick. False while a node holds it."""
    if run.job_version == job.version or run.retries or is_range(run):
        return False
    if run.state is RunState.SKIPPED:
        return run.reason in _REARMABLE_REASONS
    return run.state in (RunState.SCHEDULED, RunState.QUEUED)


def rearm(ctx: ApplyContext, before: Run, run: Run) -> Run:
    """Replace `before` with `run` in state `scheduled`, keeping its token and attempts."""
    deactivate(ctx, before)
    fields = msgspec.structs.asdict(run) | {name: getattr(before, name) for name in _KEPT_ON_REARM}
    fields["attempts_max"] += before.attempt - 1
    fields["commit_start"] |= bool(before.attempts)
    del fields["state"]
    return change(ctx, before, Transition.REARM, **fields)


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
    is_redelivery = run.redelivered and run.destination_wait is None
    if job.paused_ms is not None or not (is_redelivery or _is_ready_and_wanted(ctx, job, run)):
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
