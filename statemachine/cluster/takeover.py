"""Give a remote attempt, such as a Kubernetes Job, to another session when its node can no longer follow it.

The attempt keeps running, so it is not lost: the run stays held, with its state, attempt number and stop request, and
only its node and fencing token change. Until a session has room, the claim is filed under DISCONNECTED.
"""

from __future__ import annotations

from typing import NamedTuple

from statemachine.dispatch.capacity import CapacityWithWorkers, takes_claims
from statemachine.dispatch.dispatcher import claim_event
from statemachine.dispatch.worker_ring import available_pools
from statemachine.model.records import DISCONNECTED, Run
from statemachine.model.targets import KubernetesTarget
from statemachine.runs.lifecycle import move_claim, next_token
from statemachine.store.apply_context import ApplyContext
from statemachine.store.usage import TeamUse


class _Claimant(NamedTuple):
    name: str
    weight: int
    use: TeamUse


def take_over(ctx: ApplyContext, run: Run) -> None:
    """Move a remote attempt's claim to a session that can follow it, which may belong to the same node."""
    record = ctx.team_record(run.team)
    team = _Claimant(run.team, 1 if record is None else record.weight, ctx.usage[run.team])
    capacity = _capacity_for(ctx, run)
    # The cluster that this one was restored from may still be following the attempt.
    node_state = None if ctx.scheduling.is_restored else capacity.choose(run, team, run.node, ahead=False)
    if node_state is not None:
        session = node_state.session
        moved = move_claim(ctx, run, session.incarnation, node=session.node, token=next_token(ctx, run), ahead=False)
        capacity.note_claim(team, node_state)
        ctx.emit(session.node, claim_event(moved))
    elif run.session != DISCONNECTED:
        move_claim(ctx, run, DISCONNECTED)


def _capacity_for(ctx: ApplyContext, run: Run) -> CapacityWithWorkers:
    nodes = {node: node_state for node, node_state in ctx.nodes.items() if takes_claims(ctx, node_state)}
    pools = available_pools(ctx)
    if run.run_on:
        allowed = set(ctx.topology.place(run.run_on).nodes)
    else:
        allowed = nodes.keys() | {pool_id for pool_id, pool in pools.items() if not pool.required_tags}
    return CapacityWithWorkers(
        ctx,
        [node_state for node, node_state in nodes.items() if node in allowed],
        {pool_id: pool for pool_id, pool in pools.items() if pool_id in allowed},
        KubernetesTarget.code,
    )
