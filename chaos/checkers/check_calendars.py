"""Days off: no run is made of a tick on one, and none is skipped for one on any other, as the calendars were then."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.history.calendar_oracle import ClosedDays
from chaos.history.events import CalendarSet, Fired, History, Violation
from chaos.history.tick_oracle import ticks_of
from node.interface import SkipReason

COUNTS_S = 20.0
"""A change of a calendar counts for what is proposed from then on; what was proposed before may be applied so much
later: a proposal is given up then."""


def days_off_are_kept(history: History) -> Iterator[Violation]:
    """I2: no tick became a run on a day that was excluded by every version of a calendar of its job that counted when
    it was fired, and none was skipped for a calendar whose versions all leave its day alone."""
    closed = ClosedDays(history)
    jobs = {job.job_id: job for state in history.states for job in state.jobs.values() if job.exclude_calendars}
    for entry in history.truth:
        if not isinstance(entry, Fired) or entry.job_id not in jobs or entry.at_s is None:
            continue
        job, since_s = jobs[entry.job_id], entry.at_s - COUNTS_S
        for due_ms in entry.runs_ms:
            if not closed.may_be_open(job, due_ms, since_s, entry.at_s):
                what = f"job {job.job_id}: {due_ms} was fired at index {entry.index}, on a day that is excluded"
                yield Violation(promise="I2", what=what)
        for from_ms, until_ms, _, reason in entry.skips:
            if not reason.startswith(SkipReason.CALENDAR):
                continue
            for due_ms in ticks_of(job.expressions, job.tz, from_ms, until_ms):
                if not closed.may_be_closed(job, due_ms, since_s, entry.at_s):
                    what = f"job {job.job_id}: {due_ms} was skipped at index {entry.index}, on a day that is open"
                    yield Violation(promise="I2", what=what)


def calendars_are_kept(history: History) -> Iterator[Violation]:
    """I5: a calendar that was acknowledged was set, at that version; and its versions count up by one."""
    known = {(entry.name, entry.version) for entry in history.truth if isinstance(entry, CalendarSet)}
    for operation in history.operations:
        if operation.kind != "calendar" or operation.answer != "ok" or operation.version is None:
            continue
        # Whoever reads it back may find what another client has made of it since.
        if not {(operation.subject, version) for version in range(1, operation.version + 1)} <= known:
            what = f"calendar {operation.subject} was acknowledged as version {operation.version}, never set"
            yield Violation(promise="I5", what=what)
