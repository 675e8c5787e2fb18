"""Move a run away from a node that cannot reach its target, and keep later runs away from that node.

An attempt that sent nothing is safe to repeat under any delivery mode, so another node gets the run at once and no
retry is used. See "Unreachable targets" in DESIGN.md.
"""

from collections.abc import Callable, Collection, Set

from msgspec.structs import replace

from statemachine.model.limits import REROUTE_WAIT_MS, REROUTES_MAX
from statemachine.model.records import Attempt, AttemptOutcome, Run, RunKind
from statemachine.model.transitions import Transition
from statemachine.runs.attempts.reports import current_job
from statemachine.runs.lifecycle import requeue, with_attempt
from statemachine.runs.node_runs import pool_matches
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import kind_of_lane
from statemachine.store.sessions import NodeState


def reroute(ctx: ApplyContext, run: Run, attempt: Attempt) -> None:
    """Record an attempt that sent nothing, and queue the run for another node."""
    tried = replace(run, attempts=with_attempt(run, replace(attempt, outcome=AttemptOutcome.UNREACHABLE)))
    ctx.count("attempts_retried")
    requeue(ctx, tried, Transition.LOSE, redelivered=True, attempt=run.attempt + 1, attempts_max=run.attempts_max + 1)


def may_reroute(ctx: ApplyContext, run: Run, failed: Collection[str]) -> bool:
    """Return whether a node is left to try the run. The nodes `failed` could not connect for other runs."""
    if run.kind is RunKind.NODE:
        return False
    tried = [attempt.node for attempt in run.unreachable_attempts]
    return max(len(tried), len(failed)) < REROUTES_MAX and _has_other_node(ctx, run, {str(run.node), *tried, *failed})


def _has_other_node(ctx: ApplyContext, run: Run, nodes: Set[str]) -> bool:
    """Return whether a member or worker other than `nodes` could take the run, at the latest once it has room."""
    kind = kind_of_lane(run.lane)
    for node, node_state in ctx.nodes.items():
        session = node_state.session
        is_up = session.live and not session.draining and session.slots and kind not in session.down
        if (
            is_up
            and node not in nodes
            and session.kind_slots.get(kind) != 0
            and run.run_on.items() <= session.tags.items()
        ):
            return True
    ctx.workers.reindex_all()
    excluded = [worker.session for worker in filter(None, map(ctx.workers.get, sorted(nodes)))]
    return any(
        pool.totals.live > sum(session.live and session.pool_id == pool_id for session in excluded)
        and pool_matches(ctx, pool, run.team, run.run_on, kind)
        for pool_id, pool in ctx.workers.pools.items()
    )


def choose_reachable(ctx: ApplyContext, run: Run, choose: Callable[[Set[str]], NodeState | None]) -> NodeState | None:
    """Return the node for a run, or None if it must wait. `choose` takes the ids of the nodes and pools to leave out.

    A node that fails at once always has room, so the run waits a while for a better one that is busy.
    """
    failures, job = run.unreachable_attempts, current_job(ctx, run)
    tried = {attempt.node for attempt in failures}
    entries = {} if job is None or run.kind is RunKind.NODE else ctx.reachability.of(job, ctx.now_ms)
    avoided = tried | {node for node, entry in entries.items() if failures or ctx.now_ms < entry.probe_ms}
    ready_ms = max([run.release_ms, *(attempt.finished_ms or 0 for attempt in run.attempts)])
    may_wait = ctx.now_ms < ready_ms + REROUTE_WAIT_MS
    # The workers of a pool probably share a network, so members and workers alternate, and other pools go first.
    workers = [ctx.workers.get(attempt.node) for attempt in failures]
    pools = {worker.session.pool_id for worker in workers if worker is not None}
    if pools and (may_wait or run.run_id not in ctx.returned_by):
        member = None if workers[0] is None else choose(avoided.union(ctx.workers.pools))
        if (node := member or choose(avoided | pools)) is not None:
            return node
    for nodes in filter(None, (avoided, tried)):
        node = choose(nodes)
        if node is not None or (may_wait and _has_other_node(ctx, run, nodes)):
            return node
    return choose(set())


def note_claim(ctx: ApplyContext, run: Run, node: str) -> None:
    """Count the claim as a probe if its node could not reach the run's target."""
    job = current_job(ctx, run)
    assert job is not None, "a run is brought up to date before its claim"
    ctx.reachability.note_claim(job, node, ctx.now_ms)
