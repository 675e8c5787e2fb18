"""Repair stuck runs and inconsistent indexes left by a bug, an operator error or data corruption.

The leader proposes suspicious rows (node/leader/repair.py), and each is checked again here with defects.py. A repair
uses the normal state transition, so fencing tokens, counts and indexes stay consistent.
"""

from __future__ import annotations

from collections.abc import Callable

from statemachine.cluster.sessions import reap
from statemachine.model.records import BucketOwner, Job, Run, Session
from statemachine.protocol.commands import HEALTHY, Repair, RepairItem, RepairReply
from statemachine.protocol.events import BucketsMoved, StopRequested
from statemachine.repair.defects import Defect, Inspector, find_defect, subject_of
from statemachine.runs.attempts import expire_lease
from statemachine.runs.deadlines import enforce
from statemachine.runs.lifecycle import RUN_ID_AT, count_detached, hold, is_held, rows_of
from statemachine.runs.losses import revoke_claim
from statemachine.runs.overlap import promote_freed
from statemachine.runs.release import release_run
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.keys import overlap_scope, session_prefix, split_due_key, split_session_key
from statemachine.store.schedule_cursor import next_tick, notify_bucket_owner, set_next_due


def repair(ctx: ApplyContext, command: Repair) -> RepairReply:
    """Check each row, repair it if necessary, and return one code per row."""
    return RepairReply(codes=tuple([_repair_item(ctx, item) for item in command.items]))


def _repair_item(ctx: ApplyContext, item: RepairItem) -> str:
    clock_ms = ctx.clock_ms
    if clock_ms is None:
        return HEALTHY
    inspector = _inspector_of(ctx, clock_ms)
    is_job_row = item.table != "ended_sessions" and inspector.has(item.table, item.key)
    ctx.subject = subject_of(item.table, item.key) if is_job_row else None
    defect = find_defect(inspector, item.table, item.key)
    if defect is None or not _REPAIRS[defect](ctx, item):
        return HEALTHY
    ctx.count_repair(defect.value)
    promote_freed(ctx)  # Now, so that a later item does not report these parked runs as stuck.
    return defect.value


def _inspector_of(ctx: ApplyContext, clock_ms: int) -> Inspector:
    def session(node: str) -> Session | None:
        node_state = ctx.node(node)
        return None if node_state is None else node_state.current()

    return Inspector(
        transaction=ctx.transaction,
        tables=ctx.tables,
        clock_ms=clock_ms,
        run=ctx.run,
        job=ctx.job,
        session=session,
        owner=ctx.bucket,
        is_waiting=ctx.waiting.holds,
    )


def _run_at(ctx: ApplyContext, item: RepairItem) -> Run:
    run = ctx.run(RUN_ID_AT[item.table](item.key))
    assert run is not None, "find_defect loaded it"
    return run


def _release(ctx: ApplyContext, item: RepairItem) -> bool:
    run = _run_at(ctx, item)
    if run.lease is not None:
        expire_lease(ctx, run)
    else:
        release_run(ctx, run)
    return True


def _enforce(ctx: ApplyContext, item: RepairItem) -> bool:
    enforce(ctx, _run_at(ctx, item))
    return True


def _revoke(ctx: ApplyContext, item: RepairItem) -> bool:
    """Revoke the claim as if its session had ended, and ask a live holder to stop."""
    run = _run_at(ctx, item)
    assert run.node is not None
    ctx.emit(run.node, StopRequested(run_id=run.run_id, token=run.token))
    revoke_claim(ctx, run)
    return True


def _reap(ctx: ApplyContext, item: RepairItem) -> bool:
    """Revoke one batch of the session's claims, as ExpireSession does."""
    reap(ctx, *split_session_key(item.key))
    return True


def _unpark(ctx: ApplyContext, item: RepairItem) -> bool:
    """Mark the run's job so that `promote_freed` queues its parked runs after this repair."""
    ctx.freed.add(overlap_scope(_run_at(ctx, item)))
    return True


def _reassign_bucket(ctx: ApplyContext, item: RepairItem) -> bool:
    """Move the bucket to the next eligible node. If only its owner is eligible, the new epoch forces a reload."""
    _, bucket, _ = split_due_key(item.key)
    owner = ctx.bucket(bucket)
    eligible = [
        node for node, node_state in ctx.nodes.items() if node_state.takes_claims and node_state.session.takes_buckets
    ]
    if not eligible:
        return False
    node = next((node for node in eligible if node > (owner.node or "")), eligible[0])
    ctx.put_bucket(bucket, BucketOwner(node=node, epoch=owner.epoch + 1))
    ctx.emit(EVERY_NODE, BucketsMoved())
    return True


def _remove(ctx: ApplyContext, item: RepairItem) -> bool:
    """Delete an orphaned index row, which may have blocked parked runs."""
    ctx.transaction.delete(item.key, db=getattr(ctx.tables, item.table))
    if item.table in ("active_by_job", "parked"):
        ctx.freed.add(item.key.partition(b"\0")[0].decode())
    return True


def _reindex(ctx: ApplyContext, item: RepairItem) -> bool:
    if item.table == "jobs":
        job = ctx.job(item.key.decode())
        assert job is not None, "find_defect loaded it"
        _reindex_job(ctx, job)
    else:
        run = ctx.run(item.key.decode())
        assert run is not None, "find_defect loaded it"
        _reindex_run(ctx, run)
    return True


def _reindex_job(ctx: ApplyContext, job: Job) -> None:
    due_ms = next_tick(ctx.transaction, ctx.tables, job)
    assert due_ms is not None, "find_defect found a next tick"
    set_next_due(ctx, job, due_ms)
    notify_bucket_owner(ctx, job.job_id, due_ms)


def _reindex_run(ctx: ApplyContext, run: Run) -> None:
    for table, key, value in rows_of(run):
        if table == "waiting":
            if not ctx.waiting.holds(key):
                ctx.waiting.restore(key, run.priority)
        elif ctx.transaction.put(key, value, overwrite=False, db=getattr(ctx.tables, table)):
            _recount(ctx, run, table)
    ctx.freed.add(overlap_scope(run))


def _recount(ctx: ApplyContext, run: Run, table: str) -> None:
    """Add a run whose index row was restored to its session's and team's counts, unless they still include it."""
    if table == "claims" and not _is_counted(ctx, run):
        hold(ctx, run, 1)
    elif table == "timers" and not ctx.usage[run.team].held:
        count_detached(ctx, run, 1)


def _is_counted(ctx: ApplyContext, run: Run) -> bool:
    assert is_held(run) and run.node is not None and run.session is not None
    node_state = ctx.holder_of(run)
    if node_state is None:
        return bool(ctx.usage[run.team].held)
    prefix = session_prefix(run.node, run.session)
    cursor = ctx.transaction.cursor(db=ctx.tables.claims)
    found, rows = cursor.set_range(prefix), 0
    while found and cursor.key().startswith(prefix):
        found, rows = cursor.next(), rows + 1
    return node_state.held_due + node_state.held_ahead >= rows


_REPAIRS: dict[Defect, Callable[[ApplyContext, RepairItem], bool]] = {
    Defect.TIMER: _release,
    Defect.DEADLINE: _enforce,
    Defect.STOP: _revoke,
    Defect.CLAIM: _revoke,
    Defect.SESSION: _reap,
    Defect.PARKED: _unpark,
    Defect.BUCKET: _reassign_bucket,
    Defect.STRAY: _remove,
    Defect.MISSING: _reindex,
}
"""The repair function for each defect. A function returns False if it changed nothing."""
