"""Bring a waiting run up to date with its job. See "Job changes" in DESIGN.md.

Runs can lose their order if more than DISPATCH_MAX / 2 in the ready queue change their lane at once.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from statemachine.model.records import Job, Run, RunKind, RunState, SkipReason, WaitsFor, has_concurrency_limit
from statemachine.model.transitions import Transition
from statemachine.runs.deadlines import end_by_ms, start_by_ms
from statemachine.runs.destinations import resume_backoff, suspend_wait
from statemachine.runs.groups import with_turn
from statemachine.runs.lanes import waiting_fields
from statemachine.runs.lifecycle import (
    attempt_policy,
    deactivate,
    is_held,
    move_times,
    requeue,
    reschedule,
    skip,
)
from statemachine.runs.node_runs import node_matches
from statemachine.runs.ticks import definition_at, rearm, scheduled_run
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import (
    is_backfill_id,
    is_tick,
    overlap_scope,
)
from statemachine.store.schedule_cursor import notify_bucket_owner

_limits = attrgetter("overlap_policy", "max_concurrent", "uses_previous_success", "all_nodes")


def is_superseded(ctx: ApplyContext, run: Run) -> bool:
    """Return whether the run's job was changed or deleted, so that the run must not start as it is."""
    job = ctx.job(run.job_id)
    return job is None or job.version != run.job_version


def supersede(ctx: ApplyContext, run: Run) -> bool:
    """Move a waiting or withdrawn run to its job's version, or skip it. Return whether it has kept its place."""
    job = ctx.job(run.job_id)
    if job is None or has_moved(ctx, job, run) or not _has_node(ctx, job, run):
        skip(ctx, run, SkipReason.SUPERSEDED.value)
    elif run.withdrawal is None or run.retries:
        if is_held(run):
            requeue(ctx, run, Transition.WITHDRAW)
        return _update(ctx, job, ctx.listed_run(run.run_id))
    elif (release_ms := run.withdrawal.refired_ms) is None:
        skip(ctx, run, run.withdrawal.reason.value)
    else:
        fresh = scheduled_run(ctx, job, run.run_id, run.due_ms, release_ms, catch_up=run.catch_up)
        _update(ctx, job, rearm(ctx, run, fresh))
        notify_bucket_owner(ctx, run.job_id, release_ms)
    return False


def has_moved(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the run was the work of a one-off job that now has another time."""
    if job.run_at_ms in (None, run.due_ms) or not is_tick(run):
        return False
    before = definition_at(ctx, job.job_id, run.job_version)
    return run.state is RunState.DEAD if before is None else before.run_at_ms == run.due_ms


def _has_node(ctx: ApplyContext, job: Job, run: Run) -> bool:
    return run.kind is not RunKind.NODE or node_matches(ctx, str(run.node), job.team, job.run_on, job.target_type)


def _update(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Give the run the job's definition. It keeps its place, unless it must wait for a resume or under new limits."""
    before = definition_at(ctx, job.job_id, run.job_version)
    new = _with_definition(ctx, run, before or job, job)
    is_paused = job.paused_ms is not None and is_tick(run) and not run.retries
    has_new_limits = run.state is RunState.QUEUED and (before is None or _limits(before) != _limits(job))
    if not (is_paused or run.waits_for is WaitsFor.RESUME or has_new_limits):
        move_times(ctx, run, with_turn(ctx, new))
        return True
    deactivate(ctx, run)
    policy = run.overlap_policy or job.overlap_policy
    is_parked = is_paused or run.catch_up or policy != "allow" or has_concurrency_limit(job)
    is_due = run.parked or run.kind is not RunKind.SCHEDULED or run.ready_ms <= ctx.now_ms
    release_ms = run.due_ms if run.exclusive and is_due else run.ready_ms  # A promotion has moved the release time.
    waits_for = WaitsFor.RESUME if is_paused else WaitsFor.EARLIER_RUN if is_parked else WaitsFor.NODE
    new = replace(suspend_wait(new), state=RunState.QUEUED, waits_for=waits_for)
    new = replace(new, exclusive=False, release_ms=release_ms, turn=None, fan_out=None)
    was_limited = run.parked or run.exclusive
    is_let_through = was_limited and not is_parked
    if is_let_through and is_due and is_tick(run):
        # The change lets it through, so its grace starts now, or the newest of a backlog would displace the rest.
        new = replace(new, release_ms=max(run.ready_ms, job.updated_ms), inherited_ms=new.place_ms)
    move_times(ctx, run, new := with_turn(ctx, replace(new, end_by_ms=new.end_by_ms if run.has_started else None)))
    ctx.put_changed_run(new)
    ctx.freed.add(overlap_scope(new))
    if not (is_due or is_paused):
        reschedule(ctx, new)
    elif job.all_nodes and run.kind is not RunKind.NODE and not (is_paused or run.retries):
        reschedule(ctx, new, overlap_policy=run.overlap_policy if policy == "allow" else "queue_all")  # to fan out
    elif not is_parked:
        resume_backoff(ctx, job, new)
    return False


def _with_definition(ctx: ApplyContext, run: Run, before: Job, job: Job) -> Run:
    """Return the run with the settings of `job`. A changed time limit counts from the edit, so it ends no run."""
    fields = attempt_policy(job, run.attempt)
    fields["commit_start"] |= run.commit_start and bool(run.attempts)
    if run.retries:
        fields["attempts_max"] = run.attempts_max + job.max_retries - before.max_retries
    if before.start_deadline_s != job.start_deadline_s and (run.start_by_ms or not is_backfill_id(run.run_id)):
        fields["start_by_ms"] = start_by_ms(job, max(run.ready_ms, job.updated_ms))
    if before.run_timeout_s != job.run_timeout_s:
        fields["end_by_ms"] = None
    was_due_tick = is_tick(run) and run.ready_ms < job.updated_ms
    if was_due_tick and before.misfire_grace_s != job.misfire_grace_s:
        fields["grace_from_ms"] = job.updated_ms
    fields |= _refusal_fields(ctx, run, before, job)
    run = replace(run, job_version=job.version, priority=job.priority, **fields)
    if run.destination_wait is not None:  # Its next claim, which would set the limit, may be hours away.
        run = replace(run, end_by_ms=end_by_ms(ctx, job, run))
    return replace(run, **waiting_fields(ctx, run))


def _refusal_fields(ctx: ApplyContext, run: Run, before: Job, job: Job) -> dict[str, Any]:
    """Return what an edit changes in the wait of a refused run. Only a new target or `run_on` ends its backoff."""
    is_moved = (before.target, before.run_on) != (job.target, job.run_on)
    wait = run.destination_wait
    if wait is None:
        has_suspended_backoff = run.state is RunState.QUEUED and run.retry_at_ms is not None
        return {"retry_at_ms": None} if is_moved and has_suspended_backoff else {}
    loses_place = before.group != job.group and not run.waits_after_answer  # It waited in the order of its group.
    if is_moved or loses_place:
        return {"waits_for": WaitsFor.NODE, "destination_wait": replace(wait, released_ms=ctx.now_ms, next_ms=0)}
    return {"destination_wait": replace(wait, group=job.group)}
