"""Asynchronous completion: the target accepts an attempt (HTTP 202) and later reports its result to any node.

After Detach, no session holds the run, so its slot is free and the node may fail. The target holds a lease instead,
which each Heartbeat extends up to the attempt's timeout. When the lease expires, the bucket owner proposes Release and
the attempt ends `timed_out`. Leases use the cluster clock, so they expire late rather than early.
"""

from __future__ import annotations

import msgspec

from statemachine.model.limits import DETAIL_LENGTH_MAX, TIME_MS_MAX
from statemachine.model.records import Attempt, AttemptOutcome, Lease, Run, RunState
from statemachine.model.transitions import Transition
from statemachine.protocol.commands import Complete, Detach, Heartbeat, LeaseReply, PlainReply, Reply
from statemachine.runs.attempts import OK, clamp_time, end_attempt, held_run, retry_at_ms
from statemachine.runs.cancel import end_stopped
from statemachine.runs.lifecycle import change
from statemachine.store.apply_context import ApplyContext

COMPLETIONS = (AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED)


def detach(ctx: ApplyContext, command: Detach) -> Reply:
    """Replace the holder's claim with a lease for the target. Idempotent."""
    run = held_run(ctx, command, Transition.DETACH)
    if isinstance(run, Reply):
        return run
    fields = {"started_ms": clamp_time(ctx, run, command.started_ms), "log_bytes": command.log_bytes}
    if run.stop is not None:
        end_stopped(ctx, run, in_progress=True, finished_ms=ctx.now_ms, **fields)
    elif run.lease is None:
        ends_ms = min(ctx.now_ms + command.left_ms, TIME_MS_MAX)
        lease = Lease(
            until_ms=min(ctx.now_ms + command.heartbeat_ms, ends_ms),
            ends_ms=ends_ms,
            heartbeat_ms=command.heartbeat_ms,
            backoff_ms=command.backoff_ms,
        )
        change(ctx, run, Transition.DETACH, lease=lease, session=None, ahead=False, **fields)
    return OK


def heartbeat(ctx: ApplyContext, command: Heartbeat) -> Reply:
    """Extend the lease. It is never shortened, whatever the sender's clock says."""
    run = _attempted_run(ctx, command)
    if isinstance(run, Reply):
        return run
    if run.lease is None:
        return LeaseReply()
    lease = run.lease
    until_ms = max(lease.until_ms, min(ctx.now_ms + lease.heartbeat_ms, lease.ends_ms))
    progress = lease.progress if command.progress is None else command.progress[:DETAIL_LENGTH_MAX]
    change(ctx, run, Transition.EXTEND, lease=msgspec.structs.replace(lease, until_ms=until_ms, progress=progress))
    return LeaseReply(until_ms=until_ms)


def complete(ctx: ApplyContext, command: Complete) -> Reply:
    """End an attempt with the result that its target reported."""
    if command.outcome not in COMPLETIONS:
        return PlainReply(code="malformed", detail="outcome must be succeeded or failed")
    before = ctx.run(command.run_id)
    if before is not None and is_repeated_completion(before, command):
        return OK
    run = _attempted_run(ctx, command)
    if isinstance(run, Reply):
        return run
    detail = None if command.detail is None else command.detail[:DETAIL_LENGTH_MAX]
    attempt = _attempt_of(ctx, run, command.outcome, detail, token=command.token, log_node=command.log_node)
    attempt = msgspec.structs.replace(attempt, log_bytes=command.log_bytes)
    log_bytes = run.log_bytes if command.log_bytes is None else command.log_bytes
    end_attempt(ctx, run, attempt, retry_at_ms=retry_at_ms(ctx, command), log_bytes=log_bytes)
    return OK


def expire_lease(ctx: ApplyContext, run: Run) -> Reply:
    """Time out a detached attempt if its lease has expired."""
    lease, clock_ms = run.lease, ctx.clock_ms
    assert lease is not None and clock_ms is not None, "a lease implies a session, so the clock is known"
    if clock_ms < lease.until_ms:
        return PlainReply(code="leased")
    detail = "no heartbeat in time" if lease.until_ms < lease.ends_ms else "not completed within timeout_s"
    attempt = _attempt_of(ctx, run, AttemptOutcome.TIMED_OUT, detail)
    end_attempt(ctx, run, attempt, retry_at_ms=min(ctx.now_ms + lease.backoff_ms, TIME_MS_MAX))
    return OK


def _attempted_run(ctx: ApplyContext, command: Heartbeat | Complete) -> Run | Reply:
    """Return the run if the token's attempt is in progress, or else an error reply.

    Reports before the attempt's release time or after its end are fenced.
    """
    run = ctx.run(command.run_id)
    if run is None:
        return PlainReply(code="unknown_run")
    in_progress = run.state is RunState.RUNNING or (run.state is RunState.CLAIMED and run.release_ms <= ctx.now_ms)
    if run.token != command.token or not in_progress or run.fan_out is not None:
        ctx.count("fenced_writes")
        return PlainReply(code="fenced", detail=run.state.value)
    return run


def is_repeated_completion(run: Run, command: Complete) -> bool:
    return any((attempt.token, attempt.outcome) == (command.token, command.outcome) for attempt in run.attempts)


def _attempt_of(
    ctx: ApplyContext,
    run: Run,
    outcome: AttemptOutcome,
    detail: str | None,
    *,
    token: int | None = None,
    log_node: str | None = None,
) -> Attempt:
    assert run.node is not None
    return Attempt(
        attempt=run.attempt,
        node=run.node,
        outcome=outcome,
        detail=detail,
        started_ms=run.started_ms,
        finished_ms=ctx.now_ms,
        token=token,
        log_node=log_node,
    )
