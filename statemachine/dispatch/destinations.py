"""Hold back the runs of a destination that is down, and release waiting runs at a steady pace.

A waiting run is `queued`, but in its destination's queue, which no scan reads. A *released* run is dispatched like any
other. It keeps its `destination_wait` until it has a result, so that it can return to its place.
See "Refusals" in DESIGN.md.
"""

from itertools import islice, takewhile
from typing import Any

from msgspec.structs import replace

from statemachine.dispatch.groups import outdated_rows
from statemachine.model.limits import (
    BULK_RUNS_MAX,
    DESTINATION_PROBE_MS_MAX,
    DESTINATION_PROBE_MS_MIN,
    DESTINATION_PROBES,
    DESTINATION_ROUND_RUNS,
    DESTINATION_ROUNDS_PER_S,
    DESTINATION_RUNS_PER_SUCCESS,
    DESTINATION_SPARE_ROWS,
    GROUP_VISITS_MAX,
)
from statemachine.model.records import Destination, Job, Run, RunKind, WaitsFor
from statemachine.runs.abort import abort_run
from statemachine.runs.attempts.refusals import goes_on_waiting
from statemachine.runs.deadlines import end_by_ms
from statemachine.runs.destinations import release_waiting, wait_for, with_evidence
from statemachine.runs.finished_queue import record_unavailable
from statemachine.runs.groups import with_turn
from statemachine.runs.lifecycle import RUN_ID_AT, move_times, reschedule
from statemachine.runs.misdated import is_unused_tick
from statemachine.runs.supersede import supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.destinations import BY_TIME, IN_ORDER, destination_key, destination_of
from statemachine.store.keys import U64
from statemachine.store.usage import count_of

_GAP_MS = DESTINATION_PROBE_MS_MIN // DESTINATION_ROUND_RUNS

# Holding back


def hold_back(ctx: ApplyContext, run: Run) -> bool:
    """Take a run out of the ready queue if it could not be sent, or would overtake its group. Return whether it has."""
    job = ctx.job(run.job_id)
    assert job is not None, "the runs of a deleted job are superseded"
    key = destination_key(run.team, destination_of(job, run))
    known = ctx.destinations.get(key)
    if known is None:
        return False
    is_down = known.is_down(ctx.now_ms) and not _is_probe(known, run)
    if not (is_down or _would_overtake(ctx, key, job, run)):
        return False
    if run.ready_ms > ctx.now_ms + DESTINATION_PROBE_MS_MIN and is_unused_tick(run):
        reschedule(ctx, run)  # The destination may be back when the tick is due.
        return True
    wait = wait_for(ctx, job, run)
    waiting = replace(run, waits_for=WaitsFor.DESTINATION, destination_wait=wait, waits=with_evidence(ctx, run, wait))
    waiting = with_turn(ctx, replace(waiting, end_by_ms=end_by_ms(ctx, job, run)))
    move_times(ctx, run, waiting)
    if is_down and run.destination_wait is None:
        record_unavailable(ctx, run, known.error)
    return True


def _is_probe(known: Destination, run: Run) -> bool:
    """Return whether the run was released during this outage, or is a manual one that has not been tried."""
    if run.destination_wait is None:
        return run.kind is RunKind.MANUAL
    return (run.destination_wait.released_ms or 0) >= known.since_ms


def _would_overtake(ctx: ApplyContext, key: bytes, job: Job, run: Run) -> bool:
    """Return whether an earlier run of the group has yet to be released after an outage."""
    if job.group is None or run.destination_wait is not None:
        return False
    return ctx.destinations.has_run_before(key, job.group, run)


# Releasing


def release_runs(ctx: ApplyContext) -> None:
    """Release runs for the successes in this apply, and a round of runs for each destination whose timer is due."""
    if ctx.scheduling.pause is not None:
        return
    timers = (key for key, _ in ctx.transaction.rows(b"", U64.pack(1), db=ctx.tables.destination_timers))
    due = [key[U64.size :] for key in islice(takewhile(U64.pack(ctx.now_ms + 1).__gt__, timers), GROUP_VISITS_MAX)]
    keys = dict.fromkeys([*due, *ctx.destinations.successes])
    for key in keys:
        known = ctx.destinations[key]
        share = max(BULK_RUNS_MAX // len(keys), DESTINATION_PROBES)
        starts_ms = _earned_starts_ms(ctx, ctx.destinations.successes.get(key, 0))
        if key in due:
            starts_ms += _round_starts_ms(ctx, known)
            ctx.destinations.update(key, probe_ms=ctx.now_ms + _round_interval_ms(ctx, known))
        _release_from(ctx, key, starts_ms[:share])


def _earned_starts_ms(ctx: ApplyContext, successes: int) -> list[int]:
    """Return the start times that successes have earned. They are reported in batches, but must not return as one."""
    count = DESTINATION_RUNS_PER_SUCCESS * successes
    span_ms = min(count * _GAP_MS, DESTINATION_PROBE_MS_MIN // 2)
    return [ctx.now_ms + number * span_ms // count for number in range(count)]


def _round_starts_ms(ctx: ApplyContext, known: Destination) -> list[int]:
    """Return the start times of a round's runs. A server with two workers would refuse eight of ten at one instant."""
    if known.is_down(ctx.now_ms):
        return [ctx.now_ms] * DESTINATION_PROBES
    return [ctx.now_ms + number * _GAP_MS for number in range(DESTINATION_ROUND_RUNS)]


def _round_interval_ms(ctx: ApplyContext, known: Destination) -> int:
    """Return a quarter of the outage's age, within limits. A team with many outages probes each less often."""
    age_ms = ctx.now_ms - known.since_ms if known.is_down(ctx.now_ms) else 0
    count = count_of(ctx.transaction, ctx.tables.destination_counts, known.team)
    longest_ms = max(DESTINATION_PROBE_MS_MAX, count * 1000 // DESTINATION_ROUNDS_PER_S)
    return min(max(age_ms // 4, DESTINATION_PROBE_MS_MIN), longest_ms)


def _release_from(ctx: ApplyContext, key: bytes, starts_ms: list[int]) -> None:
    """Release a run for each start time, in order. One probe in an outage is the run that was tried longest ago."""
    known = ctx.destinations[key]
    count = len(starts_ms)
    released = 0
    is_down = known.is_down(ctx.now_ms)
    for order, limit in ((IN_ORDER, count - is_down), (BY_TIME, count)):
        rows = islice(ctx.destinations.queue(key, order), count + DESTINATION_SPARE_ROWS)
        for run_id, row in [(run_id, row) for next_ms, run_id, row in rows if next_ms <= ctx.now_ms]:
            if released >= limit or not ctx.has_bulk_budget(known.team):
                break
            ctx.subject = run_id
            run = _listed_run(ctx, run_id, ctx.tables.destination_queue, row)
            if run is not None and goes_on_waiting(ctx, run, is_refused=is_down):
                release_waiting(ctx, run, starts_ms[released])
                released += 1
            ctx.subject = None


def _listed_run(ctx: ApplyContext, run_id: str, table: Any, row: bytes) -> Run | None:
    """Return the run of a queue's row. Remove the row instead if it is orphaned or its job is quarantined."""
    ctx.items += 1
    if ctx.is_quarantined(run_id):
        abort_run(ctx, run_id)
    elif (run := ctx.run(run_id)) is not None and run.waits_for is WaitsFor.DESTINATION:
        ctx.charge_bulk(run.team, run)
        return run
    ctx.transaction.delete(row, db=table)
    return None


def revisit_changed_jobs(ctx: ApplyContext) -> None:
    """Update the waiting runs of changed jobs, whose address may have been corrected."""
    table = ctx.tables.destination_queue_by_job
    for row in outdated_rows(ctx, ctx.tables.destination_timers, table):
        if (run := _listed_run(ctx, RUN_ID_AT["destination_queue_by_job"](row), table, row)) is not None:
            supersede(ctx, run)
