"""Heal: what rests past its deadline is moved on by the state itself.

The leader's node suggests (node/leader/repair.py); here each suggestion is judged again (resting.py), and
what is fine stays
as it is. Healing takes the move that whoever was late should have asked for, so tokens, counts and indices come out as
always. It is for faults: a bug, an operator's mistake, damage.
"""

from __future__ import annotations

from collections.abc import Callable

from statemachine.cluster.sessions import reap
from statemachine.cluster.stuck import Fault, Sight, fault_at, subject_of
from statemachine.model.records import BucketOwner, Job, Run, Session
from statemachine.protocol.commands import HEALTHY, Heal, HealItem, HealReply
from statemachine.protocol.events import BucketsMoved, StopRequested
from statemachine.runs.async_completion import lapse
from statemachine.runs.deadlines import enforce
from statemachine.runs.indexes import RUN_ID_AT, rows_of
from statemachine.runs.lifecycle import hold, is_held, occupy
from statemachine.runs.losses import lose
from statemachine.runs.overlap import promote_freed
from statemachine.runs.release import begin
from statemachine.store.apply_context import EVERY_NODE, Work
from statemachine.store.keys import session_prefix, split_due_key, split_session_key
from statemachine.store.schedule_cursor import next_tick, stand_at, tell_owner


def heal(work: Work, command: Heal) -> HealReply:
    """Judge each place, and heal what is not as it should be."""
    return HealReply(codes=tuple([_heal(work, item) for item in command.items]))


def _heal(work: Work, item: HealItem) -> str:
    clock_ms = work.clock_ms
    if clock_ms is None:
        return HEALTHY
    sight = _sight_of(work, clock_ms)
    is_job_row = item.place != "ended_sessions" and sight.has(item.place, item.key)
    work.subject = subject_of(item.place, item.key) if is_job_row else None
    fault = fault_at(sight, item.place, item.key)
    if fault is None or not _HEALERS[fault](work, item):
        return HEALTHY
    work.count_healed(fault.value)
    promote_freed(work)  # now: what was held back by this is not forgotten by anybody
    return fault.value


def _sight_of(work: Work, clock_ms: int) -> Sight:
    def session(node: str) -> Session | None:
        seat = work.seats.get(node)
        return None if seat is None else seat.current()

    return Sight(
        transaction=work.transaction,
        tables=work.tables,
        clock_ms=clock_ms,
        run=work.run,
        job=work.job,
        session=session,
        owner=work.bucket,
        waits=work.waiting.holds,
    )


def _run_at(work: Work, item: HealItem) -> Run:
    run = work.run(RUN_ID_AT[item.place](item.key))
    assert run is not None, "it was judged"
    return run


def _release(work: Work, item: HealItem) -> bool:
    run = _run_at(work, item)
    if run.lease is not None:
        lapse(work, run)
    else:
        begin(work, run)
    return True


def _enforce(work: Work, item: HealItem) -> bool:
    enforce(work, _run_at(work, item))
    return True


def _take_back(work: Work, item: HealItem) -> bool:
    """As if the session had ended. A holder that lives is told: what it still runs is in vain."""
    run = _run_at(work, item)
    assert run.node is not None
    work.emit(run.node, StopRequested(run_id=run.run_id, token=run.token))
    lose(work, run)
    return True


def _reap(work: Work, item: HealItem) -> bool:
    """A slice, as ExpireSession does; the rest stands there still."""
    reap(work, *split_session_key(item.key))
    return True


def _let_go(work: Work, item: HealItem) -> bool:
    """What comes behind each item does the rest."""
    work.freed.add(_run_at(work, item).job_id)
    return True


def _hand_over(work: Work, item: HealItem) -> bool:
    """Give the bucket to the next node that takes buckets, after its owner; to the owner anew, if there is no other: it
    reads everything again then."""
    _, bucket, _ = split_due_key(item.key)
    owner = work.bucket(bucket)
    takers = [node for node, seat in work.seats.items() if seat.takes_claims and seat.session.takes_buckets]
    if not takers:
        return False
    node = next((node for node in takers if node > (owner.node or "")), takers[0])
    work.put_bucket(bucket, BucketOwner(node=node, epoch=owner.epoch + 1))
    work.emit(EVERY_NODE, BucketsMoved())
    return True


def _remove(work: Work, item: HealItem) -> bool:
    """What was held back by the row need not wait any more."""
    work.transaction.delete(item.key, db=getattr(work.tables, item.place))
    if item.place in ("active_by_job", "parked"):
        work.freed.add(item.key.partition(b"\0")[0].decode())
    return True


def _put_back(work: Work, item: HealItem) -> bool:
    if item.place == "jobs":
        job = work.job(item.key.decode())
        assert job is not None, "it was judged"
        _put_job_back(work, job)
    else:
        run = work.run(item.key.decode())
        assert run is not None, "it was judged"
        _put_run_back(work, run)
    return True


def _put_job_back(work: Work, job: Job) -> None:
    due_ms = next_tick(work.transaction, work.tables, job)
    assert due_ms is not None, "it was judged"
    stand_at(work, job, due_ms)
    tell_owner(work, job.job_id, due_ms)


def _put_run_back(work: Work, run: Run) -> None:
    for place, key, value in rows_of(run):
        if place == "waiting":
            if not work.waiting.holds(key):
                work.waiting.restore(key, run.priority)
        elif work.transaction.put(key, value, overwrite=False, db=getattr(work.tables, place)):
            _count_again(work, run, place)
    work.freed.add(run.job_id)


def _count_again(work: Work, run: Run, place: str) -> None:
    """What holds the run counts it beside its row. The row is gone; the count is, if there are as many rows as it says
    now that this one is back but one."""
    if place == "claims" and not _is_counted(work, run):
        hold(work, run, 1)
    elif place == "timers" and not work.usage[run.team].held:
        occupy(work, run, 1)


def _is_counted(work: Work, run: Run) -> bool:
    assert is_held(run) and run.node is not None and run.session is not None
    seat = work.seat_of(run)
    if seat is None:
        return bool(work.usage[run.team].held)
    prefix = session_prefix(run.node, run.session)
    cursor = work.transaction.cursor(db=work.tables.claims)
    found, rows = cursor.set_range(prefix), 0
    while found and cursor.key().startswith(prefix):
        found, rows = cursor.next(), rows + 1
    return seat.held_due + seat.held_ahead >= rows


_HEALERS: dict[Fault, Callable[[Work, HealItem], bool]] = {
    Fault.TIMER: _release,
    Fault.DEADLINE: _enforce,
    Fault.STOP: _take_back,
    Fault.CLAIM: _take_back,
    Fault.SESSION: _reap,
    Fault.PARKED: _let_go,
    Fault.BUCKET: _hand_over,
    Fault.STRAY: _remove,
    Fault.MISSING: _put_back,
}
"""Whether anything could be done."""
