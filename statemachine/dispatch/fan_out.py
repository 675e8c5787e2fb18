"""Create, cancel and redrive the node runs of `all_nodes` jobs, and end their parents, in bounded steps.

A parent that has work to do is listed in `fan_outs`. Each apply visits at most FAN_OUT_MAX nodes, teams take turns, and
the parent stores its position. See "All-nodes runs" in DESIGN.md.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import islice, takewhile

from msgspec.structs import replace

from statemachine.dispatch.dispatcher import skip_if_obsolete
from statemachine.dispatch.unavailable import end_if_left
from statemachine.model.limits import (
    FAN_OUT_MAX,
    FAN_OUT_TEAMS_MAX,
    TEAM_FAN_OUT_PER_S_MAX,
    TEAM_NODE_RUNS_MAX,
)
from statemachine.model.records import FINAL_STATES, FanOut, Job, Run, RunKind, RunState
from statemachine.model.transitions import Transition
from statemachine.runs.abort import abort_run
from statemachine.runs.cancel import stop
from statemachine.runs.lifecycle import attempt_policy, change, create, reason_code, skip
from statemachine.runs.node_runs import (
    node_matches,
    pending_key,
    pool_matches,
    read_use,
    update_parent,
    write_use,
)
from statemachine.runs.overlap.admission import apply_overlap_policy
from statemachine.runs.overlap.promotion import promote_freed
from statemachine.runs.redrive import restart
from statemachine.runs.ticks.misfires import is_missed, misfire_reason
from statemachine.runs.ticks.overdue import give_way
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_rows import row_suffix
from statemachine.store.keys import (
    AFTER_SEPARATOR,
    SEPARATOR,
    node_run_id,
    node_runs_prefix,
    parse_run_id,
    split_fan_out_key,
)

_TURN = b"fan_outs"
"""The key in `rotation` that stores the team at which the next apply starts."""
_PARENT_COST = 4
"""The work of one step of a parent, in visited nodes."""

_INHERITED = ("overlap_policy", "start_by_ms", "previous_success_ms", "jitter_until_ms", "is_redriven")
"""The optional fields that a node run takes from its parent."""


def fan_out(ctx: ApplyContext) -> None:
    """Continue the pending work of parent runs."""
    if not ctx.transaction.count(ctx.tables.fan_outs):
        return
    budget, served = FAN_OUT_MAX, set[bytes]()
    start = ctx.transaction.get(_TURN, b"", db=ctx.tables.rotation)
    while budget > 0 and len(served) < FAN_OUT_TEAMS_MAX:
        key = _first_from(ctx, start) or _first_from(ctx, b"")
        if key is None or (team := key.partition(SEPARATOR)[0]) in served:
            break
        served.add(team)
        start = team + AFTER_SEPARATOR
        while budget > 0 and (key := _first_from(ctx, team + SEPARATOR)) and key < start:
            [spent] = [_step(ctx, key, budget) for _ in ctx.each([split_fan_out_key(key)])]
            if not spent:
                break
            budget -= spent
    ctx.transaction.put(_TURN, start, db=ctx.tables.rotation)
    promote_freed(ctx)


def _first_from(ctx: ApplyContext, key: bytes) -> bytes | None:
    cursor = ctx.transaction.cursor(db=ctx.tables.fan_outs)
    return cursor.key() if cursor.set_range(key) else None


def _step(ctx: ApplyContext, key: bytes, budget: int) -> int:
    """Advance the parent with this key. Return the work done, in visited nodes, or 0 if its team has to wait."""
    run_id = split_fan_out_key(key)
    if ctx.is_quarantined(run_id):
        ctx.transaction.delete(key, db=ctx.tables.fan_outs)
        abort_run(ctx, run_id)
        return _PARENT_COST
    parent = ctx.run(run_id)
    assert parent is not None and parent.fan_out is not None and pending_key(parent) == key, "a listed parent has work"
    if parent.fan_out.step is None:
        _end(ctx, parent, parent.fan_out)
        return _PARENT_COST
    if parent.fan_out.step == "cancel":
        return _PARENT_COST + _visit(ctx, parent, budget)
    if ctx.scheduling.pause is not None:
        return 0
    if parent.state is RunState.QUEUED and (skip_if_obsolete(ctx, parent) or _skip_if_stale(ctx, parent)):
        return _PARENT_COST
    use, second = read_use(ctx, parent.team), (ctx.clock_ms or 0) // 1000
    visited = use.visited if use.second == second else 0
    if visited >= TEAM_FAN_OUT_PER_S_MAX or (parent.state is RunState.QUEUED and use.unfinished >= TEAM_NODE_RUNS_MAX):
        return 0
    count = _visit(ctx, parent, min(budget, TEAM_FAN_OUT_PER_S_MAX - visited))
    write_use(ctx, parent.team, read_use(ctx, parent.team)._replace(second=second, visited=visited + count))
    return _PARENT_COST + count


def _skip_if_stale(ctx: ApplyContext, parent: Run) -> bool:
    """Skip a tick that is missed or gives way. Its node runs could not tell, because their grace starts afresh."""
    job = ctx.job(parent.job_id)
    assert job is not None, "the runs of a deleted job are superseded"
    if is_missed(ctx, job, parent) and (reason := misfire_reason(ctx, job, parent)):
        skip(ctx, parent, reason)
        return True
    return give_way(ctx, job, parent)


def _visit(ctx: ApplyContext, parent: Run, limit: int) -> int:
    """Apply the parent's step to its next nodes, at most `limit`. Return their number."""
    assert parent.fan_out is not None
    job, step, after = ctx.job(parent.job_id), parent.fan_out.step, parent.fan_out.after
    if step == "create":
        names = [] if job is None else list(islice(_nodes(ctx, job, after), limit + 1))
        for node in names[:limit]:
            assert job is not None
            _create(ctx, job, parent, node)
    else:
        names = list(islice(_node_run_ids(ctx, parent, after), limit + 1))
        for run in filter(None, map(ctx.run, names[:limit])):
            if parent.stop is not None and run.state not in FINAL_STATES:
                stop(ctx, run, parent.stop)
            elif parent.stop is None and run.state is RunState.DEAD and job is not None:
                restart(ctx, run, job)
    current = ctx.run(parent.run_id)
    assert current is not None and current.fan_out is not None
    if current.state is RunState.QUEUED and current.fan_out.total:
        current = change(ctx, current, Transition.FAN_OUT, started_ms=ctx.now_ms)
    step, after = (step, names[limit - 1]) if len(names) > limit else (None, "")
    update_parent(ctx, current, replace(current.fan_out or FanOut(), step=step, after=after))
    return min(len(names), limit)


def _nodes(ctx: ApplyContext, job: Job, after: str) -> Iterator[str]:
    """Yield the ids of the matching members and workers that follow `after`, in order. The team pays for each."""
    need = job.team, job.run_on, job.target_type
    pool_ids = [pool_id for pool_id, pool in ctx.workers.pools.items() if pool_matches(ctx, pool, *need)]
    members = (node for node in ctx.nodes if node > after and node_matches(ctx, node, *need))
    return merge(members, ctx.workers.ids_in_pools(pool_ids, after))


def _node_run_ids(ctx: ApplyContext, parent: Run, after: str) -> Iterator[str]:
    """Yield the ids of the parent's stored node runs that follow `after`, in order."""
    prefix = node_runs_prefix(parent.run_id)
    first = parse_run_id(after or prefix)
    assert first is not None
    rows = ctx.rows(parent.job_id).oldest(scheduled=False, start=row_suffix(first) + SEPARATOR)
    return takewhile(lambda run_id: run_id.startswith(prefix), (run_id for _, run_id, _ in rows))


def _create(ctx: ApplyContext, job: Job, parent: Run, node: str) -> None:
    """Create the node's run if the node matches the job, and apply the overlap policy to it."""
    if not node_matches(ctx, node, job.team, job.run_on, job.target_type):
        return
    run_id = node_run_id(parent.run_id, node)
    key = parse_run_id(run_id)
    assert key is not None, "the nonce of a parent must leave room for the node, as a ULID does"
    assert ctx.run(run_id) is None, "a parent visits each node once"
    ctx.rows(key.job_id).add(key)
    run = Run(
        run_id=run_id,
        job_id=job.job_id,
        job_version=parent.job_version,  # The job may have been paused since.
        team=job.team,
        kind=RunKind.NODE,
        due_ms=parent.due_ms,
        release_ms=parent.release_ms,
        priority=job.priority,
        state=RunState.SCHEDULED,
        node=node,
        **attempt_policy(job),
        **{name: getattr(parent, name) for name in _INHERITED},
        catch_up=parent.catch_up or (job.misfire_policy == "catch_up" and is_missed(ctx, job, parent)),
        created_ms=ctx.now_ms,
        run_on=job.run_on,
    )
    run = create(ctx, run)
    if not end_if_left(ctx, job, run):
        apply_overlap_policy(ctx, run)


def _end(ctx: ApplyContext, parent: Run, counts: FanOut) -> None:
    """End a parent whose node runs have all finished."""
    reason: str | None
    if parent.stop is not None:
        move, reason = Transition.CANCEL, parent.stop
    elif not counts.total:
        move, reason = Transition.EXHAUST, "no_matching_node: no node matches run_on and runs this type of target"
    elif counts.dead:
        failures = "; ".join(f"{node}: {text}" for node, text in sorted(counts.failures.items()))
        move, reason = Transition.EXHAUST, f"failed: on {counts.dead} of {counts.total} nodes ({failures})"
    elif counts.succeeded:
        move, reason = Transition.SUCCEED, None if counts.succeeded == counts.total else f"partial: {counts.summary()}"
    elif counts.cancelled:
        move, reason = Transition.CANCEL, f"cancelled: {counts.summary()}"
    else:  # With a detail, so that a later job version does not re-arm the tick.
        move, reason = Transition.SKIP, f"{reason_code(str(counts.skip_reason))}: on all nodes"
    change(ctx, parent, move, reason=reason, stop=None, finished_ms=ctx.now_ms)
