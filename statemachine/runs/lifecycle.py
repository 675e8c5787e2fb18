"""Create runs and apply their state transitions, keeping the indexes and counts consistent.

An unfinished run is in the one table that its `waits_for` names. Every transition goes through `change`, which moves
the run between these tables.
"""

from collections.abc import Callable, Iterator
from typing import Any, Literal

import msgspec

from statemachine.dead.changes import list_run, unlist_run
from statemachine.dead.redrives import note_redrive
from statemachine.model.limits import ATTEMPTS_KEPT_MAX
from statemachine.model.records import (
    FINAL_STATES,
    Attempt,
    AttemptClaim,
    Job,
    Run,
    RunKind,
    RunState,
    TimerEntry,
    Wait,
    WaitsFor,
)
from statemachine.model.transitions import INITIAL_STATES, TRANSITIONS, WAITS_AFTER, Transition
from statemachine.protocol.codec import encode
from statemachine.runs.finished_queue import record_change, record_creation
from statemachine.runs.groups import index_turn, queue_rows, with_turn
from statemachine.runs.lanes import taker_of, waiting_fields
from statemachine.runs.max_runs import has_executed, refund
from statemachine.runs.node_runs import count_node_run, index_parent, pending_key
from statemachine.store.apply_context import ApplyContext
from statemachine.store.destinations import destination_rows
from statemachine.store.keys import (
    SEPARATOR,
    U64,
    bucket_of,
    dead_key,
    due_key,
    overlap_scope,
    parked_key,
    parked_prefix,
    parse_run_id,
    session_prefix,
    split_due_key,
    waiting_key,
)
from statemachine.store.run_filters import unindex_state
from statemachine.store.schedule_cursor import notify_bucket_owner
from statemachine.store.sessions import WorkerState
from statemachine.store.tasks import QueueRow, is_task_run, task_key_of, task_queue_key
from statemachine.store.unfinished import note_ended, note_opened
from statemachine.successes import record_success

UNCLAIMED: dict[str, Any] = {
    "node": None,
    "session": None,
    "ahead": False,
    "claimed_ms": None,
    "started_ms": None,
}
"""Field values that clear a run's claim."""
TIMER_KINDS: dict[RunState, Literal["release", "retry", "lease"]] = {
    RunState.SCHEDULED: "release",
    RunState.RETRYING: "retry",
    RunState.RUNNING: "lease",
}
"""The timer kind for each state that has a timer."""
_NO_DEADLINES = (None, None, None, None)

_DISPLACED = (RunState.SKIPPED, RunState.CANCELLED)
_ON_TIMERS = (WaitsFor.TIME, WaitsFor.BACKOFF, WaitsFor.COMPLETION)

CATCHING_UP = b"c"
"""The value in `active_by_job` and `parked` that marks a catch-up run."""


def create(ctx: ApplyContext, run: Run) -> Run:
    """Store and index a new run, which must be in one of INITIAL_STATES, and return it as stored."""
    assert run.state in INITIAL_STATES
    if run.state is RunState.QUEUED and not run.lane:
        run = msgspec.structs.replace(run, **waiting_fields(ctx, run))
    if run.state is not RunState.SKIPPED:
        run = msgspec.structs.replace(
            run, waits_for=taker_of(run.lane) if run.state is RunState.QUEUED else WaitsFor.TIME
        )
    if ctx.groups.has_any:
        run = with_turn(ctx, run)
    _enter(ctx, run)
    if run.start_by_ms is not None:  # only a claim sets `end_by_ms`
        _set_deadline(ctx, run, None, deadline_ms(run))
    if run.state is RunState.SKIPPED:
        record_creation(ctx, run)
    else:
        note_opened(ctx, run)
    if run.kind is RunKind.NODE:
        count_node_run(ctx, None, run)
    ctx.put_changed_run(run)
    return run


def allows(run: Run, move: Transition) -> bool:
    """Return whether the run's state allows the transition."""
    return (run.state, move) in TRANSITIONS


def change(ctx: ApplyContext, run: Run, move: Transition, **fields: Any) -> Run:
    """Apply a legal transition, set `fields` and return the updated run."""
    state = TRANSITIONS.get((run.state, move))
    assert state is not None, f"illegal transition {move} from state {run.state}"
    if run.lease is not None and state is not RunState.RUNNING:
        fields["lease"] = None
    if run.attempt_lease is not None and move is not Transition.START:
        fields["attempt_lease"] = None
    if state is RunState.QUEUED:
        fields |= waiting_fields(ctx, run)
    if "waits_for" not in fields:
        waits_for = WAITS_AFTER[move]
        fields["waits_for"] = taker_of(fields["lane"]) if waits_for is WaitsFor.NODE else waits_for
    if run.kind is RunKind.NODE:
        fields["node"] = run.node
    if run.attempts and fields.get("attempt", 0) > run.attempt:
        fields["earlier_claims"] = _with_current_claim(run)
    fields["state"] = state
    new = msgspec.structs.replace(run, **fields)
    if new.displaced_by is not None and new.stop is None and state not in _DISPLACED:
        new = msgspec.structs.replace(new, displaced_by=None)  # Its own result came first.
    if run.destination_wait is not None and state is not RunState.QUEUED and new.waits_for is not WaitsFor.HOLDER:
        new = msgspec.structs.replace(new, destination_wait=None)
    if run.turn is not None or (state is RunState.QUEUED and ctx.groups.has_any):
        new = with_turn(ctx, new)
    if new.budget_id is not None and state in FINAL_STATES and not has_executed(run, new):
        refund(ctx, new)
        new = msgspec.structs.replace(new, budget_id=None)
    if state is RunState.DEAD:
        new = list_run(ctx, new)
    elif run.death is not None:
        new = msgspec.structs.replace(new, death=None)
    _store_change(ctx, run, new)
    return new


def _store_change(ctx: ApplyContext, run: Run, new: Run) -> None:
    """Replace a run with its next state in every index and count."""
    keeps_claim = run.waits_for is WaitsFor.HOLDER and new.waits_for is WaitsFor.HOLDER
    if not keeps_claim:
        _leave(ctx, run)
        _enter(ctx, new)
    if (run.start_by_ms, run.end_by_ms, new.start_by_ms, new.end_by_ms) != _NO_DEADLINES:
        _set_deadline(ctx, new, deadline_ms(run), deadline_ms(new))
    if new.state is not RunState.CLAIMED:
        record_change(ctx, run, new)
        if run.kind is RunKind.NODE:
            count_node_run(ctx, run, new)
    ctx.put_changed_run(new)


def requeue(ctx: ApplyContext, run: Run, move: Transition, **fields: Any) -> None:
    """Return a held run to the queue. Unless it has started, its `run_timeout_s` counts from the next claim."""
    if is_released_early(ctx, run):
        reschedule(ctx, run, **fields)
    else:
        end_by_ms = run.end_by_ms if run.has_started or run.destination_wait else None
        change(ctx, run, move, end_by_ms=end_by_ms, **UNCLAIMED, **fields)


def is_released_early(ctx: ApplyContext, run: Run) -> bool:
    """Return whether the run was released early (overlap/early_release.py), and is neither due nor started.

    A future release time alone does not show this: a node with a faster clock may have released or promoted the run.
    """
    is_marked = run.exclusive and run.rearm_release_ms == run.release_ms
    return is_marked and run.started_ms is None and not (run.attempts or run.retries) and run.release_ms > ctx.now_ms


def reschedule(ctx: ApplyContext, run: Run, **fields: Any) -> None:
    """Make a run that was released early wait for its Release after all."""
    deactivate(ctx, run)
    times = {"rearm_release_ms": None, "end_by_ms": None, "retry_at_ms": None}
    change(ctx, run, Transition.REARM, exclusive=False, **times, **UNCLAIMED, **fields)
    notify_bucket_owner(ctx, run.job_id, run.release_ms)


def attempt_policy(job: Job, first_attempt: int = 1) -> dict[str, Any]:
    """Return the Run fields that the job's retry and delivery settings determine."""
    return {
        "attempts_max": first_attempt + job.max_retries,
        "delivery": job.delivery,
        # `at_most_once` and `max_runs` both need to know for certain whether a lost attempt had started.
        "commit_start": job.delivery == "at_most_once" or job.max_runs is not None or job.target.survives_restart,
    }


def move_lane(ctx: ApplyContext, run: Run, lane: bytes) -> None:
    """Move a waiting run to another lane."""
    moved = msgspec.structs.replace(run, lane=lane)
    _leave(ctx, run)
    _enter(ctx, moved)
    ctx.put_run(moved)


def move_times(ctx: ApplyContext, run: Run, moved: Run) -> None:
    """Replace an unfinished run with one that differs only in its times or its place in a queue."""
    if not is_held(run):
        _leave(ctx, run)
        _enter(ctx, moved)
    _set_deadline(ctx, moved, deadline_ms(run), deadline_ms(moved))
    ctx.put_run(moved)


def move_claim(ctx: ApplyContext, run: Run, incarnation: int, **fields: Any) -> Run:
    """Move a claim to another session, with any stop request. Its node and token stay unless `fields` sets them."""
    moved = msgspec.structs.replace(run, session=incarnation, **fields)
    _leave(ctx, run)
    _enter(ctx, moved)
    if moved.stop is not None:
        ctx.transaction.put(claim_key(moved), U64.pack(moved.token), db=ctx.tables.stops)
    ctx.put_run(moved)
    return moved


def next_token(ctx: ApplyContext, run: Run) -> int:
    """Return a fencing token that the run has never had, and that is above all earlier ones of its group."""
    last = max(run.token, ctx.scheduling.token_floor)
    return last + 1 if run.turn is None else ctx.groups.next_token(last)


def skip(ctx: ApplyContext, run: Run, reason: str) -> Run:
    """End a run as skipped."""
    return change(ctx, run, Transition.SKIP, reason=reason, finished_ms=ctx.now_ms, retry_at_ms=None)


def activate(ctx: ApplyContext, run: Run) -> Run:
    """Count a run against its job's concurrency limit until it finishes."""
    active = msgspec.structs.replace(run, exclusive=True)
    ctx.transaction.put(active_key(run), catch_up_value(run), db=ctx.tables.active_by_job)
    ctx.put_run(active)
    return active


def deactivate(ctx: ApplyContext, run: Run) -> None:
    """Stop counting a run against its job's concurrency limit, which may unblock parked runs."""
    if run.exclusive:
        ctx.freed.add(overlap_scope(run))
        ctx.transaction.delete(active_key(run), db=ctx.tables.active_by_job)


def with_attempt(run: Run, attempt: Attempt) -> tuple[Attempt, ...]:
    return (*run.attempts, attempt)[-ATTEMPTS_KEPT_MAX:]


def _with_current_claim(run: Run) -> tuple[AttemptClaim, ...]:
    """Add the current attempt's claim, unless the run went back to that attempt because the next one never started."""
    claims = run.earlier_claims or ()
    is_known = bool(claims) and claims[-1].attempt >= run.attempt
    return claims if is_known else (*claims, AttemptClaim(run.attempt, run.job_version, run.token))[-ATTEMPTS_KEPT_MAX:]


def with_wait(run: Run, wait: Wait) -> tuple[Wait, ...]:
    """Return the run's waits, with `wait` if it delays the first start and has a new cause."""
    is_new = not run.has_started and all(seen.cause != wait.cause for seen in run.waits)
    return (*run.waits, wait) if is_new else run.waits


def reason_code(reason: str) -> str:
    """Return the SkipReason part of a reason, without the optional ": detail"."""
    return reason.partition(":")[0]


def active_key(run: Run) -> bytes:
    return parked_prefix(overlap_scope(run)) + run.run_id.encode()


def catch_up_value(run: Run) -> bytes:
    return CATCHING_UP if run.catch_up else b""


def timer_ms(run: Run) -> int:
    """Return when a scheduled or retrying run is released, or when a detached run's lease expires."""
    if run.lease is not None:
        return run.lease.until_ms
    at_ms = run.release_ms if run.state is RunState.SCHEDULED else run.retry_at_ms
    assert at_ms is not None
    return at_ms


def deadline_ms(run: Run) -> int | None:
    """Return the run's next deadline: its start deadline while it is unstarted, else its run timeout."""
    if run.waits_for is WaitsFor.DESTINATION:
        start_by_ms = None if run.retries else run.start_by_ms
        return min(filter(None, (start_by_ms, run.end_by_ms)), default=None)
    if run.start_by_ms is not None and is_unstarted(run):
        return run.start_by_ms
    return None if run.end_by_ms is None or run.state in FINAL_STATES or run.ending else run.end_by_ms


def is_unstarted(run: Run) -> bool:
    """Return whether the run is unclaimed and is not known to have started."""
    return (run.state is RunState.SCHEDULED or run.state is RunState.QUEUED) and not run.has_started


def _set_deadline(ctx: ApplyContext, run: Run, before_ms: int | None, at_ms: int | None) -> None:
    if before_ms == at_ms:
        return
    bucket, deadlines = bucket_of(run.job_id), ctx.tables.deadlines
    if before_ms is not None:
        found = ctx.transaction.delete(due_key(before_ms, bucket, run.run_id), db=deadlines)
        assert found, "a run with a deadline must be in deadlines"
    if at_ms is not None:
        ctx.transaction.put(due_key(at_ms, bucket, run.run_id), b"", db=deadlines)


def timer_key(run: Run) -> bytes:
    """Return the key of a scheduled, retrying or detached run in `timers`."""
    return due_key(timer_ms(run), bucket_of(run.job_id), run.run_id)


def timer_value(run: Run) -> bytes:
    return encode(TimerEntry(token=run.token, kind=TIMER_KINDS[run.state], team=run.team))


def outstanding_key(run: Run) -> bytes:
    """Return the key of an unfinished backfill run in `backfill_runs`."""
    key = parse_run_id(run.run_id)
    assert key is not None
    return key.nonce.encode() + SEPARATOR + run.run_id.encode()


def claim_key(run: Run) -> bytes:
    assert run.node is not None and run.session is not None
    return session_prefix(run.node, run.session) + run.run_id.encode()


def _parked_key(run: Run) -> bytes:
    return parked_key(overlap_scope(run), run.release_ms, run.run_id)


def _enter(ctx: ApplyContext, run: Run) -> None:
    """Put the run into the table for what it waits for. The commonest cases come first."""
    if run.turn is not None:
        index_turn(ctx, run, 1)
    if run.destination_wait is not None:
        ctx.destinations.index(run, 1)
    if run.kind is RunKind.BACKFILL:
        _list_outstanding(ctx, run)
    waits_for = run.waits_for
    if not waits_for:
        _end(ctx, run)
    elif waits_for is WaitsFor.NODE:
        ctx.waiting.add(waiting_key(run.lane, run.team, run.queue_ms, run.run_id), run.priority)
    elif waits_for is WaitsFor.HOLDER:
        ctx.transaction.put(claim_key(run), U64.pack(run.token), db=ctx.tables.claims)
        hold(ctx, run, 1)
    elif waits_for in _ON_TIMERS:
        ctx.transaction.put(timer_key(run), timer_value(run), db=ctx.tables.timers)
        count_detached(ctx, run, 1)
    elif waits_for is WaitsFor.TASK_WORKER:
        ctx.tasks.enqueue(run)
    elif waits_for is WaitsFor.NODE_RUNS:
        index_parent(ctx, run, present=True)
    elif run.parked:
        ctx.transaction.put(_parked_key(run), catch_up_value(run), db=ctx.tables.parked)
    else:
        assert waits_for in (WaitsFor.GROUP, WaitsFor.DESTINATION), "these write their rows with their counts, above"


def _list_outstanding(ctx: ApplyContext, run: Run) -> None:
    """Keep `backfill_runs` in step with the run's state."""
    key = outstanding_key(run)
    if run.state in FINAL_STATES:
        ctx.transaction.delete(key, db=ctx.tables.backfill_runs)
    else:
        ctx.transaction.put(key, b"", db=ctx.tables.backfill_runs)


def _leave(ctx: ApplyContext, run: Run) -> None:
    """Undo `_enter`."""
    if run.turn is not None:
        index_turn(ctx, run, -1)
    if run.destination_wait is not None:
        ctx.destinations.index(run, -1)
    waits_for = run.waits_for
    if not waits_for:
        _reopen(ctx, run)
    elif waits_for is WaitsFor.NODE:
        ctx.waiting.remove(waiting_key(run.lane, run.team, run.queue_ms, run.run_id), run.priority)
    elif waits_for is WaitsFor.HOLDER:
        found = ctx.transaction.delete(claim_key(run), db=ctx.tables.claims)
        assert found, "a held run must be in claims"
        if run.stop is not None:
            ctx.transaction.delete(claim_key(run), db=ctx.tables.stops)
        hold(ctx, run, -1)
    elif waits_for in _ON_TIMERS:
        found = ctx.transaction.delete(timer_key(run), db=ctx.tables.timers)
        assert found, "a scheduled, retrying or detached run must have its timer"
        count_detached(ctx, run, -1)
    elif waits_for is WaitsFor.TASK_WORKER:
        ctx.tasks.dequeue(run)
    elif waits_for is WaitsFor.NODE_RUNS:
        index_parent(ctx, run, present=False)
    elif run.parked:
        found = ctx.transaction.delete(_parked_key(run), db=ctx.tables.parked)
        assert found, "a parked run must be in parked"
        ctx.freed.add(overlap_scope(run))  # The next parked run may fit where this one did not.
    else:
        assert waits_for in (WaitsFor.GROUP, WaitsFor.DESTINATION), "these delete their rows with their counts, above"


def _reopen(ctx: ApplyContext, run: Run) -> None:
    """Take a dead or skipped run out of the indexes of finished runs."""
    assert run.state in FINAL_STATES, "an unfinished run must wait for something"
    note_opened(ctx, run)
    if run.state is RunState.DEAD:
        found = ctx.transaction.delete(dead_key(run.team, run.run_id), db=ctx.tables.dead_runs)
        assert found, "a dead run must be in dead_runs"
        unlist_run(ctx, run)
        note_redrive(ctx, run)
    else:
        unindex_state(ctx.transaction, ctx.tables, run)


def count_detached(ctx: ApplyContext, run: Run, change: int) -> None:
    """Count a detached run against its team's quota and its task's limit (+1) or stop counting it (-1)."""
    if run.lease is not None:
        ctx.usage[run.team].hold(run, change)
        if is_task_run(run):
            ctx.tasks.count(task_key_of(run), "running", change)


def hold(ctx: ApplyContext, run: Run, change: int) -> None:
    """Update the session's and team's claim counts when a claim starts (+1) or ends (-1)."""
    assert run.node is not None
    node_state = ctx.node(run.node)
    if isinstance(node_state, WorkerState):
        node_state.hold_for_team(run, change)
        ctx.usage[run.team].hold_claim(run, node_state.session.pool_id, change)
    else:
        ctx.usage[run.team].hold_claim(run, run.node, change)
    if node_state is not None and node_state.session.incarnation == run.session:
        node_state.hold(run, change)


def _end(ctx: ApplyContext, run: Run) -> None:
    note_ended(ctx, run)
    deactivate(ctx, run)
    if run.previous_success_ms is not None and run.state is RunState.SUCCEEDED:
        record_success(ctx, run)
    if run.state is RunState.DEAD:
        ctx.transaction.put(dead_key(run.team, run.run_id), b"", db=ctx.tables.dead_runs)
    if run.state is RunState.SKIPPED:
        assert run.reason is not None
        ctx.count_skip(reason_code(run.reason), run.count)
    else:
        count_result(ctx, run)


def count_result(ctx: ApplyContext, run: Run) -> None:
    """Count a run that has succeeded, died or been cancelled, unless its node runs were counted for that result."""
    if run.fan_out is not None and run.repeats_node_runs:
        return
    ctx.count("runs_" + run.state)
    if run.state is RunState.DEAD:
        ctx.count_dead(run.team)


def is_held(run: Run) -> bool:
    """Return whether a session holds the run. No session holds a detached run or a parent."""
    return run.waits_for is WaitsFor.HOLDER


def has_timer(run: Run) -> bool:
    """Return whether the run is indexed in `timers`."""
    return run.waits_for in _ON_TIMERS


def rows_of(run: Run) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the (table, key, value) of each index row that the run should have. A finished run has none."""
    if run.state in FINAL_STATES:
        return
    yield from _waiting_rows(run)
    at_ms = deadline_ms(run)
    if at_ms is not None:
        yield "deadlines", due_key(at_ms, bucket_of(run.job_id), run.run_id), b""
    if run.exclusive:
        yield "active_by_job", active_key(run), catch_up_value(run)
    if run.kind is RunKind.BACKFILL:
        yield "backfill_runs", outstanding_key(run), b""


def _waiting_rows(run: Run) -> Iterator[tuple[str, bytes, bytes]]:
    match run.waits_for:
        case WaitsFor.TIME | WaitsFor.BACKOFF | WaitsFor.COMPLETION:
            yield "timers", timer_key(run), timer_value(run)
        case WaitsFor.RESUME | WaitsFor.EARLIER_RUN:
            yield "parked", _parked_key(run), catch_up_value(run)
        case WaitsFor.GROUP:
            yield from queue_rows(run)
        case WaitsFor.DESTINATION:
            yield from destination_rows(run)
        case WaitsFor.TASK_WORKER:
            yield "task_queue", task_queue_key(run), b""
        case WaitsFor.NODE:
            yield "waiting", waiting_key(run.lane, run.team, run.queue_ms, run.run_id), b""
        case WaitsFor.HOLDER:
            yield "claims", claim_key(run), U64.pack(run.token)
            if run.stop is not None:
                yield "stops", claim_key(run), U64.pack(run.token)
        case _:
            assert run.waits_for is WaitsFor.NODE_RUNS, "an unfinished run must wait for something"
            if (key := pending_key(run)) is not None:
                yield "fan_outs", key, b""


def _after_time(key: bytes) -> str:
    return split_due_key(key)[2]


def _after_number(key: bytes) -> str:
    return key.partition(SEPARATOR)[2][U64.size :].decode()


def _after_name(key: bytes) -> str:
    return key.partition(SEPARATOR)[2].decode()


RUN_ID_AT: dict[str, Callable[[bytes], str]] = {
    "timers": _after_time,
    "deadlines": _after_time,
    "stops": _after_number,
    "claims": _after_number,
    "parked": _after_number,
    "group_queue_by_job": lambda key: key.partition(SEPARATOR)[2][U64.size + 1 :].decode(),
    "destination_queue_by_job": _after_number,
    "task_queue": lambda key: QueueRow.of(key).run_id,
    "active_by_job": _after_name,
    "backfill_runs": _after_name,
    "unfinished_runs": _after_name,
}
"""For each run index, the function that extracts the run id from a key."""
