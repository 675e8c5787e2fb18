"""Convert attempt outcomes into Finish and Detach commands."""

from collections.abc import Callable
from functools import partial

import msgspec

from executor.base.interface import Outcome, OutcomeKind
from executor.registry import answer_of
from node.base.isolation import contain
from node.policy.retry import backoff_s, retry_at_ms
from node.runner.assignment import ClaimedAttempt
from node.runner.buffered_log import BufferedLog
from statemachine.model.limits import DETAIL_LENGTH_MAX
from statemachine.model.records import AttemptOutcome
from statemachine.protocol.commands import (
    Detach,
    Finish,
    FinishFailed,
    FinishUnsent,
)
from statemachine.protocol.events import RunClaimed

INTERNAL_ERROR = Outcome(kind=OutcomeKind.FAILED, detail="internal error; see the node's log")
INTERNAL_ERROR_RETRY_MS = 10_000
_OUTCOMES = {
    OutcomeKind.SUCCEEDED: AttemptOutcome.SUCCEEDED,
    OutcomeKind.FAILED: AttemptOutcome.FAILED,
    OutcomeKind.TIMED_OUT: AttemptOutcome.TIMED_OUT,
    OutcomeKind.CANCELLED: AttemptOutcome.CANCELLED,
}


class Success(msgspec.Struct, gc=False):
    """A held result (see `Reporter.hold`). Building its report also stores its log, if that is still buffered."""

    claim: RunClaimed
    status: int | None
    started_ms: int
    finished_ms: int
    log: BufferedLog

    def build(self) -> Finish:
        """Return the report. It must not raise, nor contain text from a target, which could fail to encode."""
        try:
            log_bytes = self.log.close()
        except Exception as error:
            contain("attempt", f"run {self.claim.run_id}", error)
            log_bytes = None
        return Finish(
            now_ms=self.finished_ms,
            run_id=self.claim.run_id,
            token=self.claim.token,
            outcome=AttemptOutcome.SUCCEEDED,
            status=self.status,
            started_ms=self.started_ms,
            finished_ms=max(self.finished_ms, self.started_ms),
            log_bytes=log_bytes,
        )


def report_of(
    attempt: ClaimedAttempt,
    outcome: Outcome,
    *,
    started_ms: int,
    finished_ms: int,
    log_bytes: int | None,
    random: Callable[[], float],
) -> Finish | Detach:
    """Build the report for an attempt: Detach if the target completes it asynchronously, otherwise Finish.

    A Detach has the remaining timeout, and the backoff to apply if the target never reports. A Finish proposes a retry
    time; the state machine decides whether to retry.
    """
    job = attempt.definition.job
    if outcome.kind is OutcomeKind.ACCEPTED:
        timeout_ms = round(job.timeout_s * 1000)
        heartbeat_s = attempt.definition.target.get("heartbeat_s")
        return Detach(
            now_ms=finished_ms,
            run_id=attempt.claim.run_id,
            token=attempt.claim.token,
            started_ms=started_ms,
            left_ms=max(timeout_ms - max(finished_ms - started_ms, 0), 0),
            heartbeat_ms=timeout_ms if heartbeat_s is None else round(heartbeat_s * 1000),
            backoff_ms=round(backoff_s(job, attempt.claim.backoffs + 1, random) * 1000),
            log_bytes=log_bytes,
        )
    retries = outcome.kind in (OutcomeKind.FAILED, OutcomeKind.TIMED_OUT)
    return (_failure_report(attempt, outcome) if retries or outcome.is_unconfirmed else Finish)(
        now_ms=finished_ms,
        run_id=attempt.claim.run_id,
        token=attempt.claim.token,
        outcome=_OUTCOMES[outcome.kind],
        status=outcome.status,
        detail=None if outcome.detail is None else outcome.detail[:DETAIL_LENGTH_MAX],
        started_ms=started_ms,
        finished_ms=max(finished_ms, started_ms),
        retry_at_ms=retry_at_ms(
            job,
            attempt.claim.backoffs + 1,
            now_ms=finished_ms,
            retry_after_s=outcome.retry_after_s,
            random=random,
        )
        if retries
        else None,
        log_bytes=log_bytes,
    )


def _failure_report(attempt: ClaimedAttempt, outcome: Outcome) -> Callable[..., Finish]:
    """Return the constructor of the report for an attempt that failed, timed out or was cut off."""
    if outcome.is_unsent:
        return FinishUnsent
    answer = answer_of(attempt.definition.target, outcome)
    return partial(FinishFailed, answer=answer, is_unconfirmed=outcome.is_unconfirmed)


def internal_error_report(claim: RunClaimed, now_ms: int) -> Finish:
    """Build a failure report from the claim alone, because the job's definition may be what caused the error."""
    return Finish(
        now_ms=now_ms,
        run_id=claim.run_id,
        token=claim.token,
        outcome=AttemptOutcome.FAILED,
        detail=INTERNAL_ERROR.detail,
        started_ms=now_ms,
        finished_ms=now_ms,
        retry_at_ms=now_ms + INTERNAL_ERROR_RETRY_MS,
    )
