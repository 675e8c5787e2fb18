"""Apply attempt reports: Start, Finish, Withdraw and Abandon from the holder, and asynchronous completion.

Every report carries a fencing token. A report with a stale token, or for a revoked claim, is rejected as `fenced` and
counted.

A target may accept an attempt (HTTP 202) and later report its result to any node. After Detach, no session holds the
run, so its slot is free and the node may fail. The target holds a lease instead, which each Heartbeat extends up to the
attempt's timeout. When the lease expires, the bucket owner proposes Release and the attempt ends `timed_out`. Leases
use the cluster clock, so they expire late rather than early.
"""

from typing import Any

import msgspec
from msgspec.structs import replace

from statemachine.model.limits import (
    CLOCK_SKEW_MAX_MS,
    DETAIL_LENGTH_MAX,
    IN_TIME_POINTS,
    LONG_ATTEMPT_MS,
    NEARLY_POINTS,
    NEARLY_TIMED_OUT,
    TIME_MS_MAX,
    TIMED_OUT_POINTS,
)
from statemachine.model.records import (
    DISCONNECTED,
    NOT_RETRYABLE,
    SKIP_REASONS,
    Answer,
    Attempt,
    AttemptOutcome,
    Ending,
    Job,
    Lease,
    Run,
    RunState,
    SkipReason,
)
from statemachine.model.transitions import Transition
from statemachine.protocol.commands import (
    Abandon,
    Complete,
    Detach,
    Finish,
    FinishFailed,
    FinishUnsent,
    Heartbeat,
    LeaseReply,
    PlainReply,
    Reply,
    Start,
    Withdraw,
)
from statemachine.runs.attempts.losses import LossCause, lose_attempt, record_loss
from statemachine.runs.attempts.refusals import definition_of, is_declined, takes_outage_retry, wait_after_answer
from statemachine.runs.cancel import RUN_TIMEOUT, end_stopped, ended_before_stop, stop_detached
from statemachine.runs.deadlines import is_past_run_timeout, missed_start_deadline_at
from statemachine.runs.finished_queue import record_refused_start
from statemachine.runs.groups import return_start_time
from statemachine.runs.lifecycle import allows, change, move_claim, next_token, reason_code, requeue, skip, with_attempt
from statemachine.runs.locks import holds_lock, keep_lock, outage_grace_until_ms
from statemachine.runs.overlap.early_release import release_next_tick
from statemachine.runs.supersede import has_moved, is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.destinations import destination_key, destination_of
from statemachine.store.keys import KIND_MASK
from statemachine.store.schedule_cursor import notify_bucket_owner
from statemachine.store.tasks import is_task_run

OK = PlainReply()
_NOT_REPORTED = (AttemptOutcome.LOST, AttemptOutcome.UNREACHABLE)
_IN_PROGRESS = frozenset({RunState.CLAIMED, RunState.RUNNING})
COMPLETIONS = (AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED)


def start(ctx: ApplyContext, command: Start) -> Reply:
    """Record that an attempt has started, or is about to. Idempotent."""
    run = held_run(ctx, command, Transition.START)
    if isinstance(run, Reply):
        return run
    if command.intent:
        return _commit_start(ctx, run, command)
    if run.state is RunState.CLAIMED:
        started_ms = clamp_time(ctx, run, command.started_ms)
        change(ctx, run, Transition.START, started_ms=started_ms, attempt_lease=run.attempt_lease or command.lease)
    return OK


def _commit_start(ctx: ApplyContext, run: Run, command: Start) -> Reply:
    """Record that the holder is about to start. A rejection leaves the run as it is: the command may be a duplicate."""
    node_state = ctx.holder_of(run)
    if node_state is None or not node_state.session.live:
        return PlainReply(code="unknown_session")
    if run.stop is not None:
        return PlainReply(code="illegal_state", detail="stopping")
    if is_superseded(ctx, run):
        return PlainReply(code="stale_version")
    if run.started_ms is None:
        ctx.put_run(replace(run, started_ms=clamp_time(ctx, run, command.started_ms), attempt_lease=command.lease))
    return OK


def finish_failed(ctx: ApplyContext, command: FinishFailed) -> Reply:
    """Record an attempt that did not succeed."""
    if command.outcome is AttemptOutcome.SUCCEEDED:
        return PlainReply(code="malformed", detail="outcome must not be succeeded")
    return finish(ctx, command, command.answer, is_confirmed=not command.is_unconfirmed)


def finish(
    ctx: ApplyContext,
    command: Finish,
    answer: Answer | None = None,
    *,
    is_confirmed: bool = True,
    has_result: bool = True,
) -> Reply:
    """Record an attempt's result, then end the run or let it be tried again. See `end_attempt` for `has_result`."""
    if command.outcome in _NOT_REPORTED:
        return PlainReply(code="malformed", detail=f"a node cannot report the outcome {command.outcome}")
    run = held_run(ctx, command, Transition.SUCCEED)
    if isinstance(run, Reply):
        return run
    attempt = attempt_of(ctx, run, command)
    if run.lane[1] & KIND_MASK:  # skip noop targets, which take no time
        _learn_from(ctx, run, command, attempt)
    ending = Ending(attempt=attempt, retry_at_ms=retry_at_ms(ctx, command), answer=answer)
    if answer is not None:
        ending = replace(ending, no_retry_reason=_no_retry_reason(answer, command.status))
    fields: dict[str, Any] = {"started_ms": attempt.started_ms, "log_bytes": command.log_bytes}
    if not is_confirmed and holds_lock(ctx, run):
        keep_lock(ctx, run, ending, run.lease, **fields)
        return OK
    end_attempt(ctx, run, ending, has_result=has_result, **fields)
    if run.exclusive:
        release_next_tick(ctx, run.job_id)
    return OK


def _no_retry_reason(answer: Answer, status: int | None) -> str | None:
    if answer == "no_retry_code":
        return f"{status} is in no_retry_codes"
    return "the target sent Horae-Retry: never" if answer == "no_retry_header" else None


def _learn_from(ctx: ApplyContext, run: Run, command: Finish, attempt: Attempt) -> None:
    """Update what is known about the attempt's target, its destination and the nodes that reach it."""
    assert attempt.started_ms is not None and attempt.finished_ms is not None
    _score_target(ctx, run, command.outcome, attempt.finished_ms - attempt.started_ms)
    if ctx.destinations.has_any and _has_response(command):
        _note_answer(ctx, run, is_success=command.outcome is AttemptOutcome.SUCCEEDED)
    if (run.attempts or ctx.reachability.has_any) and _has_response(command):
        _note_reached(ctx, run, attempt.started_ms)


def clamp_time(ctx: ApplyContext, run: Run, reported_ms: int) -> int:
    """Clamp a reported time that is implausibly far before the claim or after the current time."""
    claimed_ms = ctx.now_ms if run.claimed_ms is None else run.claimed_ms
    if reported_ms < claimed_ms - CLOCK_SKEW_MAX_MS:
        return claimed_ms
    is_future = reported_ms > ctx.now_ms + CLOCK_SKEW_MAX_MS and ctx.is_clock_skewed(reported_ms)
    return ctx.now_ms if is_future else reported_ms


def _has_response(command: Finish) -> bool:
    has_status = command.status is not None or command.outcome is AttemptOutcome.SUCCEEDED
    return has_status and not isinstance(command, FinishUnsent)


def _note_answer(ctx: ApplyContext, run: Run, *, is_success: bool) -> None:
    if (job := current_job(ctx, run)) is not None:
        key = destination_key(run.team, destination_of(job, run))
        ctx.destinations.note_answer(key, run, ctx.now_ms, is_success=is_success)


def _note_reached(ctx: ApplyContext, run: Run, started_ms: int) -> None:
    if (job := current_job(ctx, run)) is not None:
        failures = run.unreachable_attempts
        if failures and (known := ctx.destinations.get(destination_key(run.team, destination_of(job, run)))):
            failures = [attempt for attempt in failures if (attempt.started_ms or 0) > known.recovered_ms]
        ctx.reachability.note_reached(job, str(run.node), failures, started_ms, ctx.now_ms)


def current_job(ctx: ApplyContext, run: Run) -> Job | None:
    """Return the run's job, unless it was deleted or changed and so may have another target."""
    job = ctx.job(run.job_id)
    return job if job is not None and job.version == run.job_version else None


def _score_target(ctx: ApplyContext, run: Run, outcome: AttemptOutcome, took_ms: int) -> None:
    """Update the target's slowness score from the attempt's duration."""
    has_timed_out = outcome is AttemptOutcome.TIMED_OUT
    if not (has_timed_out or took_ms >= LONG_ATTEMPT_MS or ctx.targets.has_any()):
        return
    job = current_job(ctx, run)
    name = None if job is None else job.target.destination()
    if job is None or name is None:
        return
    if has_timed_out or took_ms >= max(LONG_ATTEMPT_MS, NEARLY_TIMED_OUT * job.timeout_s * 1000):
        ctx.targets.add(job.team, name, TIMED_OUT_POINTS if has_timed_out else NEARLY_POINTS)
    elif outcome is AttemptOutcome.SUCCEEDED:
        ctx.targets.add(job.team, name, IN_TIME_POINTS)


def end_attempt(ctx: ApplyContext, run: Run, ending: Ending, *, has_result: bool = True, **fields: Any) -> None:
    """Append a finished attempt, then end the run, schedule a retry or let the run wait for its destination.

    An attempt that was refused has no result. It gets that far only if its run was stopped.
    """
    attempt = ending.attempt
    retry_at_ms = ending.retry_at_ms
    is_refused = False
    if ending.answer is not None and (job := definition_of(ctx, run)) is not None:
        has_result = not is_declined(run, ending)
        is_refused = not has_result or takes_outage_retry(job, run, ending)
        if is_refused and run.stop is None:
            wait_after_answer(ctx, job, run, ending)
            return
    fields["attempts"] = with_attempt(run, attempt)
    fields["finished_ms"] = attempt.finished_ms if run.lease is None or run.lease.ending is None else ctx.now_ms
    if not has_result:  # Like the attempts of a waiting run, it does not count against `max_runs`.
        record_refused_start(ctx, run, attempt.started_ms)
        run = replace(run, attempts=fields["attempts"])
    if run.stop is not None and not ended_before_stop(ctx, run, attempt):
        end_stopped(ctx, run, **fields)
    elif run.stop is not None and (is_refused or not has_result):
        end_stopped(ctx, run, **fields | {"finished_ms": ctx.now_ms})
    elif attempt.outcome is AttemptOutcome.SUCCEEDED:
        change(ctx, run, Transition.SUCCEED, stop=None, **fields)
    elif attempt.outcome is AttemptOutcome.CANCELLED:
        change(ctx, run, Transition.CANCEL, reason=attempt.outcome.value, **fields)
    elif ending.no_retry_reason is not None:
        change(ctx, run, Transition.EXHAUST, reason=f"{NOT_RETRYABLE}: {ending.no_retry_reason}", stop=None, **fields)
    elif run.attempt < run.attempts_max and is_past_run_timeout(run, retry_at_ms):
        change(ctx, run, Transition.EXHAUST, reason=RUN_TIMEOUT, stop=None, **fields)
    elif run.attempt >= run.attempts_max:
        change(ctx, run, Transition.EXHAUST, reason=attempt.outcome.value, stop=None, **fields)
    elif run.stop is not None:  # The run outlived its attempt: it would have been retried.
        end_stopped(ctx, run, **fields | {"finished_ms": ctx.now_ms})
    else:
        _schedule_retry(ctx, run, retry_at_ms, **fields)


def _schedule_retry(ctx: ApplyContext, run: Run, at_ms: int, **fields: Any) -> None:
    """Let a failed run wait for its retry, or skip it if its job was deleted or moved during the attempt."""
    retrying = change(ctx, run, Transition.RETRY, retry_at_ms=at_ms, backoffs=run.backoffs + 1, **fields)
    job = ctx.job(run.job_id)
    if job is None or has_moved(ctx, job, retrying):
        supersede(ctx, retrying)
        return
    ctx.count("attempts_retried")
    notify_bucket_owner(ctx, run.job_id, at_ms)


def withdraw(ctx: ApplyContext, command: Withdraw) -> Reply:
    """Return an unstarted claim: requeue, re-arm or skip its run."""
    if command.reason is not None and reason_code(command.reason) not in SKIP_REASONS:
        return PlainReply(code="malformed", detail="reason must start with a valid skip reason")
    run = held_run(ctx, command, Transition.WITHDRAW)
    if isinstance(run, Reply):
        return run
    run = replace(run, started_ms=None)  # the attempt never began, even if its start was committed
    run = return_start_time(ctx, run, command)
    if run.stop is not None:
        end_stopped(ctx, run, finished_ms=ctx.now_ms)
    elif command.reason is None or _may_still_run(ctx, run, command):
        if command.reason is None:
            ctx.returned_by[run.run_id] = run.node
        requeue(ctx, run, Transition.WITHDRAW)
    elif command.reason == SkipReason.SUPERSEDED:
        supersede(ctx, run)
    else:
        skip(ctx, run, command.reason)
    return OK


def abandon(ctx: ApplyContext, command: Abandon) -> Reply:
    """Record the holder's attempt as lost, then redeliver or end the run."""
    run = held_run(ctx, command, Transition.LOSE)
    if isinstance(run, Reply):
        return run
    if run.lease is not None:
        return PlainReply(code="leased")
    if run.is_remote and command.cause != "job_missing":
        move_claim(ctx, run, DISCONNECTED, token=next_token(ctx, run))  # It still runs; see cluster/leases.py.
    else:
        lose_attempt(ctx, run, LossCause(command.cause))
    return OK


def _may_still_run(ctx: ApplyContext, run: Run, command: Withdraw) -> bool:
    """Return whether the holder asked to skip a run for a start deadline that has not actually passed."""
    return command.reason == SkipReason.DEADLINE and not missed_start_deadline_at(ctx, run, command.now_ms)


def held_run(ctx: ApplyContext, command: Start | Finish | Withdraw | Abandon | Detach, move: Transition) -> Run | Reply:
    """Return the run if the token is current and its state allows the transition, or else an error reply."""
    run = ctx.run(command.run_id)
    if run is None:
        return PlainReply(code="unknown_run")
    if run.token != command.token or _is_claim_revoked(run):
        ctx.count("fenced_writes")
        return PlainReply(code="fenced")
    if not allows(run, move):
        return PlainReply(code="illegal_state", detail=run.state.value)
    return run


def _is_claim_revoked(run: Run) -> bool:
    """Return whether the run's latest claim was revoked. Its token stays unchanged until the next claim."""
    if run.state in _IN_PROGRESS:
        return run.fan_out is not None or (run.lease is not None and run.lease.ending is not None)
    if run.state is RunState.QUEUED:
        return True
    return run.attempts[-1].outcome is AttemptOutcome.LOST if run.attempts else run.redelivered


def retry_at_ms(ctx: ApplyContext, command: Finish | Complete) -> int:
    """Return the retry time that the reporter proposed, corrected for clock skew."""
    at_ms = command.now_ms if command.retry_at_ms is None else command.retry_at_ms
    if ctx.is_clock_skewed(command.now_ms):
        # Use only the delay: an absolute time from that clock may be years off.
        at_ms = min(ctx.now_ms + max(at_ms - command.now_ms, 0), TIME_MS_MAX)
    return at_ms


def attempt_of(ctx: ApplyContext, run: Run, command: Finish) -> Attempt:
    """Return the record of the attempt that `command` reports."""
    assert run.node is not None
    return Attempt(
        attempt=run.attempt,
        node=run.node,
        outcome=command.outcome,
        status=command.status,
        detail=None if command.detail is None else command.detail[:DETAIL_LENGTH_MAX],
        started_ms=clamp_time(ctx, run, command.started_ms),
        finished_ms=clamp_time(ctx, run, command.finished_ms),
        log_bytes=command.log_bytes or 0,
    )


def detach(ctx: ApplyContext, command: Detach) -> Reply:
    """Replace the holder's claim with a lease for the target. Idempotent."""
    run = held_run(ctx, command, Transition.DETACH)
    if isinstance(run, Reply):
        return run
    if run.lease is not None:
        return OK
    started_ms, ends_ms = clamp_time(ctx, run, command.started_ms), min(ctx.now_ms + command.left_ms, TIME_MS_MAX)
    lease = Lease(
        until_ms=min(ctx.now_ms + command.heartbeat_ms, ends_ms),
        ends_ms=ends_ms,
        heartbeat_ms=command.heartbeat_ms,
        backoff_ms=command.backoff_ms,
        times_out=ctx.now_ms + command.heartbeat_ms >= ends_ms,
    )
    fields: dict[str, Any] = {"started_ms": started_ms, "log_bytes": command.log_bytes}
    if run.stop is not None:
        stop_detached(ctx, replace(run, **fields), lease)
    else:
        _note_answer(ctx, run, is_success=True)
        _note_reached(ctx, run, started_ms)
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
    holder = lease.holder or command.holder
    if lease.ending is not None or command.holder not in (None, holder):
        ctx.count("fenced_writes")
        return PlainReply(code="fenced", detail="stopping" if lease.ending else "running under another holder")
    until_ms = max(lease.until_ms, min(ctx.now_ms + lease.heartbeat_ms, lease.ends_ms))
    # A task's heartbeat counts from when it was sent: one that took 10 s to commit may be the last of a lost worker.
    alive_ms = min(command.now_ms, ctx.now_ms) if is_task_run(run) else ctx.now_ms
    times_out = lease.times_out or alive_ms + lease.heartbeat_ms >= lease.ends_ms
    progress = lease.progress if command.progress is None else command.progress[:DETAIL_LENGTH_MAX]
    extended = msgspec.structs.replace(lease, until_ms=until_ms, times_out=times_out, progress=progress, holder=holder)
    change(ctx, run, Transition.EXTEND, lease=extended)
    return LeaseReply(until_ms=until_ms)


def complete(ctx: ApplyContext, command: Complete) -> Reply:
    """End an attempt with the result that its target reported."""
    if command.outcome not in COMPLETIONS:
        return PlainReply(code="malformed", detail="outcome must be succeeded or failed")
    return record_completion(ctx, command)


def record_completion(ctx: ApplyContext, command: Complete, answer: Answer | None = None) -> Reply:
    """Like `complete`, also for the outcomes that only a task's worker reports: `timed_out` and `lost`."""
    before = ctx.run(command.run_id)
    if before is not None and is_repeated_completion(before, command):
        return OK
    run = _attempted_run(ctx, command)
    if isinstance(run, Reply):
        return run
    detail = None if command.detail is None else command.detail[:DETAIL_LENGTH_MAX]
    attempt = _detached_attempt(ctx, run, command.outcome, detail, token=command.token, log_node=command.log_node)
    attempt = msgspec.structs.replace(attempt, log_bytes=command.log_bytes)
    log_bytes = run.log_bytes if command.log_bytes is None else command.log_bytes
    no_retry_reason = None if command.retry else "the target reported retry: false"
    if (ending := run.ending) is not None and command.outcome is not AttemptOutcome.SUCCEEDED and command.retry:
        # A target that was told to stop reports a failure, which must not hide the cause or use a retry after a loss.
        log = {"log_node": command.log_node, "log_bytes": command.log_bytes} if command.log_node else {}
        _record_ending(ctx, run, replace(ending, attempt=replace(ending.attempt, token=command.token, **log)))
    elif command.outcome is AttemptOutcome.LOST:
        _record_ending(ctx, run, Ending(attempt=attempt))
    else:
        reported = Ending(attempt=attempt, retry_at_ms=retry_at_ms(ctx, command), no_retry_reason=no_retry_reason)
        if run.pull is not None and ctx.destinations.has_any and answer is None:
            _note_answer(ctx, run, is_success=command.outcome is AttemptOutcome.SUCCEEDED)
        end_attempt(ctx, run, replace(reported, answer=answer), log_bytes=log_bytes)
    return OK


def expire_lease(ctx: ApplyContext, run: Run) -> Reply:
    """End a detached attempt if its lease has expired."""
    lease, clock_ms = run.lease, ctx.clock_ms
    assert lease is not None and clock_ms is not None, "a lease implies a session, so the clock is known"
    if clock_ms < lease.until_ms:
        return PlainReply(code="leased")
    if clock_ms < (until_ms := outage_grace_until_ms(ctx, run, lease)):
        change(ctx, run, Transition.EXTEND, lease=_after_outage(run, lease, until_ms))
    elif lease.ending is not None:
        _record_ending(ctx, run, lease.ending)
    elif lease.times_out and holds_lock(ctx, run):  # The timeout has cut the lease short.
        keep_lock(ctx, run, _timeout(ctx, run, lease))
    else:
        _record_ending(ctx, run, _timeout(ctx, run, lease))
    return OK


def _after_outage(run: Run, lease: Lease, until_ms: int) -> Lease:
    """Return a lease that lasts until `until_ms`. A task's silent worker stays a loss, even beyond the timeout."""
    if is_task_run(run) and not lease.times_out:
        return replace(lease, until_ms=until_ms, ends_ms=max(lease.ends_ms, until_ms))
    return replace(lease, until_ms=until_ms, times_out=until_ms >= lease.ends_ms)


def _timeout(ctx: ApplyContext, run: Run, lease: Lease) -> Ending:
    detail = "not completed within timeout_s" if lease.times_out else "no heartbeat in time"
    if run.pull is not None and is_task_run(run):
        if not lease.times_out:
            detail = f"{LossCause.WORKER_LOST}: worker {run.pull.worker} sent no heartbeat within lease_s"
            return Ending(attempt=_detached_attempt(ctx, run, AttemptOutcome.LOST, detail))
    elif (sender := ctx.nodes.get(str(run.node))) is not None and not sender.session.live:
        detail += f"; node {run.node} is down, so check that the target tries every URL in Horae-Callback-Urls"
    attempt = _detached_attempt(ctx, run, AttemptOutcome.TIMED_OUT, detail)
    return Ending(attempt=attempt, retry_at_ms=min(ctx.now_ms + lease.backoff_ms, TIME_MS_MAX))


def _record_ending(ctx: ApplyContext, run: Run, ending: Ending) -> None:
    attempt = ending.attempt
    if attempt.outcome is not AttemptOutcome.LOST:
        end_attempt(ctx, run, replace(ending, retry_at_ms=max(ending.retry_at_ms, ctx.now_ms)))
    elif (attempt.started_ms is not None or run.has_started) and is_past_run_timeout(run, ctx.now_ms):
        record_loss(ctx, replace(run, stop=run.stop or RUN_TIMEOUT), attempt)
    else:
        record_loss(ctx, run, attempt)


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
    """Return whether the report is recorded. A failure may have confirmed another outcome, such as a timeout."""
    report = command.token, command.outcome is AttemptOutcome.SUCCEEDED
    return any((attempt.token, attempt.outcome is AttemptOutcome.SUCCEEDED) == report for attempt in run.attempts)


def _detached_attempt(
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
