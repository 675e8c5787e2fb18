"""Findings about excluded days and moved ticks."""

from node.base.clock import instant
from node.explain.evidence import Evidence
from node.interface.explanations import Finding
from node.policy.calendar_warnings import warnings_of, why_not_moved
from node.policy.moved_ticks import MovedSchedule
from node.policy.timeline import due_ms_of, schedule_of
from statemachine.model.records import Job


def calendar_warnings(evidence: Evidence) -> list[Finding]:
    found = warnings_of(evidence.view, evidence.job, evidence.now_ms)
    return [Finding(code=one.code, severity="warning", message=one.message, remedy=one.remedy) for one in found]


def calendar_finding(evidence: Evidence, tick_ms: int) -> Finding:
    """Explain a tick that is skipped as `calendar`."""
    if (moved := _move_finding(evidence, tick_ms)) is not None:
        return moved
    names = evidence.calendars_excluding(tick_ms) or evidence.calendars_excluding(due_ms_of(evidence.job, tick_ms))
    if not names:
        return Finding(code="calendar", severity="info", message="A calendar excluded that day, but no longer does.")
    return Finding(
        code="calendar",
        severity="info",
        message=f"Calendar {' and '.join(names)} excludes that day.",
        remedy="Change the calendar with `horae calendar set`, or run the job once regardless.",
        commands=[evidence.command("run")],
    )


def _move_finding(evidence: Evidence, tick_ms: int) -> Finding | None:
    job = _version_that_moves(evidence, tick_ms)
    schedule = None if job is None else schedule_of(job)
    if job is None or not isinstance(schedule, MovedSchedule):
        return None
    move = next(schedule.moves(tick_ms - 1, tick_ms), None)
    if move is None:
        return None
    if cause := why_not_moved(job, move.to_ms):
        message = f"That day is excluded, and the tick does not move, because {cause}."
        remedy, command = "If it must run, start it by hand.", evidence.command("run")
        return Finding(code="tick_not_moved", severity="warning", message=message, remedy=remedy, commands=[command])
    message = f"That day is excluded, so the tick moves to {instant(move.to_ms or 0)}."
    return Finding(code="tick_moved", severity="info", message=message)


def _version_that_moves(evidence: Evidence, tick_ms: int) -> Job | None:
    """Return the version that decides where a tick moves: the last before the tick, or before its early run."""
    history = evidence.view.job_history(evidence.job.job_id)
    for job in () if history is None else reversed(history.versions):
        if job.moves is None:
            if job.ticks_after_ms < tick_ms:
                return None
        elif job.moves.since_ms < tick_ms and tick_ms not in job.moves.early_ms:
            return job
    return None
