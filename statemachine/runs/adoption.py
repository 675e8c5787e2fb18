"""Give a waiting run the definition of its job's current version."""

from itertools import islice
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from statemachine.model.job_spec import concurrency_limit
from statemachine.model.records import Job, Run, RunKind, RunState, WaitsFor, has_concurrency_limit
from statemachine.runs.deadlines import end_by_ms, start_by_ms
from statemachine.runs.destinations import resume_backoff, suspend_wait
from statemachine.runs.groups import with_turn
from statemachine.runs.lanes import waiting_fields
from statemachine.runs.lifecycle import (
    attempt_policy,
    deactivate,
    move_times,
    reschedule,
)
from statemachine.runs.scopes import active_ids, count_active
from statemachine.runs.ticks.creation import applies_from_ms, definition_at
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import (
    is_backfill_id,
    is_tick,
    overlap_scope,
)

_LIMITS = ("overlap_policy", "max_concurrent", "all_nodes")
_limits = attrgetter(*_LIMITS)
_NOT_ADMITTED: dict[str, Any] = {"exclusive": False, "turn": None, "fan_out": None}


def adopt(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Move a run to the job's version. Return whether it has kept its place in line."""
    before = definition_at(ctx, job.job_id, run.job_version)
    new = _with_definition(ctx, run, before or job, job)
    has_new_limits = run.state is RunState.QUEUED and (before is None or _has_new_limits(ctx, run, before, job))
    was_held = run.waits_for is WaitsFor.RESUME
    if _is_held_by_pause(job, run):
        _hold(ctx, run, new, WaitsFor.RESUME)
    elif was_held or (has_new_limits and not _stays_active(ctx, job, run, before or job)):
        _admit_again(ctx, job, run, new)
    else:
        move_times(ctx, run, with_turn(ctx, new))
        return True
    return False


def _has_new_limits(ctx: ApplyContext, run: Run, before: Job, job: Job) -> bool:
    """Using the previous success only keeps a run from being claimed early. A due one keeps its place and its grace."""
    is_affected = before.uses_previous_success != job.uses_previous_success and not _is_due(ctx, run)
    return is_affected or _limits(before) != _limits(job)


def _stays_active(ctx: ApplyContext, job: Job, run: Run, before: Job) -> bool:
    """Return whether a run between two attempts keeps its turn under the new limit.

    If a limit of three becomes one, the earliest run keeps its turn, whichever of them adopts the edit first.
    """
    had_its_turn = run.exclusive and has_concurrency_limit(before)
    if not (had_its_turn and run.has_started):
        return False
    limit = concurrency_limit(job, job.overlap_policy)
    scope = overlap_scope(run)
    if limit is None or count_active(ctx, scope).active <= limit:
        return True
    others = (ctx.listed_run(run_id) for run_id in active_ids(ctx, scope) if run_id != run.run_id)
    ahead = (other for other in others if _is_ahead(job, other, run))
    return len(list(islice(ahead, limit))) < limit


def _is_ahead(job: Job, other: Run, run: Run) -> bool:
    """Return whether another active run has the better right to a turn: it is earlier, or can no longer give it up."""
    is_waiting = other.state in (RunState.QUEUED, RunState.RETRYING)
    will_adopt = is_waiting and other.job_version != job.version
    return other.run_id < run.run_id or not will_adopt


def _is_held_by_pause(job: Job, run: Run) -> bool:
    return job.paused_ms is not None and is_tick(run) and not run.retries


def _is_due(ctx: ApplyContext, run: Run) -> bool:
    return run.parked or run.kind is not RunKind.SCHEDULED or run.ready_ms <= ctx.now_ms


def _admit_again(ctx: ApplyContext, job: Job, run: Run, new: Run) -> None:
    """Queue `new` behind the job's other runs if it has a limit. It is never skipped for them: an edit drops no run."""
    policy = run.overlap_policy or job.overlap_policy
    is_limited = run.catch_up or policy != "allow"
    waits_for = WaitsFor.EARLIER_RUN if is_limited or has_concurrency_limit(job) else WaitsFor.NODE
    new = _hold(ctx, run, new, waits_for, changed_ms=applies_from_ms(ctx, job, run.ready_ms, *_LIMITS, "paused_ms"))
    is_parent = job.all_nodes and run.kind is not RunKind.NODE
    if not _is_due(ctx, run):
        reschedule(ctx, new)
    elif is_parent and not run.retries:  # Its release creates its node runs.
        reschedule(ctx, new, overlap_policy=run.overlap_policy if policy == "allow" else "queue_all")
    elif waits_for is WaitsFor.NODE:
        resume_backoff(ctx, job, new)


def _hold(ctx: ApplyContext, run: Run, new: Run, waits_for: WaitsFor, *, changed_ms: int = 0) -> Run:
    """Take a run out of whatever it has passed or waited for, store `new` in its stead, and return that."""
    deactivate(ctx, run)
    new = replace(suspend_wait(new), state=RunState.QUEUED, waits_for=waits_for, **_NOT_ADMITTED)
    new = replace(new, end_by_ms=new.end_by_ms if run.has_started else None)
    new = with_turn(ctx, _with_place(ctx, run, new, changed_ms))
    move_times(ctx, run, new)
    ctx.put_changed_run(new)
    ctx.freed.add(overlap_scope(new))
    return new


def _with_place(ctx: ApplyContext, run: Run, new: Run, changed_ms: int) -> Run:
    """Return `new` with the times that keep the job's runs in order."""
    is_due = _is_due(ctx, run)
    was_promoted = run.exclusive and is_due  # That has moved its release time.
    new = replace(new, release_ms=run.first_release_ms if was_promoted else run.ready_ms)
    was_limited = run.parked or run.exclusive
    is_let_through = was_limited and not new.parked
    if is_let_through and is_due and is_tick(run):
        # Its grace starts at the change, or the newest of a backlog would displace the rest.
        return replace(new, release_ms=max(run.ready_ms, changed_ms), inherited_ms=new.place_ms)
    return new


def _with_definition(ctx: ApplyContext, run: Run, before: Job, job: Job) -> Run:
    """Return the run with the settings of `job`, which has replaced `before`."""
    fields = (
        _retry_fields(run, before, job) | _time_limits(ctx, run, before, job) | _refusal_fields(ctx, run, before, job)
    )
    run = replace(run, job_version=job.version, priority=job.priority, **fields)
    if run.destination_wait is not None:  # Its next claim, which would set the limit, may be hours away.
        run = replace(run, end_by_ms=end_by_ms(ctx, job, run))
    return replace(run, **waiting_fields(ctx, run))


def _retry_fields(run: Run, before: Job, job: Job) -> dict[str, Any]:
    fields = attempt_policy(job, run.attempt)
    fields["commit_start"] |= run.commit_start and bool(run.attempts)
    if run.retries:
        fields["attempts_max"] = run.attempts_max + job.max_retries - before.max_retries
    return fields


def _time_limits(ctx: ApplyContext, run: Run, before: Job, job: Job) -> dict[str, Any]:
    """Return the fields for the limits that have changed. Each counts from the edit, so it ends no run at once."""
    fields: dict[str, Any] = {}
    has_start_limit = run.start_by_ms is not None or not is_backfill_id(run.run_id)
    if has_start_limit and before.start_deadline_s != job.start_deadline_s:
        fields["start_by_ms"] = start_by_ms(job, applies_from_ms(ctx, job, run.ready_ms, "start_deadline_s"))
    if before.run_timeout_s != job.run_timeout_s:
        fields["end_by_ms"] = None
    if is_tick(run) and before.misfire_grace_s != job.misfire_grace_s:
        changed_ms = applies_from_ms(ctx, job, run.ready_ms, "misfire_grace_s")
        if run.ready_ms < changed_ms:
            fields["grace_from_ms"] = changed_ms
    return fields


def _refusal_fields(ctx: ApplyContext, run: Run, before: Job, job: Job) -> dict[str, Any]:
    """Return what an edit changes in the wait of a refused run. Only a new target or `run_on` ends its backoff."""
    is_moved = (before.whole("target"), before.run_on) != (job.whole("target"), job.run_on)
    wait = run.destination_wait
    if wait is None:
        has_suspended_backoff = run.state is RunState.QUEUED and run.retry_at_ms is not None
        return {"retry_at_ms": None} if is_moved and has_suspended_backoff else {}
    loses_place = before.group != job.group and not run.waits_after_answer  # It waited in the order of its group.
    if is_moved or loses_place:
        return {"waits_for": WaitsFor.NODE, "destination_wait": replace(wait, released_ms=ctx.now_ms, next_ms=0)}
    return {"destination_wait": replace(wait, group=job.group)}
