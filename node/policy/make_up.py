"""Find the runs that make up for ticks that did not run, and the commands that would run the rest.

A command must never repeat work. A tick therefore counts as made up if a backfill has covered it and its run is not
known to have failed.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

from node.base.clock import instant, rfc3339
from node.base.shell import job_arguments
from node.cron.schedule import InvalidSchedule, Schedule
from node.interface.responses import MissedTicksResponse
from node.policy.excluded_days import ExcludedDays, next_allowed
from node.policy.plans import excluded_days_of
from node.policy.timeline import schedule_of, without_edits
from statemachine.model.limits import BACKFILLS_SCAN_MAX, MISSED_SPANS_MAX, TIME_MS_MAX
from statemachine.model.records import Backfill, Job, MissedTicks, Run, RunKind, RunState, TickSpan
from statemachine.queries.read_view import ReadView

REPORT_RUNS_MAX = 100
"""Runs read for each span of a report. A page of jobs can have a report for each."""
_FAILED = (RunState.DEAD, RunState.CANCELLED, RunState.SKIPPED)


@dataclass(frozen=True, kw_only=True, slots=True)
class MakeUp:
    """The runs that have made up for a span of ticks, and the ticks that are left."""

    runs: Sequence[Run] = ()
    """The backfill runs or manual runs that have done the work or are doing it, newest first."""
    failed: Sequence[Run] = ()
    """Those that ended without success, and whose work is still to do."""
    backfills: Sequence[Backfill] = ()
    """The backfills that have covered some of the ticks, or are going to."""
    commands: Sequence[str] = ()
    """The commands that run the other ticks, for at most MISSED_SPANS_MAX ranges."""


def report_missed(view: ReadView, job: Job, missed: MissedTicks) -> MissedTicksResponse:
    """Describe missed ticks, with the commands that run those which nothing has made up for."""
    commands: list[str] = []
    for span in missed.spans:
        first_ms, last_ms = due_range(view, job, span)
        runs = view.runs_of_job(job.job_id, from_ms=first_ms, to_ms=last_ms + 1, limit=REPORT_RUNS_MAX).items
        commands += make_up(view, job, span, runs).commands
    return MissedTicksResponse(
        count=missed.count,
        first_at=rfc3339(missed.spans[0].first_ms),
        last_at=rfc3339(missed.spans[-1].last_ms),
        commands=list(dict.fromkeys(commands))[-MISSED_SPANS_MAX:],
    )


def due_range(view: ReadView, job: Job, span: TickSpan) -> TickSpan:
    """Return the due times of the runs that `make_up` needs. A manual run is due when it is requested."""
    return span if _backfilled_ticks(view, job, span) else TickSpan(span.first_ms, TIME_MS_MAX)


def make_up(view: ReadView, job: Job, span: TickSpan, runs: Sequence[Run]) -> MakeUp:
    """Judge a span of ticks by the job's runs in its `due_range`, newest first."""
    ticks = _backfilled_ticks(view, job, span)
    return _by_hand(job, span, runs) if ticks is None else _by_backfill(view, job, ticks, span, runs)


@dataclass(frozen=True, slots=True)
class _Ticks:
    """The ticks that a backfill would run now."""

    schedule: Schedule
    excluded: ExcludedDays | None

    def after(self, after_ms: int) -> int:
        """Return the next tick, or a time after all ticks."""
        return next_allowed(self.schedule, self.excluded, after_ms) or TIME_MS_MAX + 1

    def within(self, span: TickSpan) -> TickSpan | None:
        """Narrow a span to its ticks. Return None if it has none."""
        first_ms = self.after(span.first_ms - 1)
        if first_ms > span.last_ms:
            return None
        return TickSpan(first_ms, self.schedule.last_between(first_ms, span.last_ms) or first_ms)


def _backfilled_ticks(view: ReadView, job: Job, span: TickSpan) -> _Ticks | None:
    """Return the job's ticks, or None if a backfill cannot run the span, as after a change of the schedule."""
    if not job.expressions:
        return None
    try:
        timeless = without_edits(job)
        ticks = _Ticks(schedule_of(timeless), excluded_days_of(view, timeless))
    except InvalidSchedule:
        return None
    is_in_schedule = all(ticks.schedule.next(tick_ms - 1) == tick_ms for tick_ms in span)
    return ticks if is_in_schedule and ticks.within(span) else None


def _by_hand(job: Job, span: TickSpan, runs: Sequence[Run]) -> MakeUp:
    """Judge ticks that only a manual run can make up for now. An earlier backfill may have done so."""
    manual = [run for run in runs if run.kind is RunKind.MANUAL]
    backfilled = [run for run in runs if run.kind is RunKind.BACKFILL and run.due_ms <= span.last_ms]
    if working := [run for run in (*manual, *backfilled) if run.state not in _FAILED]:
        return MakeUp(runs=working)
    has_new_time = job.run_at_ms is not None and job.run_at_ms > span.last_ms
    commands = [] if job.deleted_ms is not None or has_new_time else [job_command(job, "run")]
    return MakeUp(failed=[*manual, *backfilled], commands=commands)


def _by_backfill(view: ReadView, job: Job, ticks: _Ticks, span: TickSpan, runs: Sequence[Run]) -> MakeUp:
    stored = islice(view.backfills_of(job.job_id), BACKFILLS_SCAN_MAX)
    backfills = [one for one in stored if _overlaps(_reach(one), span)]
    to_come = [TickSpan(one.next_ms, one.to_ms - 1) for one in backfills if one.state == "running" and one.next_ms]
    tried = [run for run in runs if run.kind is RunKind.BACKFILL]
    working = [run for run in tried if run.state not in _FAILED]
    done_ms = {run.due_ms for run in working}
    if span.first_ms < span.last_ms:  # A skipped range can contain a tick that an earlier version of the job ran.
        done_ms |= {run.due_ms for run in runs if run.kind is RunKind.SCHEDULED and run.state is RunState.SUCCEEDED}
    failed = [run for run in tried if run.due_ms not in done_ms]
    failed = [run for run in failed if not any(_overlaps(one, _at(run.due_ms)) for one in to_come)]
    untried = _uncovered(span, [*map(_reach, backfills), *map(_at, done_ms)])
    left = _joined(ticks, [*untried, *(_at(run.due_ms) for run in failed)])
    commands = [] if job.deleted_ms is not None else [_backfill_command(job, one) for one in left[:MISSED_SPANS_MAX]]
    return MakeUp(runs=working, failed=failed, backfills=backfills, commands=commands)


def _reach(backfill: Backfill) -> TickSpan:
    """Return the part of a backfill's range that has got runs or will get them."""
    is_cut_short = backfill.state == "cancelled" and backfill.next_ms is not None
    return TickSpan(backfill.from_ms, ((backfill.next_ms or 0) if is_cut_short else backfill.to_ms) - 1)


def _at(tick_ms: int) -> TickSpan:
    return TickSpan(tick_ms, tick_ms)


def _overlaps(one: TickSpan, other: TickSpan) -> bool:
    return max(one.first_ms, other.first_ms) <= min(one.last_ms, other.last_ms)


def _uncovered(span: TickSpan, covers: Iterable[TickSpan]) -> Iterator[TickSpan]:
    """Yield the parts of a span outside the covers, each of which overlaps it."""
    from_ms = span.first_ms
    for cover in sorted(covers):
        if from_ms < cover.first_ms:
            yield TickSpan(from_ms, cover.first_ms - 1)
        from_ms = max(from_ms, cover.last_ms + 1)
    if from_ms <= span.last_ms:
        yield TickSpan(from_ms, span.last_ms)


def _joined(ticks: _Ticks, spans: Iterable[TickSpan]) -> list[TickSpan]:
    """Return the ticks in the spans, with one span for consecutive ticks."""
    found: list[TickSpan] = []
    for span in filter(None, map(ticks.within, sorted(spans))):
        if found and ticks.after(found[-1].last_ms) >= span.first_ms:
            found[-1] = TickSpan(found[-1].first_ms, max(found[-1].last_ms, span.last_ms))
        else:
            found.append(span)
    return found


def _backfill_command(job: Job, span: TickSpan) -> str:
    return job_command(job, "backfill", f"--from {instant(span.first_ms)} --to {instant(span.last_ms + 1000)}")


def job_command(job: Job, verb: str, options: str = "") -> str:
    """Return a `horae job` command for a job, safe to paste into a shell."""
    arguments = job_arguments(name=job.name, job_id=job.job_id, team=job.team)
    return f"horae job {verb} {arguments} {options}".rstrip()
