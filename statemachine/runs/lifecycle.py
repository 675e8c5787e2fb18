"""How a run comes to be and changes: the only place that writes one.

A run that is not final stands in exactly one place (`waiting`, `parked`, `claims` or `timers`), which is where the
next mover finds it: a running one among the claims, or among the timers once its target has taken it over. Entering
and leaving a state moves it between those places, so no caller can forget.
"""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from statemachine.model.limits import ATTEMPTS_KEPT_MAX
from statemachine.model.records import FINAL_STATES, Attempt, Job, Run, RunKind, RunState, TimerEntry
from statemachine.model.transitions import BIRTHS, TRANSITIONS, Move
from statemachine.protocol.codec import encode
from statemachine.runs.finished_queue import note_birth, note_change
from statemachine.runs.lanes import waiting_fields
from statemachine.runs.max_runs import refund
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import (
    SEPARATOR,
    U64,
    bucket_of,
    dead_key,
    due_key,
    parked_key,
    parked_prefix,
    parse_run_id,
    session_prefix,
    waiting_key,
)

UNCLAIMED: dict[str, Any] = {
    "node": None,
    "session": None,
    "ahead": False,
    "claimed_ms": None,
    "started_ms": None,
}
"""The fields of a run that nobody holds any more: its next claim sets them anew."""
_TIMERS: dict[RunState, Literal["release", "retry", "lease"]] = {
    RunState.SCHEDULED: "release",
    RunState.RETRYING: "retry",
    RunState.RUNNING: "lease",
}
"""What the timer of a run in each of these states is for."""


CATCHING_UP = b"c"
"""The value in `active_by_job` of a run that makes a missed tick good."""


def create(ctx: ApplyContext, run: Run) -> Run:
    """Let a run begin, in one of the states that it may begin in."""
    assert run.state in BIRTHS
    if run.state is RunState.QUEUED and not run.lane:
        run = msgspec.structs.replace(run, **waiting_fields(ctx, run))
    _enter(ctx, run)
    _set_deadline(ctx, run, None, deadline_ms(run))
    note_birth(ctx, run)
    ctx.put_run(run)
    ctx.note_moved(run)
    return run


def allows(run: Run, move: Move) -> bool:
    """Whether the run's state allows the move; if not, the command that asks for it is refused."""
    return (run.state, move) in TRANSITIONS


def change(ctx: ApplyContext, run: Run, move: Move, **fields: Any) -> Run:
    """Move a run on, setting fields. Its state must allow the move."""
    state = TRANSITIONS.get((run.state, move))
    assert state is not None, f"a {run.state} run does not {move}"
    if run.lease is not None and state is not RunState.RUNNING:
        fields["lease"] = None
    if state is RunState.QUEUED:
        fields |= waiting_fields(ctx, run)
    if run.parked and state is not RunState.QUEUED:
        fields["parked"] = False
    new = msgspec.structs.replace(run, state=state, **fields)
    if new.budget_id is not None and state in FINAL_STATES and not new.attempts:
        refund(ctx, new)
        new = msgspec.structs.replace(new, budget_id=None)
    if not (is_held(new) and is_held(run)):
        _leave(ctx, run)
        _enter(ctx, new)
    _set_deadline(ctx, new, deadline_ms(run), deadline_ms(new))
    note_change(ctx, run, new)
    ctx.put_run(new)
    ctx.note_moved(new)
    return new


def requeue(ctx: ApplyContext, run: Run, move: Move, **fields: Any) -> None:
    """Return a held run to the queue. Unless it has started, its `run_timeout_s` counts from the next claim."""
    change(ctx, run, move, end_by_ms=run.end_by_ms if run.has_started else None, **UNCLAIMED, **fields)


def attempt_policy(job: Job, first_attempt: int = 1) -> dict[str, Any]:
    """Return the Run fields that the job's retry and delivery settings determine."""
    return {
        "attempts_max": first_attempt + job.max_retries,
        "delivery": job.delivery,
        # Both need to know for certain whether a lost claim had started.
        "commit_start": job.delivery == "at_most_once" or job.max_runs is not None,
    }


def move_lane(ctx: ApplyContext, run: Run, lane: bytes) -> None:
    """Let a waiting run wait elsewhere."""
    moved = msgspec.structs.replace(run, lane=lane)
    _leave(ctx, run)
    _enter(ctx, moved)
    ctx.put_run(moved)


def skip(ctx: ApplyContext, run: Run, reason: str) -> Run:
    """End a run that will not be attempted (again)."""
    return change(ctx, run, Move.SKIP, reason=reason, finished_ms=ctx.now_ms)


def activate(ctx: ApplyContext, run: Run) -> Run:
    """Show a run to the overlap policy of its job, until it is final."""
    active = msgspec.structs.replace(run, exclusive=True)
    ctx.transaction.put(active_key(run), turn_value(run), db=ctx.tables.active_by_job)
    ctx.put_run(active)
    return active


def deactivate(ctx: ApplyContext, run: Run) -> None:
    """Take an active run out of the sight of the overlap policy; others may have waited for that."""
    if run.exclusive:
        ctx.freed.add(run.job_id)
        ctx.transaction.delete(active_key(run), db=ctx.tables.active_by_job)


def with_attempt(run: Run, attempt: Attempt) -> tuple[Attempt, ...]:
    return (*run.attempts, attempt)[-ATTEMPTS_KEPT_MAX:]


def reason_word(reason: str) -> str:
    """The SkipReason in a reason, which may go on ': detail'."""
    return reason.partition(":")[0]


def active_key(run: Run) -> bytes:
    return parked_prefix(run.job_id) + run.run_id.encode()


def turn_value(run: Run) -> bytes:
    return CATCHING_UP if run.catch_up else b""


def timer_ms(run: Run) -> int:
    """When a scheduled or retrying run is to be released, or a detached one lapses."""
    if run.lease is not None:
        return run.lease.until_ms
    at_ms = run.release_ms if run.state is RunState.SCHEDULED else run.retry_at_ms
    assert at_ms is not None
    return at_ms


def deadline_ms(run: Run) -> int | None:
    """When the run is ended if it still is as it is now: by its start, if it has not begun, or by its end."""
    if run.start_by_ms is not None and is_unbegun(run):
        return run.start_by_ms
    return None if run.end_by_ms is None or run.state in FINAL_STATES else run.end_by_ms


def is_unbegun(run: Run) -> bool:
    """Nobody holds it, nor is it known to have started."""
    return (run.state is RunState.SCHEDULED or run.state is RunState.QUEUED) and not run.has_started


def _set_deadline(ctx: ApplyContext, run: Run, before_ms: int | None, at_ms: int | None) -> None:
    if before_ms == at_ms:  # nearly always none
        return
    bucket, deadlines = bucket_of(run.job_id), ctx.tables.deadlines
    if before_ms is not None:
        found = ctx.transaction.delete(due_key(before_ms, bucket, run.run_id), db=deadlines)
        assert found, "a run with a deadline must stand in deadlines"
    if at_ms is not None:
        ctx.transaction.put(due_key(at_ms, bucket, run.run_id), b"", db=deadlines)


def timer_key(run: Run) -> bytes:
    """Where a scheduled, retrying or detached run stands in `timers`."""
    return due_key(timer_ms(run), bucket_of(run.job_id), run.run_id)


def timer_value(run: Run) -> bytes:
    return encode(TimerEntry(token=run.token, kind=_TIMERS[run.state], team=run.team))


def outstanding_key(run: Run) -> bytes:
    """Where a run of a backfill stands in `backfill_runs` until it is over."""
    key = parse_run_id(run.run_id)
    assert key is not None
    return key.nonce.encode() + SEPARATOR + run.run_id.encode()


def claim_key(run: Run) -> bytes:
    assert run.node is not None and run.session is not None
    return session_prefix(run.node, run.session) + run.run_id.encode()


def _enter(ctx: ApplyContext, run: Run) -> None:
    state = run.state
    if run.kind is RunKind.BACKFILL:
        _list_outstanding(ctx, run)
    if state is RunState.QUEUED:
        if run.parked:
            key = parked_key(run.job_id, run.release_ms, run.run_id)
            ctx.transaction.put(key, turn_value(run), db=ctx.tables.parked)
        else:
            ctx.waiting.add(waiting_key(run.lane, run.team, run.release_ms, run.run_id), run.priority)
    elif is_held(run):
        ctx.transaction.put(claim_key(run), U64.pack(run.token), db=ctx.tables.claims)
        hold(ctx, run, 1)
    elif has_timer(run):
        ctx.transaction.put(timer_key(run), timer_value(run), db=ctx.tables.timers)
        occupy(ctx, run, 1)
    else:
        _end(ctx, run)


def _list_outstanding(ctx: ApplyContext, run: Run) -> None:
    """A backfill sees which of its runs are not over."""
    place = outstanding_key(run)
    if run.state in FINAL_STATES:
        ctx.transaction.delete(place, db=ctx.tables.backfill_runs)
    else:
        ctx.transaction.put(place, b"", db=ctx.tables.backfill_runs)


def _leave(ctx: ApplyContext, run: Run) -> None:
    state = run.state
    if state is RunState.QUEUED:
        _stop_waiting(ctx, run)
    elif is_held(run):
        found = ctx.transaction.delete(claim_key(run), db=ctx.tables.claims)
        assert found, "a held run must stand in claims"
        if run.stop is not None:
            ctx.transaction.delete(claim_key(run), db=ctx.tables.stops)
        hold(ctx, run, -1)
    elif has_timer(run):
        found = ctx.transaction.delete(timer_key(run), db=ctx.tables.timers)
        assert found, "a scheduled, retrying or detached run must have its timer"
        occupy(ctx, run, -1)
    elif state is RunState.DEAD:
        found = ctx.transaction.delete(dead_key(run.team, run.run_id), db=ctx.tables.dead_runs)
        assert found, "a dead run must stand in dead_runs"


def occupy(ctx: ApplyContext, run: Run, change: int) -> None:
    """Nobody holds a detached run, but it is under way: its team's quota counts it on."""
    if run.lease is not None:
        ctx.usage[run.team].hold(run, change)


def _stop_waiting(ctx: ApplyContext, run: Run) -> None:
    if not run.parked:
        ctx.waiting.remove(waiting_key(run.lane, run.team, run.release_ms, run.run_id), run.priority)
        return
    found = ctx.transaction.delete(parked_key(run.job_id, run.release_ms, run.run_id), db=ctx.tables.parked)
    assert found, "a parked run must stand in parked"


def hold(ctx: ApplyContext, run: Run, change: int) -> None:
    """Count a claim that began (+1) or ended (-1)."""
    ctx.usage[run.team].hold_claim(run, change)
    seat = ctx.seat_of(run)
    if seat is not None:
        seat.hold(run, change)


def _end(ctx: ApplyContext, run: Run) -> None:
    deactivate(ctx, run)
    if run.state is RunState.DEAD:
        ctx.transaction.put(dead_key(run.team, run.run_id), b"", db=ctx.tables.dead_runs)
        ctx.count_dead(run.team)
    if run.state is RunState.SKIPPED:
        assert run.reason is not None
        ctx.count_skip(reason_word(run.reason), run.count)
    else:
        ctx.count(f"runs_{run.state.value}")


def is_held(run: Run) -> bool:
    """Whether a session holds it; a detached run is held by nobody."""
    # Identity, not membership: hashing a member of an enum is a call into Python, and every run comes along here.
    return run.state is RunState.CLAIMED or (run.state is RunState.RUNNING and run.lease is None)


def has_timer(run: Run) -> bool:
    """Whether it stands in `timers`."""
    return run.state is RunState.SCHEDULED or run.state is RunState.RETRYING or run.lease is not None
