"""The Fire command: create the runs of due ticks and advance the job's schedule, atomically.

Each item is a compare-and-set on the job's row in `due`. A duplicate, a late item or one from a former bucket owner
changes nothing, so every tick is recorded exactly once.
"""

from functools import partial
from itertools import groupby, islice
from operator import attrgetter

from msgspec.structs import replace

from statemachine.jobs.post_run import maybe_remove
from statemachine.jobs.skips import collides, is_valid_skip, record_skip
from statemachine.model.limits import (
    BURST_AHEAD_MAX_MS,
    CATCH_UP_PARKED_MAX,
    FIRE_SKIPS_MAX,
    JOB_ID_LENGTH_MAX,
    TIME_MS_MAX,
)
from statemachine.model.records import FINAL_STATES, Job, RunState, SkipReason
from statemachine.protocol.commands import FIRE_RUNS_MAX, Fire, FireItem, FireReply, FireRun
from statemachine.runs.abort import QUARANTINED
from statemachine.runs.lanes import lane_of
from statemachine.runs.lifecycle import activate, create, reason_code
from statemachine.runs.max_runs import fire_within_limit
from statemachine.runs.misdated import is_unused_tick
from statemachine.runs.overlap.admission import apply_overlap_policy, is_behind
from statemachine.runs.overlap.early_release import is_out_of_order, may_release_early
from statemachine.runs.scopes import parked_keys_of_job
from statemachine.runs.ticks.creation import scheduled_run
from statemachine.runs.ticks.overdue import clear_overdue_ticks
from statemachine.runs.ticks.withdrawals import refire
from statemachine.store.apply_context import ApplyContext
from statemachine.store.due_keys import tick_key
from statemachine.store.job_health import watch_overdue
from statemachine.store.job_rows import pack_row
from statemachine.store.keys import SEPARATOR, run_id_of
from statemachine.store.schedule_cursor import is_archived_tick, set_next_due
from statemachine.store.shelves import shelf_of

_is_catch_up = attrgetter("catch_up")


def fire(ctx: ApplyContext, command: Fire) -> FireReply:
    """Apply each item and return one code per item."""
    if ctx.scheduling.pause is not None:
        return FireReply(codes=("cluster_paused",) * len(command.items))
    job_ids = (item.job_id for item in command.items if 1 <= len(item.job_id) <= JOB_ID_LENGTH_MAX)
    ctx.expect_jobs(job_ids, ctx.tables.job_runs)
    items = ctx.each(command.items, attrgetter("job_id"))
    return FireReply(codes=tuple([_fire_item(ctx, command, item) for item in items]))


def _fire_item(ctx: ApplyContext, command: Fire, item: FireItem) -> str:
    if not _is_wellformed(item):
        return "malformed"
    if ctx.is_quarantined(item.job_id):
        ctx.transaction.delete(tick_key(item.expected_ms, item.job_id), db=ctx.tables.due)
        return QUARANTINED
    owner = ctx.owner(item.job_id)
    if owner.epoch != item.epoch or owner.node != command.node:
        return "stale_epoch"
    job = ctx.job(item.job_id)
    if job is not None and job.version != item.version:
        return "stale_version"
    if _is_ahead_of(ctx, item):
        return "clock_off"
    if job is not None and _must_catch_up(ctx, job, item) and _is_backlogged(ctx, job):
        return "backlog"
    if item.skips and any(collides(ctx, item.job_id, ticks) for ticks in item.skips):
        return "not_due"
    if not ctx.transaction.delete(tick_key(item.expected_ms, item.job_id), db=ctx.tables.due):
        return "not_due"
    assert job is not None, "only live jobs are in the due index"
    _shelve(ctx, job, item)
    if not advance(ctx, job, item):
        return "not_due"  # Its proposer must look again, because a refund of `max_runs` may bring the tick back.
    is_first_tick = job.version == 1 and item.expected_ms == job.first_due_ms
    if not is_first_tick and (job := ctx.job(item.job_id)) is not None:
        clear_overdue_ticks(ctx, job)
    return "ok"


def _is_ahead_of(ctx: ApplyContext, item: FireItem) -> bool:
    """Return whether the item shows that its proposer's clock is fast.

    That is the case if a tick is beyond the longest look-ahead, or a future tick is recorded as a misfire.
    """
    clock_ms = ctx.clock_ms
    assert clock_ms is not None, "an owner of buckets has had a session"
    horizon_ms = clock_ms + BURST_AHEAD_MAX_MS
    for run in item.runs:
        if run.due_ms > horizon_ms:
            return True
    return bool(item.skips) and any(
        ticks.until_ms > (clock_ms if reason_code(ticks.reason) == SkipReason.MISFIRE else horizon_ms)
        for ticks in item.skips
    )


def _must_catch_up(ctx: ApplyContext, job: Job, item: FireItem) -> bool:
    """Return whether the ticks join a backlog: they were missed, or their job keeps an overdue run."""
    if any(map(_is_catch_up, item.runs)):
        return True
    return job.misfire_policy == "catch_up" and is_behind(ctx, job, job.job_id)


def _is_backlogged(ctx: ApplyContext, job: Job) -> bool:
    """Return whether catch-up must wait because the job has too many parked runs.

    The node runs of a node that is behind do not count, because they would stop the job on the other nodes.
    """
    parked = 0
    for scope, keys in groupby(parked_keys_of_job(ctx, job.job_id), lambda key: key.partition(SEPARATOR)[0].decode()):
        count = len(list(islice(keys, CATCH_UP_PARKED_MAX + 1)))
        if scope == job.job_id or not is_behind(ctx, job, scope):
            parked += count
        if parked > CATCH_UP_PARKED_MAX:
            return True
    return False


def _shelve(ctx: ApplyContext, job: Job, item: FireItem) -> None:
    """Check the job's shelf at the first tick of each version. With every tick, an irregular job would keep moving.

    The job is normally there already, unless it was resumed, rescheduled or saved before cluster version 8.
    """
    rows = ctx.rows(job.job_id)
    is_settled = rows.shelf is not None and item.expected_ms != job.first_due_ms
    if is_settled or item.next_ms is None:
        return
    last_ms = max([run.due_ms for run in item.runs] + [ticks.until_ms for ticks in item.skips])
    rows.move_to(shelf_of(last_ms, item.next_ms))


def advance(ctx: ApplyContext, job: Job, item: FireItem) -> bool:
    """Record the item's ticks, and move the job's cursor. Return False if `max_runs` has stopped even the first."""
    if job.max_runs is not None:
        item = fire_within_limit(ctx, job, item, partial(_create_run, first_ms=item.expected_ms))
    else:
        for run in item.runs:
            _create_run(ctx, job, run, item.expected_ms)
    row = pack_row(job.version, item.next_ms)
    for run in item.runs:
        ctx.rows(job.job_id).put_tick(run.due_ms, row)
    for ticks in item.skips:
        record_skip(ctx, job, ticks, row)
    if not item.runs and all(ticks.recorded == ticks.count for ticks in item.skips):
        # No row was written, so the job itself has to store its next tick. `max_runs` may have just changed it.
        ctx.put_job(replace(ctx.job(job.job_id) or job, first_due_ms=item.next_ms))
    if item.next_ms is not None:
        set_next_due(ctx, job, item.next_ms)
    elif job.after_completion == "delete":
        _end(ctx, job.job_id, item)
    if job.max_runs is not None:
        _release_overdue(ctx, item)
    return bool(item.runs or item.skips)


def _release_overdue(ctx: ApplyContext, item: FireItem) -> None:
    """Release the overdue ticks of a job with `max_runs`.

    Near the limit, a tick is fired only after the previous one was skipped. With a second commit for each tick, a
    frequent schedule would fall further and further behind on a slow network.
    """
    for tick in item.runs:
        run = ctx.run(run_id_of(item.job_id, tick.due_ms)) if tick.release_ms < ctx.now_ms else None
        if run is not None and run.state is RunState.SCHEDULED and not is_out_of_order(ctx, run):
            apply_overlap_policy(ctx, run)


def _end(ctx: ApplyContext, job_id: str, item: FireItem) -> None:
    """Delete a job that has no further ticks, if it is complete.

    This check normally runs when the job's last run ends, but that run may have been cancelled before an update.
    """
    job = ctx.job(job_id)
    assert job is not None, "a fired job must exist"
    last = ctx.run(run_id_of(job_id, item.runs[-1].due_ms)) if item.runs else None
    if last is None or last.state in FINAL_STATES:
        maybe_remove(ctx, job)


def _create_run(ctx: ApplyContext, job: Job, tick: FireRun, first_ms: int) -> None:
    """Create a tick's run, or re-arm the one of an earlier job version. `first_ms` is the first tick of its item."""
    run_id = run_id_of(job.job_id, tick.due_ms)
    run = scheduled_run(ctx, job, run_id, tick.due_ms, tick.release_ms, catch_up=tick.catch_up)
    before = ctx.run(run_id)
    if before is None or is_unused_tick(before):  # A tick comes again after a step back of the time.
        watch_overdue(ctx, job, run_id, tick.due_ms)
    if before is None:
        if (tick.due_ms < ctx.now_ms or _may_be_rewound(ctx, job)) and is_archived_tick(ctx, job.job_id, tick.due_ms):
            return
        if run.state is RunState.QUEUED or tick.due_ms != first_ms or not may_release_early(ctx, job, run):
            create(ctx, run)
        else:
            lane = lane_of(ctx, job, run.priority)
            early = replace(run, state=RunState.QUEUED, lane=lane, rearm_release_ms=run.release_ms)
            activate(ctx, create(ctx, early))
    else:
        refire(ctx, job, before, run)


def _may_be_rewound(ctx: ApplyContext, job: Job) -> bool:
    """Return whether future ticks of the job may have run and been archived while the cluster's time was wrong."""
    return job.version > 1 and ctx.timekeeping is not None and ctx.timekeeping.epoch > 0


# Validation


def _is_wellformed(item: FireItem) -> bool:
    """Return whether the item is within the limits, starts at `expected_ms` and moves the schedule forward."""
    if not 1 <= len(item.job_id) <= JOB_ID_LENGTH_MAX or not 0 <= item.expected_ms <= TIME_MS_MAX:
        return False
    if len(item.runs) > FIRE_RUNS_MAX or len(item.skips) > FIRE_SKIPS_MAX:
        return False
    spans = []
    for run in item.runs:
        if not run.due_ms <= run.release_ms <= TIME_MS_MAX:
            return False
        spans.append((run.due_ms, run.due_ms))
    for ticks in item.skips:
        if not is_valid_skip(ticks):
            return False
        spans.append((ticks.from_ms, ticks.until_ms))
    return _is_in_order(item, spans)


def _is_in_order(item: FireItem, spans: list[tuple[int, int]]) -> bool:
    """Return whether the (first, last) ticks start at `expected_ms`, do not overlap and end before `next_ms`."""
    spans.sort()
    if not spans or spans[0][0] != item.expected_ms:
        return False
    last_ms = -1
    for from_ms, until_ms in spans:
        if from_ms <= last_ms:
            return False
        last_ms = until_ms
    return last_ms <= TIME_MS_MAX if item.next_ms is None else last_ms < item.next_ms <= TIME_MS_MAX
