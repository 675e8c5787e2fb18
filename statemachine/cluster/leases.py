"""Attempt leases: keep started attempts with their node when its session ends.

Such a claim moves to the node's next session under the same fencing token. While the node has no session, it is filed
under the incarnation DISCONNECTED, and the leader revokes it once its lease has run out. Any session renewal of a node
therefore renews all its attempt leases. See "Attempt leases" in DESIGN.md.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from statemachine.dispatch.capacity import CapacityWithWorkers, takes_claims
from statemachine.dispatch.dispatcher import claim_event
from statemachine.dispatch.worker_ring import available_pools
from statemachine.model.records import DISCONNECTED, Run
from statemachine.model.targets import KubernetesTarget
from statemachine.protocol.commands import REAP_SLICE_MAX, ExpireLeases, PlainReply, Reply
from statemachine.runs.abort import abort_run
from statemachine.runs.attempts.losses import lose_in_quarantine, may_have_started, revoke_claim
from statemachine.runs.lifecycle import is_held, move_claim, next_token
from statemachine.runs.locks import holds_lock
from statemachine.store.apply_context import ApplyContext
from statemachine.store.errors import best_effort
from statemachine.store.keys import session_prefix
from statemachine.store.usage import TeamUse


def keep_with_node(ctx: ApplyContext, run: Run) -> None:
    """Move a leased claim to its node's live session, or file it as disconnected if there is none."""
    assert run.node is not None
    if run.is_remote:
        take_over(ctx, run)
        return
    session = ctx.session(run.node)
    moved = move_claim(ctx, run, session.incarnation if session.live else DISCONNECTED)
    if session.live:
        ctx.emit(run.node, claim_event(moved))


def adopt(ctx: ApplyContext, node: str, incarnation: int) -> None:
    """Move the leased claims in one batch of an earlier incarnation's claims to the node's live session."""
    prefix = session_prefix(node, incarnation)
    for run in claimed_runs(ctx, prefix, claimed_run_ids(ctx, prefix)):
        if run.attempt_lease is not None:
            keep_with_node(ctx, run)


def expire_leases(ctx: ApplyContext, command: ExpireLeases) -> Reply:
    """Revoke claims of a disconnected node, unless it has had a newer session or renewal than the proposer saw."""
    node_state = ctx.node(command.node)
    if node_state is None:
        return PlainReply(code="unknown_session")
    session = node_state.session
    if session.live or (session.incarnation, session.renewal) != (command.incarnation, command.renewal):
        return PlainReply(code="renewed")
    prefix = session_prefix(command.node, DISCONNECTED)
    run_ids = [
        run_id
        for run_id in dict.fromkeys(command.run_ids)
        if ctx.transaction.get(prefix + run_id.encode(), db=ctx.tables.claims) is not None
    ]
    for run in claimed_runs(ctx, prefix, run_ids):
        if run.is_remote:
            take_over(ctx, run)
        else:
            revoke_claim(ctx, run)
    return PlainReply()


def claimed_run_ids(ctx: ApplyContext, prefix: bytes) -> list[str]:
    """Return the run ids of up to one batch of claims, plus one to show that more remain."""
    rows = ctx.transaction.rows(prefix, db=ctx.tables.claims)
    return [key[len(prefix) :].decode() for key, _ in islice(rows, REAP_SLICE_MAX + 1)]


def claimed_runs(ctx: ApplyContext, prefix: bytes, run_ids: Sequence[str]) -> Iterator[Run]:
    """Yield the runs of one batch of claims. Runs of quarantined jobs leave their node instead."""
    for run_id in ctx.each(run_ids[:REAP_SLICE_MAX]):
        if not ctx.is_quarantined(run_id):
            yield ctx.listed_run(run_id)
        elif _must_keep_lock(ctx, run_id):
            lose_in_quarantine(ctx, ctx.listed_run(run_id))  # If this fails too, recovery aborts the run.
        else:
            ctx.transaction.delete(prefix + run_id.encode(), db=ctx.tables.claims)
            abort_run(ctx, run_id)


def _must_keep_lock(ctx: ApplyContext, run_id: str) -> bool:
    """Return whether a quarantined job's run holds a lock. No lease ends a remote attempt, which would run twice."""
    with best_effort():
        run = ctx.listed_run(run_id)
        return is_held(run) and not run.is_remote and holds_lock(ctx, run) and may_have_started(ctx, run)
    return False


class _Claimant(NamedTuple):
    name: str
    weight: int
    use: TeamUse


def take_over(ctx: ApplyContext, run: Run) -> None:
    """Move a remote attempt's claim to a session that can follow it, which may belong to the same node.

    The attempt, such as a Kubernetes Job, keeps running, so it is not lost: only the run's node and fencing token
    change. Until a session has room, the claim is filed under DISCONNECTED.
    """
    record = ctx.team_record(run.team)
    team = _Claimant(run.team, 1 if record is None else record.weight, ctx.usage[run.team])
    capacity = _capacity_for(ctx, run)
    # The cluster that this one was restored from may still be following the attempt.
    node_state = None if ctx.scheduling.is_restored else capacity.choose(team, run.node, run.previous_node, ahead=False)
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
