"""Revoke the claims of lost nodes. A loss never consumes a retry; see "Delivery" in DESIGN.md.

Three rules keep a run from reaching LOSSES_MAX only because it shares nodes with one that crashes them. Planned
shutdowns do not count. After a loss that is not a guess, or a second one, only committed starts count. A node executes
the runs that are close to the limit one at a time.
"""

from enum import StrEnum
from typing import Any

from msgspec.structs import replace

from statemachine.access.tokens import is_worker_token
from statemachine.model.limits import EARLY_START_MAX_MS, LOSSES_MAX
from statemachine.model.records import DISCONNECTED, Attempt, AttemptOutcome, Ending, Run, RunState
from statemachine.model.targets import CALL_TYPES
from statemachine.model.transitions import Transition
from statemachine.protocol.events import StopRequested
from statemachine.runs.cancel import RUN_TIMEOUT, end_stopped
from statemachine.runs.lifecycle import change, reason_code, requeue, with_attempt
from statemachine.runs.locks import holds_lock, keep_lock
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import kind_of_lane


class LossCause(StrEnum):
    """Cause of a lost attempt, stored as the first word of its `detail`."""

    SESSION_EXPIRED = "session_expired"
    SESSION_REPLACED = "session_replaced"
    NODE_SHUTDOWN = "node_shutdown"
    NODE_DRAINED = "node_drained"
    LEASE_EXPIRED = "lease_expired"
    CLAIM_OVERDUE = "claim_overdue"
    JOB_MISSING = "job_missing"
    STALE_CONNECTION = "stale_connection"
    WORKER_SHUTDOWN = "worker_shutdown"
    WORKER_LOST = "worker_lost"
    WORKER_BUSY = "worker_busy"


_EXPLANATIONS = {
    LossCause.SESSION_EXPIRED: "stopped renewing its session (crash, stall or network partition)",
    LossCause.SESSION_REPLACED: "restarted, or reconnected after its lease lapsed",
    LossCause.NODE_SHUTDOWN: "was shut down before the attempt finished",
    LossCause.NODE_DRAINED: "reached its drain deadline before the attempt finished",
    LossCause.LEASE_EXPIRED: "was down or out of contact for longer than lease_s, or lost track of the attempt",
    LossCause.CLAIM_OVERDUE: "never reported a result, so its claim was revoked",
    LossCause.JOB_MISSING: "took over the attempt, but its Kubernetes Job was never created or has been deleted",
    LossCause.STALE_CONNECTION: "reused a connection that the target closed without a response",
}
_PLANNED = (LossCause.NODE_SHUTDOWN, LossCause.NODE_DRAINED, LossCause.WORKER_SHUTDOWN, LossCause.WORKER_BUSY)
"""Causes that do not count towards LOSSES_MAX."""
_SESSION_ENDED = (LossCause.SESSION_EXPIRED, LossCause.SESSION_REPLACED)


def revoke_claim(ctx: ApplyContext, run: Run, *, is_unused: bool = False) -> None:
    """Revoke a claim, then queue its run for redelivery or end it. `is_unused` is its holder's denial of a start."""
    if may_have_started(ctx, run) and not (is_unused and run.started_ms is None):
        lose_attempt(ctx, run, _cause(ctx, run))
    elif _must_stop(run):
        end_stopped(ctx, run, finished_ms=ctx.now_ms)
    else:
        requeue(ctx, run, Transition.LOSE, stop=None, redelivered=True)


def may_have_started(ctx: ApplyContext, run: Run) -> bool:
    """Return whether the holder of a run may have begun its attempt."""
    if run.started_ms is not None or run.commit_start:
        return run.started_ms is not None
    # The holder's clock may be ahead, or the cluster's may have been set back. Only a lock makes a wrong guess unsafe.
    holder_ms = max(ctx.now_ms, run.claimed_ms or 0) + EARLY_START_MAX_MS
    return run.release_ms <= ctx.now_ms or (run.release_ms <= holder_ms and _is_locked_call(ctx, run))


def _is_locked_call(ctx: ApplyContext, run: Run) -> bool:
    return holds_lock(ctx, run) and kind_of_lane(run.lane) in CALL_TYPES


def _must_stop(run: Run) -> bool:
    """Return whether a lost run must end with its stop reason instead of being redelivered.

    A run that timed out without starting is redelivered: its timeout may have passed while its node was already dead.
    """
    if run.stop == RUN_TIMEOUT:
        return run.state is RunState.RUNNING or run.has_started
    return run.stop is not None


def lose_attempt(ctx: ApplyContext, run: Run, cause: LossCause) -> None:
    """End a held run's attempt as lost. The target of a call may outlast its caller, so a lock is kept.

    That also applies after an attempt lease, because a node that is cut off hangs up only at the end of it.
    """
    attempt, stop = _lost_attempt(ctx, run, cause), run.stop if _must_stop(run) else None
    if _is_locked_call(ctx, run):
        keep_lock(ctx, run, Ending(attempt=attempt), stop=stop)
    else:
        record_loss(ctx, run, attempt)


def lose_in_quarantine(ctx: ApplyContext, run: Run) -> None:
    """Take a run from its node, but keep its lock for a lease, by the end of which the attempt has been killed."""
    ctx.emit(str(run.node), StopRequested(run_id=run.run_id, token=run.token))
    keep_lock(ctx, run, Ending(attempt=_lost_attempt(ctx, run, _cause(ctx, run))))


def record_loss(ctx: ApplyContext, run: Run, attempt: Attempt) -> None:
    """Append a lost attempt, then queue the run for redelivery or end it."""
    losses = run.losses + (reason_code(attempt.detail or "") not in _PLANNED)
    attempts = with_attempt(run, attempt)
    final: dict[str, Any] = {"attempts": attempts, "losses": losses, "finished_ms": ctx.now_ms}
    if _must_stop(run):
        end_stopped(ctx, run, **final)
    elif run.delivery == "at_most_once" or losses >= LOSSES_MAX:
        change(ctx, run, Transition.EXHAUST, reason=AttemptOutcome.LOST.value, stop=None, **final)
    else:
        ctx.count("attempts_retried")
        numbers = {"attempt": run.attempt + 1, "attempts_max": run.attempts_max + 1}
        lost = replace(run, attempts=attempts, losses=losses)
        commit_start = ctx.version < 8 or run.commit_start or not _is_first_guess(run, attempt)
        requeue(ctx, lost, Transition.LOSE, stop=None, redelivered=True, commit_start=commit_start, **numbers)


def _is_first_guess(run: Run, attempt: Attempt) -> bool:
    """Return whether a run is lost for the first time, and only because its node held it when its session ended.

    A node that dies in a burst holds tens of thousands of those. With a commit before each start, their destinations
    would get only one window of calls in each round trip of the log.
    """
    has_session_ended = reason_code(attempt.detail or "") in _SESSION_ENDED
    is_guess = has_session_ended and attempt.started_ms is None
    return is_guess and not run.losses


def _cause(ctx: ApplyContext, run: Run) -> LossCause:
    if run.session == DISCONNECTED:
        return LossCause.NODE_SHUTDOWN if ctx.session(run.node or "").draining else LossCause.LEASE_EXPIRED
    node_state = ctx.holder_of(run)
    if node_state is None:
        return LossCause.SESSION_REPLACED
    if node_state.session.live:
        return LossCause.CLAIM_OVERDUE
    return LossCause.NODE_SHUTDOWN if node_state.session.draining else LossCause.SESSION_EXPIRED


def _lost_attempt(ctx: ApplyContext, run: Run, cause: LossCause) -> Attempt:
    assert run.node is not None
    # A committed start does not prove that the attempt began, so a redelivered run keeps its start deadline.
    is_started = run.state is RunState.RUNNING or run.delivery == "at_most_once"
    return Attempt(
        attempt=run.attempt,
        node=run.node,
        outcome=AttemptOutcome.LOST,
        detail=f"{cause}: node {run.node} {_explanation(ctx, run.node, cause)}",
        started_ms=run.started_ms if is_started else None,
        finished_ms=ctx.now_ms,
    )


def _explanation(ctx: ApplyContext, node: str, cause: LossCause) -> str:
    worker = ctx.workers.get(node)
    if worker is not None and not is_worker_token(ctx, worker.session.token_id):
        return "was disconnected because its token was revoked or has expired"
    return _EXPLANATIONS[cause]
