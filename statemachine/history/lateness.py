"""Late runs that have not even begun: told while they wait, where their job asks for that.

With every renewal the next rows of `waiting` are looked at, from where the last look stopped: so it costs nothing by
the run that waits, and 50,000 of them are gone through in two minutes. The run remembers that it was told: its start
surprises nobody then.

The same sweep removes superseded and quarantined runs from lanes that the dispatcher cannot serve.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.history.rollup import notify_of
from statemachine.model.limits import LATE_NOTED_MS, LATE_ROWS_MAX
from statemachine.model.records import Run
from statemachine.recovery.quarantine import abort_run
from statemachine.runs.finished_queue import note_waiting
from statemachine.runs.lanes import lane_of
from statemachine.runs.lifecycle import move_lane
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import LANE_END, SEPARATOR, UNMATCHED_START, queue_of, split_waiting_key
from statemachine.store.tables import LATE_KEY, LATE_UNMATCHED_KEY


def note_late(ctx: ApplyContext) -> None:
    """Note what has waited for too long."""
    if not ctx.waiting:
        return
    # Two sweeps, so that any number of runs that wait for a missing tag does not delay notices about the others.
    for name, first, end in ((LATE_KEY, b"", UNMATCHED_START), (LATE_UNMATCHED_KEY, UNMATCHED_START, LANE_END)):
        start = ctx.transaction.get(name, db=ctx.tables.meta)
        place = _look(ctx, start or first, end)
        if place:
            ctx.transaction.put(name, place, db=ctx.tables.meta)
        elif start:
            ctx.transaction.delete(name, db=ctx.tables.meta)


def _look(ctx: ApplyContext, place: bytes, end: bytes) -> bytes:
    """Look at the next rows; where to go on, or nothing at the end."""
    for _ in range(LATE_ROWS_MAX):
        key = ctx.waiting.first_from(place)
        if key is None or key >= end:
            return b""
        lane, _, release_ms, run_id = split_waiting_key(key)
        late_ms = ctx.now_ms - release_ms
        if late_ms < LATE_NOTED_MS:
            place = queue_of(key) + lane[:1] + LANE_END  # what follows of the team in this lane is younger
        else:
            ctx.subject = run_id
            _check(ctx, key, run_id, late_ms)
            ctx.subject = None
            place = key + SEPARATOR
    return place


def _has_live_node(ctx: ApplyContext, run: Run) -> bool:
    return any(seat.session.live and run.run_on.items() <= seat.session.tags.items() for seat in ctx.seats.values())


def _check(ctx: ApplyContext, key: bytes, run_id: str, late_ms: int) -> None:
    if ctx.is_quarantined(run_id):
        ctx.waiting.discard(key)
        abort_run(ctx, run_id)
        return
    run = ctx.run(run_id)
    assert run is not None, "a waiting run must exist"
    job = ctx.job(run.job_id)
    if job is None or is_superseded(ctx, run):
        supersede(ctx, run)
        return
    if run.run_on != job.run_on and not _has_live_node(ctx, run):
        # A retry keeps its definition, but it must not wait forever for a node that the job no longer asks for.
        moved = replace(run, job_version=job.version, run_on=job.run_on)
        move_lane(ctx, moved, lane_of(ctx, replace(job, priority=run.priority)))
        return
    notify = notify_of(ctx, job)
    if notify is None or "late" not in notify.on or late_ms < notify.late_s * 1000:
        return
    if run.has_started or run.late_noted:
        return
    ctx.put_run(replace(run, late_noted=True))
    note_waiting(ctx, run, late_ms)
