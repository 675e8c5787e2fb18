"""The node runs of `all_nodes` jobs: which nodes get one, and the counts that their parent and their team keep.

dispatch/fan_out.py creates them. See "All-nodes runs" in DESIGN.md.
"""

from collections.abc import Mapping
from struct import Struct
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.access.tokens import is_worker_token
from statemachine.dead.causes import error_of
from statemachine.model.limits import NODE_FAILURE_LENGTH_MAX, NODE_FAILURES_KEPT_MAX
from statemachine.model.records import FINAL_STATES, FanOut, Run, RunState
from statemachine.model.targets import REMOTE_TYPES
from statemachine.model.workers import WorkerPool
from statemachine.runs.max_runs import has_executed
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import fan_out_key, parent_id_of
from statemachine.store.sessions import WorkerState
from statemachine.store.tables import Tables

_USE = Struct(">QQQ")


class NodeRunUse(NamedTuple):
    """A row of `node_run_use`: a team's share of the limits on node runs."""

    unfinished: int = 0
    second: int = 0
    """A cluster time, in Unix seconds."""
    visited: int = 0
    """Nodes that the team's parents have visited in that second."""


def read_use(ctx: ApplyContext, team: str) -> NodeRunUse:
    value = ctx.transaction.get(team.encode(), db=ctx.tables.node_run_use)
    return NodeRunUse() if value is None else NodeRunUse(*_USE.unpack(value))


def write_use(ctx: ApplyContext, team: str, use: NodeRunUse) -> None:
    ctx.transaction.put(team.encode(), _USE.pack(*use), db=ctx.tables.node_run_use)


def has_unfinished_node_runs(transaction: Transaction, tables: Tables) -> bool:
    return any(NodeRunUse(*_USE.unpack(value)).unfinished for _, value in transaction.cursor(db=tables.node_run_use))


def node_matches(ctx: ApplyContext, node: str, team: str, run_on: Mapping[str, str], kind: str) -> bool:
    """Return whether the node, live or not, accepts the team's runs with these tags and this target type."""
    node_state = ctx.node(node)
    # Any node may take over a remote attempt, so it cannot be pinned to one.
    if node_state is None or not node_state.session.slots or kind in REMOTE_TYPES:
        return False
    if isinstance(node_state, WorkerState):
        return pool_matches(ctx, ctx.workers.pools[node_state.session.pool_id], team, run_on, kind)
    return node_state.session.kind_slots.get(kind) != 0 and run_on.items() <= node_state.session.tags.items()


def pool_matches(ctx: ApplyContext, pool: WorkerPool, team: str, run_on: Mapping[str, str], kind: str) -> bool:
    is_allowed = pool.team in (None, team) and pool.matches(dict(run_on)) and pool.kind_slots.get(kind) != 0
    return is_allowed and is_worker_token(ctx, pool.token_id)


def pending_key(parent: Run) -> bytes | None:
    """Return an unfinished parent's key in `fan_outs`, or None while it only waits for its node runs."""
    fan_out = parent.fan_out
    assert fan_out is not None
    if fan_out.step is None and fan_out.unfinished:
        return None
    adds_runs = fan_out.step in ("create", "redrive")
    return fan_out_key(parent.team, parent.run_id, adds_runs=adds_runs, inherited_ms=parent.inherited_ms)


def index_parent(ctx: ApplyContext, parent: Run, *, present: bool) -> None:
    """Write or delete the parent's row in `fan_outs`, if it should have one."""
    key = None if parent.state in FINAL_STATES else pending_key(parent)
    if key is not None and present:
        ctx.transaction.put(key, b"", db=ctx.tables.fan_outs)
    elif key is not None:
        ctx.transaction.delete(key, db=ctx.tables.fan_outs)


def update_parent(ctx: ApplyContext, parent: Run, fan_out: FanOut, stop: str | None = None) -> Run:
    """Store a parent's progress, which does not change its state."""
    updated = replace(parent, fan_out=fan_out, stop=stop or parent.stop)
    if pending_key(updated) != pending_key(parent):
        index_parent(ctx, parent, present=False)
        index_parent(ctx, updated, present=True)
    ctx.put_run(updated)
    return updated


def count_node_run(ctx: ApplyContext, before: Run | None, run: Run) -> None:
    """Update the counts of the team and the parent if a node run was created, has finished or was reopened."""
    old, new = None if before is None else _count_name(before), _count_name(run)
    if old == new:
        return
    use = read_use(ctx, run.team)
    unfinished = use.unfinished + (new == "unfinished") - (old == "unfinished")
    write_use(ctx, run.team, use._replace(unfinished=max(unfinished, 0)))
    parent = ctx.run(parent_id_of(run.run_id))
    if parent is None or parent.fan_out is None:  # Only a quarantine ends a parent before its node runs.
        return
    counts = {name: getattr(parent.fan_out, name) + change for name, change in ((old, -1), (new, 1)) if name}
    failures = {node: text for node, text in parent.fan_out.failures.items() if node != run.node}
    if run.state is RunState.DEAD and len(failures) < NODE_FAILURES_KEPT_MAX:
        failures[str(run.node)] = error_of(run)[:NODE_FAILURE_LENGTH_MAX]
    skip_reason = run.reason if run.state is RunState.SKIPPED else parent.fan_out.skip_reason
    executed = parent.fan_out.has_executed or has_executed(before, run)
    fan_out = replace(parent.fan_out, **counts, failures=failures, skip_reason=skip_reason, has_executed=executed)
    update_parent(ctx, parent, fan_out)


def _count_name(run: Run) -> str:
    """Return the field of `FanOut` that counts the run."""
    return run.state.value if run.state in FINAL_STATES else "unfinished"
