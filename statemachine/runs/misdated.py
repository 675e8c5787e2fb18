"""Recognize runs that were written while the cluster's time was wrongly ahead, and bring them back to the present.

No record of the wrong time is needed: a timestamp that lies in the future can only come from it.
"""

from typing import Any

from msgspec.structs import replace

from statemachine.model.limits import MISDATED_AFTER_MS
from statemachine.model.records import FINAL_STATES, Run, RunKind, RunState, SkipReason
from statemachine.protocol.events import WithdrawRequested
from statemachine.runs.finished_queue import record_removal
from statemachine.runs.lifecycle import has_timer, move_times, timer_ms
from statemachine.store.apply_context import ApplyContext
from statemachine.store.schedule_cursor import notify_bucket_owner

_STAMPS = ("created_ms", "claimed_ms", "started_ms", "finished_ms", "grace_from_ms")
_UNSTARTED = (RunState.SKIPPED, RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED)


def is_future(stamp_ms: int | None, now_ms: int) -> bool:
    """Return whether a timestamp is further ahead of `now_ms` than clock skew can explain."""
    return stamp_ms is not None and stamp_ms > now_ms + MISDATED_AFTER_MS


def last_stamp_ms(run: Run) -> int:
    waited_ms = 0 if run.destination_wait is None else run.destination_wait.joined_ms
    edited_ms = run.grace_from_ms or 0
    return max(run.created_ms, run.claimed_ms or 0, run.started_ms or 0, run.finished_ms or 0, waited_ms, edited_ms)


def is_unused_tick(run: Run) -> bool:
    """Return whether the record is a skip or an unstarted run of a tick, which may therefore still run."""
    is_untouched = not (run.attempts or run.retries or run.destination_wait) and (
        run.fan_out is None or not run.fan_out.total
    )
    return run.kind is RunKind.SCHEDULED and run.state in _UNSTARTED and is_untouched


def is_misdated(run: Run, now_ms: int) -> bool:
    """Return whether `redate` would change the run. The results of attempts stay as they were recorded."""
    if is_unused_tick(run):
        return is_future(last_stamp_ms(run), now_ms)
    heartbeat_ms = 0 if run.lease is None else run.lease.until_ms - run.lease.heartbeat_ms
    if run.ending is not None:  # The lock of a call can last for longer than one lease.
        heartbeat_ms = min(heartbeat_ms, run.ending.attempt.finished_ms or 0)
    return run.state not in FINAL_STATES and is_future(max(last_stamp_ms(run), run.release_ms, heartbeat_ms), now_ms)


def ready_ms(ctx: ApplyContext, run: Run) -> int:
    """Return the release time of a run's next attempt, which must not wait for a tick that ran too early."""
    return ctx.now_ms if is_future(run.release_ms, ctx.now_ms) else run.release_ms


def redate(ctx: ApplyContext, run: Run) -> None:
    """Delete a misdated skip, or move the timestamps and timers of a misdated run back.

    The row of a skip must not be the one that stores its job's next tick.
    """
    stamps: dict[str, Any] = {name: ctx.now_ms for name in _STAMPS if (getattr(run, name) or 0) > ctx.now_ms}
    if run.state is RunState.SKIPPED and not run.token:
        ctx.rows(run.job_id).delete_tick(run.due_ms)
        ctx.drop_run(run)
        record_removal(ctx, replace(run, **stamps))
    elif run.state is RunState.SKIPPED:
        # The record keeps its fencing token, and Fire re-arms it.
        ctx.put_changed_run(replace(run, reason=SkipReason.SUPERSEDED.value, **stamps))
    elif is_unused_tick(run):
        ctx.put_run(replace(run, **stamps))
    else:
        moved = replace(run, **stamps, **_timers(run, ctx.now_ms))
        move_times(ctx, run, moved)
        if has_timer(moved):
            notify_bucket_owner(ctx, run.job_id, timer_ms(moved))
        elif run.state is RunState.CLAIMED:  # Its holder waits for the old release time.
            ctx.emit(str(run.node), WithdrawRequested(run_id=run.run_id, token=run.token))


def _timers(run: Run, now_ms: int) -> dict[str, Any]:
    """Return the run's timers as if its last change had happened now."""
    shift_ms = max(last_stamp_ms(run) - now_ms, 0)

    def back(at_ms: int) -> int:
        return at_ms - shift_ms if at_ms - shift_ms >= now_ms else at_ms  # Otherwise it was set at the right time.

    timers = {name: getattr(run, name) for name in ("retry_at_ms", "start_by_ms", "end_by_ms")}
    fields: dict[str, Any] = {name: back(at_ms) for name, at_ms in timers.items() if at_ms is not None}
    if (lease := run.lease) is not None:
        ends_ms = back(lease.ends_ms)
        until_ms = min(now_ms + lease.heartbeat_ms, ends_ms)
        fields["lease"] = replace(lease, until_ms=until_ms, ends_ms=ends_ms, times_out=until_ms == ends_ms)
    if (wait := run.destination_wait) is not None:
        times = {"since_ms": min(wait.since_ms, now_ms), "joined_ms": now_ms, "next_ms": 0}
        fields["destination_wait"] = replace(wait, **times)
    return fields | {"release_ms": min(run.release_ms, now_ms)}
