"""Quarantine: take a job out of service after it triggered a bug in the state machine.

A quarantined job fires no ticks and accepts no changes except release and delete. Dispatched attempts may finish. Its
other unfinished runs end `dead` when a batch operation reaches them, and can be redriven after the release.

This module avoids the normal lifecycle code and tolerates missing index rows: either may have caused the failure.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.model.records import FINAL_STATES, Job, Quarantine, RollupEntry, Run, RunState
from statemachine.protocol.commands import JobReply, ReleaseQuarantine
from statemachine.protocol.events import RunsChanged, StopRequested, change_of
from statemachine.recovery.errors import best_effort
from statemachine.runs.indexes import rows_of
from statemachine.runs.lifecycle import hold, is_held, count_detached
from statemachine.runs.max_runs import refund
from statemachine.store.apply_context import WATCHERS, ApplyContext
from statemachine.store.keys import bucket_of, dead_key, due_key
from statemachine.store.schedule_cursor import next_tick, set_next_due, notify_bucket_owner

QUARANTINED = "quarantined"
"""Reply code of a rejected command, and the reason of an aborted run."""


def quarantine_job(ctx: ApplyContext, job_id: str, reason: str) -> bool:
    """Quarantine a job, or the remaining runs of a deleted one. Return False if it is already quarantined."""
    if not ctx.transaction.put(job_id.encode(), b"", overwrite=False, db=ctx.tables.quarantine):
        return False
    job = ctx.job(job_id)
    if job is not None:
        ctx.put_job(replace(job, quarantine=Quarantine(since_ms=ctx.now_ms, reason=reason)))
        ctx.count("jobs_quarantined")
    return True


def unschedule(ctx: ApplyContext, job_id: str) -> None:
    """Remove the job's next tick from the due index, if it is there."""
    job = ctx.job(job_id)
    due_ms = None if job is None else next_tick(ctx.transaction, ctx.tables, job)
    if due_ms is not None:
        ctx.transaction.delete(due_key(due_ms, bucket_of(job_id), job_id), db=ctx.tables.due)


def release_quarantine(ctx: ApplyContext, command: ReleaseQuarantine) -> JobReply:
    """Return a job to service. Its misfire policy decides about the ticks that it missed. Idempotent."""
    job = ctx.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    if job.quarantine is not None:
        job = clear_quarantine(ctx, job)
        ctx.put_job(job)
        due_ms = next_tick(ctx.transaction, ctx.tables, job)
        if due_ms is not None:
            set_next_due(ctx, job, due_ms)
            notify_bucket_owner(ctx, job.job_id, due_ms)
    return JobReply(job_id=job.job_id, version=job.version)


def clear_quarantine(ctx: ApplyContext, job: Job) -> Job:
    """Remove a job from the quarantine index and return its record without the mark. The caller stores it."""
    ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.quarantine)
    ctx.count("jobs_quarantined", -1)
    return replace(job, quarantine=None)


def abort_run(ctx: ApplyContext, run_id: str) -> None:
    """End a run of a quarantined job as `dead` and free its slot. Missing and finished runs are ignored."""
    run = ctx.run(run_id)
    if run is None or run.state in FINAL_STATES:
        return
    with best_effort():  # Repair removes any remaining rows after the quarantine is released.
        _remove_index_rows(ctx, run)
    if run.budget_id is not None and not run.attempts and not is_held(run) and run.lease is None:
        with best_effort():
            refund(ctx, run)
        run = replace(run, budget_id=None)
    dead = replace(
        run,
        state=RunState.DEAD,
        reason=QUARANTINED,
        finished_ms=ctx.now_ms,
        retry_at_ms=None,
        lease=None,
        stop=None,
        parked=False,
    )
    ctx.put_run(dead)
    with best_effort():
        ctx.emit(WATCHERS, RunsChanged(changes=(change_of(dead),)))
    ctx.add_rollup_entry(RollupEntry(run_id=run_id, kind="ended", state=dead.state, at_ms=ctx.now_ms, reason=QUARANTINED))
    ctx.transaction.put(dead_key(run.team, run_id), b"", db=ctx.tables.dead_runs)
    ctx.count("runs_dead")
    ctx.count_dead(run.team)


def _remove_index_rows(ctx: ApplyContext, run: Run) -> None:
    for table, key, _ in rows_of(run):
        if table == "waiting":
            ctx.waiting.discard(key)
        else:
            ctx.transaction.delete(key, db=getattr(ctx.tables, table))
        if table == "claims" and run.node is not None:
            ctx.emit(run.node, StopRequested(run_id=run.run_id, token=run.token))
            hold(ctx, run, -1)
        elif table == "timers":
            count_detached(ctx, run, -1)
