"""Notes what ends, for settling.py: in order, so that the tick's path writes nothing by job.

lifecycle.py calls `note_birth` and `note_change` for every run that begins or changes, lateness.py `note_waiting`;
an update and a resume call `maybe_note_spent`.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.model.limits import LATE_NOTED_MS
from statemachine.model.records import FINAL_STATES, Job, RollupEntry, RollupKind, Run, RunState
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import run_id_of

WAITING = "waiting"
"""The reason in what is told of a run that is late, and has not begun."""


def note_birth(ctx: ApplyContext, run: Run) -> None:
    """A run may begin as skipped."""
    if run.state is RunState.SKIPPED:
        _note(ctx, run, "ended")


def note_change(ctx: ApplyContext, before: Run, run: Run) -> None:
    """Called with every change of a run: most of them end nothing."""
    if run.state in FINAL_STATES:
        _note(ctx, run, "ended", late_ms=_late_ms(before, run))
    elif run.state is RunState.RETRYING:
        _note(ctx, run, "retried", late_ms=_late_ms(before, run))
    elif before.state in FINAL_STATES:
        _note(ctx, before, "reopened")
    elif run.state is RunState.RUNNING:
        late_ms = _late_ms(before, run)
        if late_ms is not None and late_ms >= LATE_NOTED_MS:
            _note(ctx, run, "started", late_ms=late_ms)


def note_waiting(ctx: ApplyContext, run: Run, late_ms: int) -> None:
    """A run that waits is late already."""
    _note(ctx, replace(run, reason=WAITING), "waiting", late_ms=late_ms)


def maybe_note_spent(ctx: ApplyContext, job: Job) -> None:
    """A change has left no tick to a job that goes when it is over: there may be no run either whose end would tell."""
    if job.after_completion == "delete" and job.first_due_ms is None:
        request_completion_check(ctx, job)


def request_completion_check(ctx: ApplyContext, job: Job) -> None:
    """Make a later renewal check whether the job is complete."""
    no_run = run_id_of(job.job_id, 0)
    ctx.note_ending(RollupEntry(run_id=no_run, kind="spent", state=RunState.SCHEDULED, at_ms=ctx.now_ms))


def _note(ctx: ApplyContext, run: Run, kind: RollupKind, late_ms: int | None = None) -> None:
    ctx.note_ending(
        RollupEntry(
            run_id=run.run_id,
            kind=kind,
            state=run.state,
            at_ms=ctx.now_ms if run.finished_ms is None else run.finished_ms,
            reason=run.reason,
            detail=run.attempts[-1].detail if run.attempts else None,
            attempt=run.attempt,
            count=run.count,
            late_ms=late_ms,
        )
    )


def _late_ms(before: Run, run: Run) -> int | None:
    """Only the first start can be late: retries wait for their backoff. It is told by what takes it out of
    `claimed`, so once; and not if it was told while the run waited."""
    if before.late_noted or before.state is not RunState.CLAIMED or before.has_started or run.started_ms is None:
        return None
    return run.started_ms - run.release_ms
