"""Repair stuck runs and inconsistent indexes left by a bug, an operator error or data corruption.

The leader proposes suspicious rows (node/leader/repair.py), and each is checked again here with defects.py. A repair
uses the normal state transition, so fencing tokens, counts and indexes stay consistent.

A claim that is revoked from a live holder may overlap with its redelivery. The old result is then fenced.
"""

from statemachine.cluster.sessions import reap
from statemachine.model.records import BucketOwner, Run
from statemachine.protocol.commands import HEALTHY, Repair, RepairItem, RepairReply
from statemachine.protocol.events import BucketsMoved, StopRequested
from statemachine.repair.defects import Defect, expected_rows, find_defect, has_row, subject_of
from statemachine.repair.lost_waits import has_lost_wait, with_inferred_wait
from statemachine.runs.attempts.losses import revoke_claim
from statemachine.runs.attempts.reports import expire_lease
from statemachine.runs.deadlines import enforce
from statemachine.runs.lifecycle import count_detached, hold, is_held
from statemachine.runs.overlap.promotion import promote_freed
from statemachine.runs.release import release_run
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.keys import bucket_of, overlap_scope, session_prefix, split_due_key, split_session_key
from statemachine.store.schedule_cursor import next_tick, notify_bucket_owner, request_completion_check, set_next_due


def repair(ctx: ApplyContext, command: Repair) -> RepairReply:
    """Check each row, repair it if necessary, and return one code per row."""
    return RepairReply(codes=tuple([_repair_item(ctx, item) for item in command.items]))


def _repair_item(ctx: ApplyContext, item: RepairItem) -> str:
    if ctx.clock_ms is None:
        return HEALTHY
    is_job_row = item.table != "ended_sessions" and has_row(ctx, item.table, item.key)
    ctx.subject = subject_of(item.table, item.key) if is_job_row else None
    match defect := find_defect(ctx, item.table, item.key):
        case None:
            return HEALTHY
        case Defect.BUCKET:
            if not _reassign_bucket(ctx, item):
                return HEALTHY
        case Defect.SESSION:
            reap(ctx, *split_session_key(item.key))  # One batch of claims, as in ExpireSession.
        case Defect.STRAY:
            _remove(ctx, item)
        case Defect.MISSING if item.table == "jobs":
            _reindex_job(ctx, subject_of(item.table, item.key))
        case _:
            _repair_run(ctx, subject_of(item.table, item.key), defect)
    ctx.count_repair(defect.value)
    promote_freed(ctx)  # Now, so that a later item does not report these parked runs as stuck.
    return defect.value


def _repair_run(ctx: ApplyContext, run_id: str, defect: Defect) -> None:
    run = ctx.run(run_id)
    assert run is not None, "find_defect loaded it"
    match defect:
        case Defect.TIMER if run.lease is not None:
            expire_lease(ctx, run)
        case Defect.TIMER:
            release_run(ctx, run)
        case Defect.DEADLINE:
            enforce(ctx, run)
        case Defect.PARKED:
            ctx.freed.add(overlap_scope(run))  # `promote_freed` queues the job's parked runs.
        case Defect.MISSING:
            _reindex_run(ctx, run)
        case _:
            # Revoke the claim as if its session had ended, and ask a live holder to stop.
            assert defect in (Defect.STOP, Defect.CLAIM) and run.node is not None
            ctx.emit(run.node, StopRequested(run_id=run.run_id, token=run.token))
            revoke_claim(ctx, run)


def _reassign_bucket(ctx: ApplyContext, item: RepairItem) -> bool:
    """Move the bucket to the next eligible node, or return False. If that is its owner, the epoch forces a reload."""
    _, _, job_id = split_due_key(item.key)
    bucket = bucket_of(job_id)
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


def _remove(ctx: ApplyContext, item: RepairItem) -> None:
    """Delete an orphaned index row, which may have blocked parked runs or kept a completed job."""
    ctx.transaction.delete(item.key, db=getattr(ctx.tables, item.table))
    if item.table in ("active_by_job", "parked"):
        ctx.freed.add(item.key.partition(b"\0")[0].decode())
    elif item.table == "unfinished_runs":
        request_completion_check(ctx, item.key.partition(b"\0")[0].decode())


def _reindex_job(ctx: ApplyContext, job_id: str) -> None:
    job = ctx.job(job_id)
    assert job is not None, "find_defect loaded it"
    due_ms = next_tick(ctx.transaction, ctx.tables, job)
    assert due_ms is not None, "find_defect found a next tick"
    set_next_due(ctx, job, due_ms)
    notify_bucket_owner(ctx, job.job_id, due_ms)


def _reindex_run(ctx: ApplyContext, run: Run) -> None:
    if has_lost_wait(run):
        ctx.put_run(run := with_inferred_wait(ctx, run))
    for table, key, value in expected_rows(ctx, run):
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
    rows = ctx.transaction.rows(session_prefix(run.node, run.session), db=ctx.tables.claims)
    return node_state.held_due + node_state.held_ahead >= sum(1 for _ in rows)
