"""Notes what ends, for settling.py: in order, so that the tick's path writes nothing by job.

lifecycle.py calls `note_birth` and `note_change` for every run that begins or changes, lateness.py `note_waiting`;
an update and a resume call `maybe_note_spent`.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.model.limits import LATE_NOTED_MS
from statemachine.model.records import FINAL_STATES, Ending, EndingKind, Job, Run, RunState
from statemachine.store.apply_context import Work
from statemachine.store.keys import run_id_of

WAITING = "waiting"
"""The reason in what is told of a run that is late, and has not begun."""


def note_birth(work: Work, run: Run) -> None:
    """A run may begin as skipped."""
    if run.state is RunState.SKIPPED:
        _note(work, run, "ended")


def note_change(work: Work, before: Run, run: Run) -> None:
    """Called with every change of a run: most of them end nothing."""
    if run.state in FINAL_STATES:
        _note(work, run, "ended", late_ms=_late_ms(before, run))
    elif run.state is RunState.RETRYING:
        _note(work, run, "retried", late_ms=_late_ms(before, run))
    elif before.state in FINAL_STATES:
        _note(work, before, "reopened")
    elif run.state is RunState.RUNNING:
        late_ms = _late_ms(before, run)
        if late_ms is not None and late_ms >= LATE_NOTED_MS:
            _note(work, run, "started", late_ms=late_ms)


def note_waiting(work: Work, run: Run, late_ms: int) -> None:
    """A run that waits is late already."""
    _note(work, replace(run, reason=WAITING), "waiting", late_ms=late_ms)


def maybe_note_spent(work: Work, job: Job) -> None:
    """A change has left no tick to a job that goes when it is over: there may be no run either whose end would tell."""
    if job.after_completion == "delete" and job.first_due_ms is None:
        request_completion_check(work, job)


def request_completion_check(work: Work, job: Job) -> None:
    """Make a later renewal check whether the job is complete."""
    no_run = run_id_of(job.job_id, 0)
    work.note_ending(Ending(run_id=no_run, kind="spent", state=RunState.SCHEDULED, at_ms=work.now_ms))


def _note(work: Work, run: Run, kind: EndingKind, late_ms: int | None = None) -> None:
    work.note_ending(
        Ending(
            run_id=run.run_id,
            kind=kind,
            state=run.state,
            at_ms=work.now_ms if run.finished_ms is None else run.finished_ms,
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
