"""End the node runs whose node is not coming back, because no other node may take them."""

from statemachine.model.records import Job, Run, Session
from statemachine.model.transitions import Transition
from statemachine.model.workers import WorkerSession
from statemachine.runs.lifecycle import change
from statemachine.runs.node_runs import node_matches
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import kind_of_lane

NODE_UNAVAILABLE = "node_unavailable"
NODE_LEFT = "node_left"


def unavailability(session: Session, kind: str) -> str | None:
    """Return why a node takes no runs of a target type now, such as "is down", or None if it does."""
    if not session.live:
        return "is down"
    if session.draining:
        return "is draining"
    if session.off_at_ms is not None:
        return "has a skewed clock"
    return f"cannot run targets of type {kind} at the moment" if kind in session.down else None


def end_if_unmatched(ctx: ApplyContext, run: Run) -> bool:
    """End a waiting node run if its node is gone, or has come back with other tags or rights. Return whether it did."""
    if node_matches(ctx, str(run.node), run.team, run.run_on, kind_of_lane(run.lane)):
        return False
    _end(ctx, run, Transition.EXHAUST, f"{NODE_UNAVAILABLE}: node {run.node} is gone or no longer matches the job")
    return True


def end_if_left(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Cancel a node run if its worker was shut down over `misfire_grace_s` ago. Return whether it did.

    That happens whenever a pool is scaled in. A node that is merely down is waited for, like any other obstacle.
    """
    session = ctx.session(str(run.node))
    if not isinstance(session, WorkerSession) or not session.draining:
        return False
    since_ms = max(run.ready_ms, run.created_ms) if session.live else session.renewed_ms
    if ctx.now_ms - since_ms <= ctx.grace_ms(job, since_ms):
        return False
    _end(ctx, run, Transition.CANCEL, f"{NODE_LEFT}: worker {run.node} was shut down")
    return True


def _end(ctx: ApplyContext, run: Run, move: Transition, reason: str) -> None:
    attempt = run.attempts[-1].attempt if run.attempts else run.attempt  # as in `end_stopped`
    change(ctx, run, move, reason=reason, attempt=attempt, finished_ms=ctx.now_ms)
