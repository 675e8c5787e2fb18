"""The Reschedule command: correct or report next ticks that are not what their schedules give.

The leader evaluates the schedules (node/policy/next_tick.py). See "Next ticks" in DESIGN.md.
"""

from operator import attrgetter
from typing import Any

from msgspec.structs import asdict, replace

from statemachine.jobs.delete import restore_job
from statemachine.jobs.pause import put_next_version
from statemachine.jobs.skips import collides, is_skip_from, record_skip
from statemachine.model.health import WRONG_NEXT_TICK
from statemachine.model.records import EarlierSchedule, Job, JobError, SkipReason
from statemachine.protocol.codec import encode
from statemachine.protocol.commands import Reschedule, RescheduleItem, RescheduleReply
from statemachine.runs.abort import QUARANTINED
from statemachine.runs.finished_queue import maybe_request_completion_check
from statemachine.runs.misdated import is_future, is_misdated, is_unused_tick, redate
from statemachine.runs.ticks.withdrawals import withdraw, withdraw_undue_ticks
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_health import clear_late, mark_late, read_error
from statemachine.store.job_rows import pack_row
from statemachine.store.keys import job_id_of, run_id_of
from statemachine.store.schedule_cursor import (
    clear_next_due,
    first_unrecorded,
    last_version,
    next_tick,
    notify_bucket_owner,
    set_next_due,
    tick_row,
)
from statemachine.store.tables import TICK_CHECK_KEY


def reschedule(ctx: ApplyContext, command: Reschedule) -> RescheduleReply:
    """Apply each item and return one code per item."""
    if ctx.is_clock_skewed(command.now_ms):
        return RescheduleReply(code="clock_off")
    if command.checked is not None:
        ctx.transaction.put(TICK_CHECK_KEY, encode(command.checked), db=ctx.tables.meta)
    return RescheduleReply(codes=tuple([_apply(ctx, item) for item in ctx.each(command.items, attrgetter("job_id"))]))


def was_deleted_early(job: Job, next_ms: int | None, now_ms: int) -> bool:
    """Return whether a job completed and was deleted at a time that has not come yet. `next_ms` is its next tick."""
    return job.after_completion == "delete" and next_ms is None and is_future(job.deleted_ms, now_ms)


def _apply(ctx: ApplyContext, item: RescheduleItem) -> str:
    if ctx.is_quarantined(item.job_id):
        return QUARANTINED
    job = ctx.job(item.job_id) or last_version(ctx.transaction, ctx.tables, item.job_id)
    if job is None:
        return "unknown_job"
    stored_ms = first_unrecorded(ctx.transaction, ctx.tables, job)
    if job.version != item.version or (item.action in ("move", "rewind") and stored_ms != item.stored_ms):
        return "not_due"
    if item.skip is not None and not is_skip_from(item.skip, item.skip.from_ms, ctx.now_ms):
        return "malformed"
    if item.action == "move" and _is_fired(ctx, job, item):
        return "malformed"
    if job.deleted_ms is not None:
        if item.action != "rewind" or not was_deleted_early(job, stored_ms, ctx.now_ms):
            return "unknown_job"
        if not restore_job(ctx, job):
            return "name_taken"
        job = replace(job, deleted_ms=None, is_completed=False)
    if item.default_grace_s is not None:
        job = replace(job, misfire_grace_s=item.default_grace_s, has_long_default_grace=True)
        ctx.put_job(job)
        if (due_ms := next_tick(ctx.transaction, ctx.tables, job)) is not None:
            set_next_due(ctx, job, due_ms)  # The grace is part of the row's timing.
    if item.action in ("move", "rewind"):
        job, stored_ms = _correct(ctx, job, item), item.next_ms
    _redate_runs(ctx, job, item, stored_ms)
    if item.skip is not None and not collides(ctx, job.job_id, item.skip):
        record_skip(ctx, job, item.skip, pack_row(0, None))
    _update_health(ctx, job, item)
    return "ok"


def _is_fired(ctx: ApplyContext, job: Job, item: RescheduleItem) -> bool:
    """Return whether this version has already fired the item's next tick or a later one."""
    return tick_row(ctx.transaction, ctx.tables, replace(job, first_due_ms=item.next_ms)) is not None


def _correct(ctx: ApplyContext, job: Job, item: RescheduleItem) -> Job:
    """Store the item's next tick, and return the job."""
    if item.action == "rewind":
        withdraw_undue_ticks(ctx, job.job_id, SkipReason.SUPERSEDED)
        job = ctx.listed_job(job.job_id)  # A refund of `max_runs` may have changed it.
    clear_next_due(ctx, job)
    row = None if job.paused_ms is not None else tick_row(ctx.transaction, ctx.tables, job)
    if item.action == "rewind":
        stamps = {name: getattr(job, name) for name in ("created_ms", "paused_ms", "ticks_after_ms", "stopped_ms")}
        fields: dict[str, Any] = {name: ctx.now_ms for name, at_ms in stamps.items() if (at_ms or 0) > ctx.now_ms}
        if "ticks_after_ms" in fields:  # The edit was made at the wrong time, and so were the ends of these.
            fields["earlier_schedules"] = _ended_by(job, ctx.now_ms)
        times = {} if item.times is None else asdict(item.times)
        job = put_next_version(ctx, job, "reschedule", None, first_due_ms=item.next_ms, **fields, **times)
    elif row is None:
        ctx.put_job(job := replace(job, first_due_ms=item.next_ms))
    else:
        ctx.rows(job.job_id).put_tick(row.due_ms, pack_row(job.version, item.next_ms))
    if (next_ms := next_tick(ctx.transaction, ctx.tables, job)) is not None:
        set_next_due(ctx, job, next_ms)
        notify_bucket_owner(ctx, job.job_id, next_ms)
    maybe_request_completion_check(ctx, replace(job, first_due_ms=item.next_ms))
    ctx.count("next_ticks_corrected")
    return job


def _ended_by(job: Job, at_ms: int) -> tuple[EarlierSchedule, ...] | None:
    earlier = job.earlier_schedules or ()
    return tuple([one._replace(until_ms=min(one.until_ms, at_ms)) for one in earlier if one.after_ms < at_ms]) or None


def _redate_runs(ctx: ApplyContext, job: Job, item: RescheduleItem, next_ms: int | None) -> None:
    for run_id in item.run_ids:
        run = ctx.run(run_id) if job_id_of(run_id) == job.job_id else None
        if run is None or not is_misdated(run, ctx.now_ms):
            continue
        if is_unused_tick(run):
            if item.action != "rewind" and (next_ms is None or run.due_ms < next_ms):
                continue  # The schedule has passed this tick, so its record must stay.
            if item.action == "rewind" and run.first_release_ms > ctx.now_ms:
                withdraw(ctx, run, SkipReason.SUPERSEDED)  # It may lie below ticks that ran at the wrong time.
                run = ctx.listed_run(run_id)
        redate(ctx, run)


def _update_health(ctx: ApplyContext, job: Job, item: RescheduleItem) -> None:
    if item.action == "report":
        # No run has this id, so the job stays late until the leader finds its next tick correct.
        cause = JobError(run_id=run_id_of(job.job_id, 0), at_ms=ctx.now_ms, reason=WRONG_NEXT_TICK, detail=item.detail)
        mark_late(ctx, job, cause)
    elif (late := read_error(ctx.transaction, ctx.tables.late_jobs, job.job_id)) is not None and (
        late.reason == WRONG_NEXT_TICK or is_future(late.at_ms, ctx.now_ms)
    ):
        clear_late(ctx, job)
