"""Quarantine: take a job out of service after it triggered a bug in the state machine.

A quarantined job fires no ticks and accepts no changes except release and delete. Dispatched attempts may finish. Its
other unfinished runs end `dead` when a batch operation reaches them, and can be redriven after the release.

This module avoids the normal lifecycle code and tolerates missing index rows: either may have caused the failure.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.model.records import FINAL_STATES, Ending, Job, Quarantine, Run, RunState
from statemachine.protocol.commands import JobReply, ReleaseQuarantine
from statemachine.protocol.events import RunsChanged, StopRequested, change_of
from statemachine.recovery.errors import best_effort
from statemachine.runs.indexes import rows_of
from statemachine.runs.lifecycle import hold, is_held, occupy
from statemachine.runs.max_runs import refund
from statemachine.store.apply_context import WATCHERS, Work
from statemachine.store.keys import bucket_of, dead_key, due_key
from statemachine.store.schedule_cursor import next_tick, stand_at, tell_owner

QUARANTINED = "quarantined"
"""Reply code of a rejected command, and the reason of an aborted run."""


def quarantine_job(work: Work, job_id: str, reason: str) -> bool:
    """Quarantine a job, or the remaining runs of a deleted one. Return False if it is already quarantined."""
    if not work.transaction.put(job_id.encode(), b"", overwrite=False, db=work.tables.quarantine):
        return False
    job = work.job(job_id)
    if job is not None:
        work.put_job(replace(job, quarantine=Quarantine(since_ms=work.now_ms, reason=reason)))
        work.count("jobs_quarantined")
    return True


def unschedule(work: Work, job_id: str) -> None:
    """Remove the job's next tick from the due index, if it is there."""
    job = work.job(job_id)
    due_ms = None if job is None else next_tick(work.transaction, work.tables, job)
    if due_ms is not None:
        work.transaction.delete(due_key(due_ms, bucket_of(job_id), job_id), db=work.tables.due)


def release_quarantine(work: Work, command: ReleaseQuarantine) -> JobReply:
    """Return a job to service. Its misfire policy decides about the ticks that it missed. Idempotent."""
    job = work.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    if job.quarantine is not None:
        job = clear_quarantine(work, job)
        work.put_job(job)
        due_ms = next_tick(work.transaction, work.tables, job)
        if due_ms is not None:
            stand_at(work, job, due_ms)
            tell_owner(work, job.job_id, due_ms)
    return JobReply(job_id=job.job_id, version=job.version)


def clear_quarantine(work: Work, job: Job) -> Job:
    """Remove a job from the quarantine index and return its record without the mark. The caller stores it."""
    work.transaction.delete(job.job_id.encode(), db=work.tables.quarantine)
    work.count("jobs_quarantined", -1)
    return replace(job, quarantine=None)


def abort_run(work: Work, run_id: str) -> None:
    """End a run of a quarantined job as `dead` and free its slot. Missing and finished runs are ignored."""
    run = work.run(run_id)
    if run is None or run.state in FINAL_STATES:
        return
    with best_effort():  # The healer removes any rows that remain, after the release.
        _remove_index_rows(work, run)
    if run.budget_id is not None and not run.attempts and not is_held(run) and run.lease is None:
        with best_effort():
            refund(work, run)
        run = replace(run, budget_id=None)
    dead = replace(
        run,
        state=RunState.DEAD,
        reason=QUARANTINED,
        finished_ms=work.now_ms,
        retry_at_ms=None,
        lease=None,
        stop=None,
        parked=False,
    )
    work.put_run(dead)
    with best_effort():
        work.emit(WATCHERS, RunsChanged(changes=(change_of(dead),)))
    work.note_ending(Ending(run_id=run_id, kind="ended", state=dead.state, at_ms=work.now_ms, reason=QUARANTINED))
    work.transaction.put(dead_key(run.team, run_id), b"", db=work.tables.dead_runs)
    work.count("runs_dead")
    work.count_dead(run.team)


def _remove_index_rows(work: Work, run: Run) -> None:
    for table, key, _ in rows_of(run):
        if table == "waiting":
            work.waiting.discard(key)
        else:
            work.transaction.delete(key, db=getattr(work.tables, table))
        if table == "claims" and run.node is not None:
            work.emit(run.node, StopRequested(run_id=run.run_id, token=run.token))
            hold(work, run, -1)
        elif table == "timers":
            occupy(work, run, -1)
