"""Heal: what rests past its deadline is moved on by the state itself.

The leader's node suggests (node/leader/repair.py); here each suggestion is judged again (resting.py), and
what is fine stays
as it is. Healing takes the move that whoever was late should have asked for, so tokens, counts and indices come out as
always. It is for faults: a bug, an operator's mistake, damage.
"""

from __future__ import annotations

from collections.abc import Callable

from statemachine.cluster.sessions import reap
from statemachine.cluster.stuck import Defect, Sight, fault_at, subject_of
from statemachine.model.records import BucketOwner, Job, Run, Session
from statemachine.protocol.commands import HEALTHY, Repair, RepairItem, RepairReply
from statemachine.protocol.events import BucketsMoved, StopRequested
from statemachine.runs.async_completion import lapse
from statemachine.runs.deadlines import enforce
from statemachine.runs.indexes import RUN_ID_AT, rows_of
from statemachine.runs.lifecycle import hold, is_held, occupy
from statemachine.runs.losses import lose
from statemachine.runs.overlap import promote_freed
from statemachine.runs.release import begin
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.keys import session_prefix, split_due_key, split_session_key
from statemachine.store.schedule_cursor import next_tick, stand_at, tell_owner


def heal(ctx: ApplyContext, command: Repair) -> RepairReply:
    """Judge each place, and heal what is not as it should be."""
    return RepairReply(codes=tuple([_heal(ctx, item) for item in command.items]))


def _heal(ctx: ApplyContext, item: RepairItem) -> str:
    clock_ms = ctx.clock_ms
    if clock_ms is None:
        return HEALTHY
    sight = _sight_of(ctx, clock_ms)
    is_job_row = item.place != "ended_sessions" and sight.has(item.place, item.key)
    ctx.subject = subject_of(item.place, item.key) if is_job_row else None
    fault = fault_at(sight, item.place, item.key)
    if fault is None or not _HEALERS[fault](ctx, item):
        return HEALTHY
    ctx.count_healed(fault.value)
    promote_freed(ctx)  # now: what was held back by this is not forgotten by anybody
    return fault.value


def _sight_of(ctx: ApplyContext, clock_ms: int) -> Sight:
    def session(node: str) -> Session | None:
        seat = ctx.seats.get(node)
        return None if seat is None else seat.current()

    return Sight(
        transaction=ctx.transaction,
        tables=ctx.tables,
        clock_ms=clock_ms,
        run=ctx.run,
        job=ctx.job,
        session=session,
        owner=ctx.bucket,
        waits=ctx.waiting.holds,
    )


def _run_at(ctx: ApplyContext, item: RepairItem) -> Run:
    run = ctx.run(RUN_ID_AT[item.place](item.key))
    assert run is not None, "it was judged"
    return run


def _release(ctx: ApplyContext, item: RepairItem) -> bool:
    run = _run_at(ctx, item)
    if run.lease is not None:
        lapse(ctx, run)
    else:
        begin(ctx, run)
    return True


def _enforce(ctx: ApplyContext, item: RepairItem) -> bool:
    enforce(ctx, _run_at(ctx, item))
    return True


def _take_back(ctx: ApplyContext, item: RepairItem) -> bool:
    """As if the session had ended. A holder that lives is told: what it still runs is in vain."""
    run = _run_at(ctx, item)
    assert run.node is not None
    ctx.emit(run.node, StopRequested(run_id=run.run_id, token=run.token))
    lose(ctx, run)
    return True


def _reap(ctx: ApplyContext, item: RepairItem) -> bool:
    """A slice, as ExpireSession does; the rest stands there still."""
    reap(ctx, *split_session_key(item.key))
    return True


def _let_go(ctx: ApplyContext, item: RepairItem) -> bool:
    """What comes behind each item does the rest."""
    ctx.freed.add(_run_at(ctx, item).job_id)
    return True


def _hand_over(ctx: ApplyContext, item: RepairItem) -> bool:
    """Give the bucket to the next node that takes buckets, after its owner; to the owner anew, if there is no other: it
    reads everything again then."""
    _, bucket, _ = split_due_key(item.key)
    owner = ctx.bucket(bucket)
    takers = [node for node, seat in ctx.seats.items() if seat.takes_claims and seat.session.takes_buckets]
    if not takers:
        return False
    node = next((node for node in takers if node > (owner.node or "")), takers[0])
    ctx.put_bucket(bucket, BucketOwner(node=node, epoch=owner.epoch + 1))
    ctx.emit(EVERY_NODE, BucketsMoved())
    return True


def _remove(ctx: ApplyContext, item: RepairItem) -> bool:
    """What was held back by the row need not wait any more."""
    ctx.transaction.delete(item.key, db=getattr(ctx.tables, item.place))
    if item.place in ("active_by_job", "parked"):
        ctx.freed.add(item.key.partition(b"\0")[0].decode())
    return True


def _put_back(ctx: ApplyContext, item: RepairItem) -> bool:
    if item.place == "jobs":
        job = ctx.job(item.key.decode())
        assert job is not None, "it was judged"
        _put_job_back(ctx, job)
    else:
        run = ctx.run(item.key.decode())
        assert run is not None, "it was judged"
        _put_run_back(ctx, run)
    return True


def _put_job_back(ctx: ApplyContext, job: Job) -> None:
    due_ms = next_tick(ctx.transaction, ctx.tables, job)
    assert due_ms is not None, "it was judged"
    stand_at(ctx, job, due_ms)
    tell_owner(ctx, job.job_id, due_ms)


def _put_run_back(ctx: ApplyContext, run: Run) -> None:
    for place, key, value in rows_of(run):
        if place == "waiting":
            if not ctx.waiting.holds(key):
                ctx.waiting.restore(key, run.priority)
        elif ctx.transaction.put(key, value, overwrite=False, db=getattr(ctx.tables, place)):
            _count_again(ctx, run, place)
    ctx.freed.add(run.job_id)


def _count_again(ctx: ApplyContext, run: Run, place: str) -> None:
    """What holds the run counts it beside its row. The row is gone; the count is, if there are as many rows as it says
    now that this one is back but one."""
    if place == "claims" and not _is_counted(ctx, run):
        hold(ctx, run, 1)
    elif place == "timers" and not ctx.usage[run.team].held:
        occupy(ctx, run, 1)


def _is_counted(ctx: ApplyContext, run: Run) -> bool:
    assert is_held(run) and run.node is not None and run.session is not None
    seat = ctx.seat_of(run)
    if seat is None:
        return bool(ctx.usage[run.team].held)
    prefix = session_prefix(run.node, run.session)
    cursor = ctx.transaction.cursor(db=ctx.tables.claims)
    found, rows = cursor.set_range(prefix), 0
    while found and cursor.key().startswith(prefix):
        found, rows = cursor.next(), rows + 1
    return seat.held_due + seat.held_ahead >= rows


_HEALERS: dict[Defect, Callable[[ApplyContext, RepairItem], bool]] = {
    Defect.TIMER: _release,
    Defect.DEADLINE: _enforce,
    Defect.STOP: _take_back,
    Defect.CLAIM: _take_back,
    Defect.SESSION: _reap,
    Defect.PARKED: _let_go,
    Defect.BUCKET: _hand_over,
    Defect.STRAY: _remove,
    Defect.MISSING: _put_back,
}
"""Whether anything could be done."""
