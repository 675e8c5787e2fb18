"""Apply attempt reports: Start, Finish and Withdraw.

Every report names the run's fencing token. A report under another token, or of a claim that was taken back, is refused
as `fenced` and counted (I3).
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from statemachine.model.limits import (
    CLOCK_SKEW_MAX_MS,
    DETAIL_LENGTH_MAX,
    IN_TIME_POINTS,
    LASTING_MS,
    NEARLY_POINTS,
    NEARLY_TIMED_OUT,
    TIME_MS_MAX,
    TIMED_OUT_POINTS,
)
from statemachine.model.records import Attempt, AttemptOutcome, Run, RunState, SkipReason
from statemachine.model.transitions import Move
from statemachine.protocol.commands import Complete, Detach, Finish, PlainReply, Reply, Start, Withdraw
from statemachine.runs.cancel import RUN_TIMEOUT, end_stopped
from statemachine.runs.deadlines import is_out_of_time, must_not_begin
from statemachine.runs.lifecycle import allows, change, reason_word, requeue, skip, with_attempt
from statemachine.runs.skips import SKIP_REASONS
from statemachine.runs.supersede import definition_at, is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import KIND_MASK
from statemachine.store.schedule_cursor import tell_owner
from statemachine.store.slow_targets import target_name

OK = PlainReply()


def start(ctx: ApplyContext, command: Start) -> Reply:
    """Note that an attempt has started; a repeat changes nothing."""
    run = held_run(ctx, command, Move.START)
    if isinstance(run, Reply):
        return run
    if command.intent:
        return _commit_start(ctx, run, command)
    if run.state is RunState.CLAIMED:
        change(ctx, run, Move.START, started_ms=as_may_be(ctx, run, command.started_ms))
    return OK


def _commit_start(ctx: ApplyContext, run: Run, command: Start) -> Reply:
    """A refusal changes nothing: it may answer a delayed duplicate of an intent that was granted."""
    seat = ctx.seat_of(run)
    if seat is None or not seat.session.live:
        return PlainReply(code="unknown_session")
    if run.stop is not None:
        return PlainReply(code="illegal_state", detail="stopping")
    if is_superseded(ctx, run):
        return PlainReply(code="stale_version")
    if run.started_ms is None:
        ctx.put_run(replace(run, started_ms=as_may_be(ctx, run, command.started_ms)))
    return OK


def finish(ctx: ApplyContext, command: Finish) -> Reply:
    """End an attempt: the run is final, or is tried again."""
    if command.outcome is AttemptOutcome.LOST:
        return PlainReply(code="malformed", detail="only the end of a session makes an attempt lost")
    run = held_run(ctx, command, Move.SUCCEED)
    if isinstance(run, Reply):
        return run
    started_ms = as_may_be(ctx, run, command.started_ms)
    finished_ms = as_may_be(ctx, run, command.finished_ms)
    if run.lane[1] & KIND_MASK:  # not a noop, of which there are most and which take no time
        _score_target(ctx, run, command.outcome, finished_ms - started_ms)
    end_attempt(
        ctx,
        run,
        _attempt_of(run, command, started_ms, finished_ms),
        retry_at_ms=retry_at_ms(ctx, command),
        started_ms=started_ms,
        log_bytes=command.log_bytes,
    )
    return OK


def as_may_be(ctx: ApplyContext, run: Run, told_ms: int) -> int:
    """When something of the attempt happened, by its node's clock; a wrong one cannot have it long before the claim, or
    after now."""
    claimed_ms = ctx.now_ms if run.claimed_ms is None else run.claimed_ms
    if told_ms < claimed_ms - CLOCK_SKEW_MAX_MS:
        return claimed_ms
    return ctx.now_ms if told_ms > ctx.now_ms + CLOCK_SKEW_MAX_MS else told_ms


def _score_target(ctx: ApplyContext, run: Run, outcome: AttemptOutcome, took_ms: int) -> None:
    """Note how long the target held a slot. Most have no score, and get none for being in time."""
    has_timed_out = outcome is AttemptOutcome.TIMED_OUT
    if not (has_timed_out or took_ms >= LASTING_MS or ctx.targets.has_any()):
        return
    job = ctx.job(run.job_id)
    name = None if job is None or job.version != run.job_version else target_name(job.target)
    if job is None or name is None:
        return
    if has_timed_out or took_ms >= max(LASTING_MS, NEARLY_TIMED_OUT * job.timeout_s * 1000):
        ctx.targets.add(job.team, name, TIMED_OUT_POINTS if has_timed_out else NEARLY_POINTS)
    elif outcome is AttemptOutcome.SUCCEEDED:
        ctx.targets.add(job.team, name, IN_TIME_POINTS)


def end_attempt(ctx: ApplyContext, run: Run, attempt: Attempt, *, retry_at_ms: int, **fields: Any) -> None:
    """What becomes of a run whose attempt ended so: it is final, or is tried again."""
    fields |= {"attempts": with_attempt(run, attempt), "finished_ms": attempt.finished_ms}
    if run.stop is not None:
        end_stopped(ctx, run, **fields)
    elif attempt.outcome is AttemptOutcome.SUCCEEDED:
        change(ctx, run, Move.SUCCEED, **fields)
    elif attempt.outcome is AttemptOutcome.CANCELLED:
        change(ctx, run, Move.CANCEL, reason=attempt.outcome.value, **fields)
    elif run.attempt < run.attempts_max and is_out_of_time(run, retry_at_ms):
        change(ctx, run, Move.EXHAUST, reason=RUN_TIMEOUT, **fields)
    elif run.attempt < run.attempts_max:
        ctx.count("attempts_retried")
        change(ctx, run, Move.RETRY, retry_at_ms=retry_at_ms, **fields)
        tell_owner(ctx, run.job_id, retry_at_ms)
    else:
        change(ctx, run, Move.EXHAUST, reason=attempt.outcome.value, **fields)


def withdraw(ctx: ApplyContext, command: Withdraw) -> Reply:
    """Take back a claim that its holder has not started."""
    if command.reason is not None and reason_word(command.reason) not in SKIP_REASONS:
        return PlainReply(code="malformed", detail="a reason begins with the name of a skip reason")
    run = held_run(ctx, command, Move.WITHDRAW)
    if isinstance(run, Reply):
        return run
    run = replace(run, started_ms=None)  # the holder did not use the start that it may have committed
    if run.stop is not None:
        end_stopped(ctx, run, finished_ms=ctx.now_ms)
    elif command.reason is None or _may_still_run(ctx, run, command):
        requeue(ctx, _with_kept_definition(ctx, run), Move.WITHDRAW)
    elif command.reason == SkipReason.SUPERSEDED:
        supersede(ctx, run)
    else:
        skip(ctx, run, command.reason)
    return OK


def _with_kept_definition(ctx: ApplyContext, run: Run) -> Run:
    """Move a retry to the job's current definition if its own is no longer kept, so that a node can start it."""
    job = ctx.job(run.job_id)
    if job is None or not run.retries or definition_at(ctx, run.job_id, run.job_version) is not None:
        return run
    return replace(run, job_version=job.version)


def _may_still_run(ctx: ApplyContext, run: Run, command: Withdraw) -> bool:
    """Whether the holder's reason to skip the run does not apply. A retry outlives a change of its job."""
    if command.reason == SkipReason.SUPERSEDED:
        return run.retries > 0 and ctx.job(run.job_id) is not None
    return command.reason == SkipReason.DEADLINE and not must_not_begin(ctx, run, command.now_ms)


def held_run(ctx: ApplyContext, command: Start | Finish | Withdraw | Detach, move: Move) -> Run | Reply:
    """The run, if the command's token is that of its current claim and its state allows the move; else the refusal."""
    run = ctx.run(command.run_id)
    if run is None:
        return PlainReply(code="unknown_run")
    if run.token != command.token or _is_claim_lapsed(run):
        ctx.count("fenced_writes")
        return PlainReply(code="fenced")
    if not allows(run, move):
        return PlainReply(code="illegal_state", detail=run.state.value)
    return run


def _is_claim_lapsed(run: Run) -> bool:
    """The token is the last one given, but the claim was taken back and nobody has claimed the run since."""
    if run.state is RunState.QUEUED:
        return True
    if run.state is RunState.CLAIMED or run.state is RunState.RUNNING:
        return False
    return run.attempts[-1].outcome is AttemptOutcome.LOST if run.attempts else run.redelivered


def retry_at_ms(ctx: ApplyContext, command: Finish | Complete) -> int:
    """When a failed attempt is to be followed by the next, as its reporter proposes."""
    at_ms = command.now_ms if command.retry_at_ms is None else command.retry_at_ms
    if ctx.is_clock_skewed(command.now_ms):
        # By the delay: an instant of that clock may be years away, or past.
        at_ms = min(ctx.now_ms + max(at_ms - command.now_ms, 0), TIME_MS_MAX)
    return at_ms


def _attempt_of(run: Run, command: Finish, started_ms: int, finished_ms: int) -> Attempt:
    assert run.node is not None
    return Attempt(
        attempt=run.attempt,
        node=run.node,
        outcome=command.outcome,
        status=command.status,
        detail=None if command.detail is None else command.detail[:DETAIL_LENGTH_MAX],
        started_ms=started_ms,
        finished_ms=finished_ms,
    )
