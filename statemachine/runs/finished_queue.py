"""Append run results to the `ended` queue for history/rollup.py, so that the hot path needs no per-job writes."""

from math import ceil

from msgspec.structs import replace

from statemachine.model.health import WAITING
from statemachine.model.limits import LATE_THRESHOLD_MS
from statemachine.model.records import FINAL_STATES, UNAVAILABLE, Job, RollupEntry, RollupKind, Run, RunKind, RunState
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_health import read_stats
from statemachine.store.schedule_cursor import request_completion_check

_GAVE_UP = ("misfire", "deadline", "node_unavailable")
"""The reasons with which a run ends because it has waited too long."""


def record_creation(ctx: ApplyContext, run: Run) -> None:
    """Queue an entry for a run that is created as skipped."""
    _record(ctx, run, "ended")


def record_removal(ctx: ApplyContext, run: Run) -> None:
    """Queue an entry that takes a skip out of the statistics again."""
    _record(ctx, run, "reopened")


def record_change(ctx: ApplyContext, before: Run, run: Run) -> None:
    """Queue an entry if a state change affects statistics or notifications."""
    if before.late_noted:
        _record_start_delay(ctx, run, _late_ms(replace(before, late_noted=False), run))
    if run.state in FINAL_STATES:
        if run.reason is not None and run.reason.startswith(_GAVE_UP):
            _record_never_started(ctx, run)
        _record(ctx, run, "node_ended" if run.kind is RunKind.NODE else "ended", late_ms=_late_ms(before, run))
    elif run.state is RunState.RETRYING:
        _record(ctx, run, "retried", late_ms=_late_ms(before, run))
    elif before.state in FINAL_STATES and run.kind is not RunKind.NODE:
        _record(ctx, before, "reopened")
    elif run.state is RunState.RUNNING:
        late_ms = _late_ms(before, run)
        if late_ms is not None and late_ms >= LATE_THRESHOLD_MS:
            _record(ctx, run, "started", late_ms=late_ms)
        elif (before.late_noted or before.attempts) and before.state is RunState.CLAIMED:
            _record(ctx, run, "started")  # Not a late start, but its job may have been waiting for it.
        if late_ms is not None and late_ms < LATE_THRESHOLD_MS:
            _record_start_delay(ctx, run, late_ms)


def record_refused_start(ctx: ApplyContext, run: Run, started_ms: int | None) -> None:
    """Queue an entry if a claimed run started late with a call that has no result, which would otherwise report it."""
    started = replace(run, state=RunState.RUNNING, started_ms=started_ms)
    if (late_ms := _late_ms(run, started) or 0) >= LATE_THRESHOLD_MS:
        _record(ctx, started, "started", late_ms=late_ms)


def record_late_wait(ctx: ApplyContext, run: Run, late_ms: int) -> None:
    """Queue an entry for a waiting run that is already late."""
    _record(ctx, replace(run, reason=WAITING), "waiting", late_ms=late_ms)


def _record_never_started(ctx: ApplyContext, run: Run) -> None:
    """Report a run that gives up waiting as late. It would pass `late_s`, but no scan will see it again."""
    job = ctx.job(run.job_id)
    notify = None if job is None else ctx.notify_of(job)
    if notify is not None and "late" in notify.on and not (run.has_started or run.late_noted):
        record_late_wait(ctx, run, max(ctx.now_ms - run.release_ms, ceil(notify.late_s * 1000)))


def record_unavailable(ctx: ApplyContext, run: Run, error: str | None) -> None:
    """Queue a failure for a run that now waits for its destination, so that its job is failing."""
    entry = RollupEntry(run_id=run.run_id, kind="retried", state=RunState.RETRYING, at_ms=ctx.now_ms)
    detail = f"node {run.node}: {error}" if run.kind is RunKind.NODE else error
    ctx.add_rollup_entry(replace(entry, reason=UNAVAILABLE, detail=detail, attempt=run.attempt))


def maybe_request_completion_check(ctx: ApplyContext, job: Job) -> None:
    """Queue the check for a job that a change left with no future ticks, if it may be deleted or stop failing."""
    if job.first_due_ms is not None:
        return
    if job.after_completion == "delete" or read_stats(ctx.transaction, ctx.tables, job.job_id).consecutive_failures:
        request_completion_check(ctx, job.job_id)


def _record_start_delay(ctx: ApplyContext, run: Run, late_ms: int | None) -> None:
    """Queue a start delay that no other entry has, so that the percentiles cover every run."""
    if late_ms is not None:
        _record(ctx, run, "start_delay", late_ms=late_ms)


def _record(ctx: ApplyContext, run: Run, kind: RollupKind, late_ms: int | None = None) -> None:
    detail = run.attempts[-1].detail if run.attempts else None
    if run.kind is RunKind.NODE:
        detail = f"node {run.node}: {detail}" if detail else f"node {run.node}"
    ctx.add_rollup_entry(
        RollupEntry(
            run_id=run.run_id,
            kind=kind,
            state=run.state,
            at_ms=ctx.now_ms if run.finished_ms is None else run.finished_ms,
            reason=run.reason,
            detail=detail,
            attempt=run.attempt,
            count=run.count,
            late_ms=late_ms,
        )
    )


def _late_ms(before: Run, run: Run) -> int | None:
    """Return the start delay when a run's first attempt leaves `claimed`, unless it was already reported.

    Retries are never late, because they wait for their backoff. Nor are runs that have waited for their destination.
    """
    if before.late_noted or before.state is not RunState.CLAIMED or before.has_started or run.started_ms is None:
        return None
    return None if before.destination_wait else run.started_ms - run.release_ms
