"""End the node runs whose node cannot take them, because no other node may."""

from __future__ import annotations

from itertools import islice

from statemachine.misfires import may_misfire
from statemachine.model.limits import CATCH_UP_PARKED_MAX
from statemachine.model.records import Job, Run, RunState, Session
from statemachine.model.transitions import Transition
from statemachine.model.workers import WorkerSession
from statemachine.runs.lifecycle import change
from statemachine.runs.node_runs import node_matches
from statemachine.runs.overlap import parked_ids
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import kind_of_lane, overlap_scope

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


def end_if_unavailable(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """End a new or waiting node run if its node has been unavailable for over `misfire_grace_s`. Return whether it did.

    The run is dead, unless its node is a worker that was shut down, as when a pool is scaled in: then it is cancelled.
    A tick keeps waiting if the job's misfire policy may still run it.
    """
    node, kind = str(run.node), kind_of_lane(run.lane) if run.lane else job.target_type
    session = ctx.session(node)
    if session.live:
        since_ms = run.release_ms if run.token or run.retries or run.turn else run.created_ms
    else:
        since_ms = session.renewed_ms if isinstance(session, WorkerSession) else session.off_at_ms or session.wall_ms
    problem = unavailability(session, kind)
    if problem is None or ctx.now_ms - since_ms <= ctx.grace_ms(job, since_ms):
        return False
    if isinstance(session, WorkerSession) and session.draining:
        _end(ctx, run, Transition.CANCEL, f"{NODE_LEFT}: worker {node} was shut down")
    elif _runs_when_missed(ctx, job, run):
        return False
    else:
        _end(ctx, run, Transition.EXHAUST, f"{NODE_UNAVAILABLE}: node {node} {problem}")
    return True


def _runs_when_missed(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the misfire policy keeps the node run. Few may wait, as they count against the team's limit."""
    if job.misfire_policy == "skip" or not may_misfire(run):
        return False
    parked = islice(parked_ids(ctx, overlap_scope(run)), CATCH_UP_PARKED_MAX - 1, None)
    return run.state is RunState.QUEUED or not any(parked)


def _end(ctx: ApplyContext, run: Run, move: Transition, reason: str) -> None:
    attempt = run.attempts[-1].attempt if run.attempts else run.attempt  # as in `end_stopped`
    change(ctx, run, move, reason=reason, attempt=attempt, finished_ms=ctx.now_ms)
