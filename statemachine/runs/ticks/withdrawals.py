"""Take back the runs of ticks that were fired ahead. Until a tick is due, it counts as unfired.

A job has few such runs, so its change visits them all. A withdrawn run is skipped, and keeps its fencing token in case
the job fires the tick again.
"""

from collections.abc import Iterator
from itertools import islice, takewhile

from msgspec.structs import replace

from statemachine.model.limits import TICKS_AHEAD_MAX, TIME_MS_MAX
from statemachine.model.records import Job, Run, RunState, SkipReason, Withdrawal
from statemachine.model.transitions import Transition
from statemachine.runs.lifecycle import change, is_held, reason_code, skip
from statemachine.runs.ticks.creation import rearm, scheduled_run
from statemachine.runs.ticks.rows import runs_between
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import run_id_of
from statemachine.store.schedule_cursor import is_range


def withdraw_for_edit(ctx: ApplyContext, job: Job) -> None:
    """Withdraw the ticks that are not due at the edit that has made `job`. Its timeline decides on them again."""
    edit_ms = max(job.updated_ms, job.ticks_after_ms)
    # A tick that still waits for its jitter is in an earlier schedule, from which it is fired again.
    after_ms = job.earlier_schedules[0].after_ms if job.earlier_schedules else edit_ms
    for run in list(filter(None, _newest_runs(ctx, job.job_id, after_ms + 1))):
        if run.due_ms > edit_ms and run.reason != SkipReason.SUPERSEDED and _is_provisional(run, job):
            _skip_again(ctx, ctx.listed_job(job.job_id), run, SkipReason.SUPERSEDED.value)  # It may be no tick now.
        elif run.first_release_ms > edit_ms:
            withdraw(ctx, run, SkipReason.SUPERSEDED)


def withdraw_undue_ticks(ctx: ApplyContext, job_id: str, reason: SkipReason) -> int | None:
    """Withdraw the ticks that are not due yet. Return the first, to which the job's cursor must go back."""
    undue = takewhile(lambda run: run is not None and not _is_settled(run, ctx.now_ms), _newest_runs(ctx, job_id, 0))
    runs = list(filter(None, undue))
    return min([run.due_ms for run in runs if withdraw(ctx, run, reason)], default=None)


def refire(ctx: ApplyContext, job: Job, before: Run, run: Run) -> None:
    """Put `run` in the place of the record that its tick has already, if that record is a withdrawn one."""
    if is_held(before) and before.withdrawal is not None:
        ctx.put_run(replace(before, withdrawal=before.withdrawal._replace(refired_ms=run.release_ms)))
    elif _is_provisional(before, job):
        rearmed = rearm(ctx, before, run)
        if run.state is RunState.QUEUED:
            change(ctx, rearmed, Transition.RELEASE)


def _is_provisional(run: Run, job: Job) -> bool:
    """Return whether an earlier version of the job made the record ahead of time, and nothing has come of it."""
    if run.job_version == job.version or run.retries or is_range(run):
        return False
    if run.state is RunState.SKIPPED:
        return run.reason in (SkipReason.SUPERSEDED, SkipReason.PAUSED, SkipReason.CALENDAR)
    return run.withdrawal is not None and run.state in (RunState.SCHEDULED, RunState.QUEUED)


def skip_withdrawn_tick(ctx: ApplyContext, job: Job, due_ms: int, reason: str) -> None:
    """Give a tick that was withdrawn, and is skipped after all, the reason for that. It may have been missed."""
    run = ctx.run(run_id_of(job.job_id, due_ms))
    if run is None:
        return
    if run.is_withdrawn:
        ctx.put_run(replace(run, withdrawal=Withdrawal(SkipReason(reason_code(reason)))))
    elif run.reason not in (reason, SkipReason.CALENDAR) and _is_provisional(run, job):
        _skip_again(ctx, job, run, reason)


def _skip_again(ctx: ApplyContext, job: Job, run: Run, reason: str) -> None:
    """Change the reason of a provisional record, through the transitions that keep its job's statistics right."""
    skip(ctx, rearm(ctx, run, scheduled_run(ctx, job, run.run_id, run.due_ms, run.first_release_ms)), reason)


def _newest_runs(ctx: ApplyContext, job_id: str, from_ms: int) -> Iterator[Run | None]:
    return islice(runs_between(ctx, job_id, None, from_ms, TIME_MS_MAX), TICKS_AHEAD_MAX)


def _is_settled(run: Run, now_ms: int) -> bool:
    """Return whether a record is the last word on its tick."""
    if is_range(run):
        return True
    was_skipped_as_withdrawn = run.state is RunState.SKIPPED and run.reason == SkipReason.SUPERSEDED
    if was_skipped_as_withdrawn or run.is_withdrawn:
        return False
    return run.first_release_ms <= now_ms


def withdraw(ctx: ApplyContext, run: Run, reason: SkipReason) -> bool:
    """Take back a tick's run unless its work may have begun. Return whether that has made the tick unfired."""
    ctx.items += 1
    if run.retries or run.is_withdrawn:
        return False
    if is_held(run):  # Only the holder knows whether it has started. If not, it hands the run back (supersede.py).
        ctx.put_run(replace(run, withdrawal=Withdrawal(reason)))
        return True
    if run.state in (RunState.SCHEDULED, RunState.QUEUED) and run.fan_out is None:
        skip(ctx, run, reason.value)
        return True
    return False
