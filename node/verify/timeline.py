"""The ticks that a job's versions made due, and the times at which a tick may rightly have no record.

Ticks follow from the definitions alone. The stored next tick only tells an unfired tick from one that was passed over.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise, zip_longest
from typing import Literal, NamedTuple

from msgspec import structs

from node.archive.scan import retention_class
from node.archive.selection import TickEntry
from node.cron.schedule import InvalidSchedule, Schedule
from node.policy.timeline import schedule_of, spec_of, timeline_of
from node.policy.validation import has_same_ticks
from statemachine.history.retention import RetentionRule, retention_of
from statemachine.model.history_files import DAY_MS
from statemachine.model.limits import BURST_AHEAD_MAX_MS, CLOCK_SKEW_MAX_MS, REPAIR_UNFIRED_AFTER_MS, TIME_MS_MAX
from statemachine.model.records import FINAL_STATES, Job
from statemachine.queries.read_view import ReadView
from statemachine.queries.tick_index import TickIndex
from statemachine.runs.misdated import last_stamp_ms
from statemachine.store.expired_ticks import UNTRACKED, Span, files_scope, team_scope

Status = Literal["ran", "skipped", "pending", "unverifiable", "unaccounted", "not_due"]
AHEAD_MS = BURST_AHEAD_MAX_MS + CLOCK_SKEW_MAX_MS
"""How far beyond a change the previous version may have fired."""


class Cover(NamedTuple):
    """The status of the ticks from `first_ms` to `last_ms`, inclusive, that have no record of their own."""

    first_ms: int
    last_ms: int
    status: Status
    reason: str


@dataclass(slots=True)
class Period:
    """Consecutive versions with one schedule. Its ticks t with `after_ms` < t <= `until_ms` were due."""

    first: Job
    ticks: Schedule
    after_ms: int
    until_ms: int = TIME_MS_MAX
    fired_until_ms: int = TIME_MS_MAX
    """The latest tick that may have been fired ahead of time."""

    def has_tick(self, at_ms: int) -> bool:
        return self.ticks.next(at_ms - 1) == at_ms

    def is_due(self, at_ms: int) -> bool:
        return self.after_ms < at_ms <= self.until_ms and self.has_tick(at_ms)


class Timeline:
    """One job's schedules over time. Exhaust `compile` before using `periods`."""

    def __init__(self, view: ReadView, job: Job, keep: RetentionRule, now_ms: int) -> None:
        history = view.job_history(job.job_id)
        assert history is not None
        self.job = job
        self.versions = versions = history.versions
        self.periods: list[Period] = []
        self.known_from_ms = 0 if versions[0].version == 1 else versions[0].ticks_after_ms + 1
        """The time before which the job's definitions are no longer stored, or cannot be evaluated."""
        self.untracked_until_ms = _untracked_until_ms(view)
        """The time up to which the cluster did not record why a tick has no record."""
        stops = _stops(view, versions, self.untracked_until_ms)
        self.covers = [*stops, *_moved(versions), *_unfired(view, job, now_ms), *_expired(view, versions, keep)]
        """In order of precedence."""
        if any(version.max_runs is not None for version in versions) and len(versions) < job.version:
            # A resume that is no longer stored may have been stopped by the limit.
            self.covers.append(Cover(0, history.complete_from_ms, "unverifiable", "definition"))
        if keep.runs is not None or any(one.keep_runs is not None or one.max_runs is not None for one in versions):
            self.covers.append(Cover(0, self.untracked_until_ms, "unverifiable", "before_upgrade"))

    def compile(self) -> Iterator[None]:
        """Fill `periods`, yielding after each schedule so that the caller can pause."""
        periods, versions = self.periods, self.versions
        # After a step back of the cluster's time, a version can be dated later than its successor.
        times_ms = list(accumulate((version.updated_ms for version in reversed(versions)), min))[::-1]
        for before, version, at_ms in zip([None, *versions], versions, times_ms, strict=False):
            if before is not None and has_same_ticks(spec_of(version), before):
                periods[-1].after_ms = min(periods[-1].after_ms, version.ticks_after_ms)
                continue
            if before is not None:
                self._end_period(before, at_ms, is_kept=_keeps_unfired_ticks(version, before))
            try:
                periods.append(Period(version, schedule_of(version), version.ticks_after_ms))
            except InvalidSchedule:  # This node may not know its time zone.
                self.periods, self.known_from_ms = [], TIME_MS_MAX
                return
            yield None
        if self.job.deleted_ms is not None:
            self._end_period(self.job, self.job.deleted_ms, is_kept=False)
        self._remove_shared_ticks()

    def _end_period(self, last: Job, at_ms: int, *, is_kept: bool) -> None:
        """End the last period at a change. Unless that has kept its unfired ticks, only the due ones count."""
        period = self.periods[-1]
        stopped_ms = min(last.paused_ms or at_ms, at_ms)
        period.until_ms = (
            at_ms if is_kept else timeline_of(structs.replace(last, earlier_schedules=None)).due_until_ms(stopped_ms)
        )
        period.fired_until_ms = at_ms + AHEAD_MS

    def _remove_shared_ticks(self) -> None:
        """Leave each tick in one period. A one-off job can be due in the past, at a tick of another schedule."""
        kept, floor_ms = [period for period in self.periods if period.first.run_at_ms is None], 0
        for period in kept:
            period.after_ms, floor_ms = max(period.after_ms, floor_ms), max(period.until_ms, floor_ms)
        for period in self.periods:
            if (at_ms := period.first.run_at_ms) is not None:
                if any(other.is_due(at_ms) for other in kept):
                    period.after_ms = at_ms
                kept.append(period)

    def period_of(self, version: int) -> Period | None:
        """Return the period of a job version, or None if that version is no longer stored."""
        period = next((period for period in reversed(self.periods) if period.first.version <= version), None)
        if period is None or not period.first.earlier_schedules:
            return period
        return replace(period, ticks=timeline_of(period.first).ticks)

    def counts(self, first_ms: int, last_ms: int) -> Iterator[int]:
        """Yield the number of ticks between two times, inclusive, for each period."""
        for period in self.periods:
            yield period.ticks.count_between(max(period.after_ms, first_ms - 1), min(period.until_ms, last_ms))


def _keeps_unfired_ticks(version: Job, before: Job) -> bool:
    is_moved = before.run_at_ms is not None and version.run_at_ms is not None
    return bool(version.earlier_schedules) and not is_moved


def is_idle(index: TickIndex, job: Job, first_ms: int, last_ms: int) -> bool:
    """Return whether a job was never changed, and has no tick and no record in LMDB between two times, inclusive.

    Such a job needs no Timeline, which costs far more. A large table has millions, such as reminders for later days.
    """
    if job.version > 1 or job.deleted_ms is not None:
        return False
    try:
        tick_ms = schedule_of(job).next(first_ms - 1)
    except InvalidSchedule:
        return False
    if tick_ms is not None and tick_ms <= last_ms:
        return False
    latest = next(index.records_until(job.job_id, last_ms), None)
    return latest is None or (latest.due_ms if latest.run is None else TickEntry.of(latest.run).last_ms) < first_ms


def _stops(view: ReadView, versions: Sequence[Job], untracked_until_ms: int) -> Iterator[Cover]:
    """Yield the times at which `max_runs` was used up, and the ticks that were overdue when the job was deleted."""
    for version, successor in zip_longest(versions, versions[1:]):
        stopped_ms, end_ms = version.stopped_ms, TIME_MS_MAX if successor is None else successor.updated_ms
        if version.max_runs is None or version.first_due_ms is not None:
            if version.deleted_ms is not None and stopped_ms is not None:
                yield Cover(stopped_ms, end_ms, "skipped", "deleted")
        elif successor is None and not view.tick_index().is_used_up(version):
            continue
        elif stopped_ms is None:  # The job was created with no runs left, or stopped in the untracked time.
            yield Cover(max(version.updated_ms, untracked_until_ms), end_ms, "not_due", "max_runs")
        elif successor is None or (successor.change != "pause" and successor.first_due_ms != stopped_ms):
            # Otherwise the successor takes the stop over.
            yield Cover(stopped_ms, end_ms, "not_due", "max_runs")


def _moved(versions: Sequence[Job]) -> Iterator[Cover]:
    """Yield the old times of a one-off job that was moved behind older ticks. Cluster version 6 left no record."""
    for before, version in pairwise(versions):
        if version.earlier_schedules and before.run_at_ms and version.run_at_ms not in (None, before.run_at_ms):
            yield Cover(before.run_at_ms, before.run_at_ms, "skipped", "superseded")


def _unfired(view: ReadView, job: Job, now_ms: int) -> Iterator[Cover]:
    """Yield the ticks that the scheduler has yet to reach."""
    if job.deleted_ms is not None or (next_ms := view.tick_index().stored_ms(job)) is None:
        return
    with suppress(InvalidSchedule):
        next_ms = min(next_ms, timeline_of(job).ticks.counterpart(next_ms))
    if job.paused_ms is not None:
        reason = "paused"
    elif job.quarantine is not None:
        reason = "quarantined"
    elif view.scheduling().pause is not None:
        reason = "cluster_paused"
    else:
        reason = "not_fired"
        if _blocked_until_ms(view, job, now_ms) < now_ms - REPAIR_UNFIRED_AFTER_MS:
            yield Cover(next_ms, now_ms - REPAIR_UNFIRED_AFTER_MS, "unaccounted", "overdue")
    yield Cover(next_ms, TIME_MS_MAX, "pending", reason)


def _blocked_until_ms(view: ReadView, job: Job, now_ms: int) -> int:
    """Return the last time at which the job could not be fired, or was working off a backlog."""
    ends_ms = [one.until_ms or now_ms for one in (*job.interruptions, *view.cluster_pauses(), *view.outages())]
    if (run := view.last_tick_run(job.job_id, now_ms)) is not None:
        ends_ms.append(last_stamp_ms(run) if run.state in FINAL_STATES else now_ms)
    return max([job.updated_ms, *ends_ms])


def _expired(view: ReadView, versions: Sequence[Job], keep: RetentionRule) -> Iterator[Cover]:
    """Yield the times for which the job's records were deleted, under its present or an earlier retention."""
    job, expired = versions[-1], view.tick_index().expired
    team = view.team(job.team)
    yield Cover(0, keep.after_ms, "unverifiable", "keep_days")
    pruned = "earlier_retention" if keep.runs is None else "keep_runs"
    yield from (Cover(*span, "unverifiable", pruned) for span in expired(job.job_id))
    ends = [(one, later.updated_ms) for one, later in pairwise(versions) if one.keep_days != later.keep_days]
    for version, end_ms in (*ends, (job, TIME_MS_MAX)):
        spans: list[Span] = []
        if version.keep_days is None:
            spans = expired(team_scope(job.team))
        elif version is not job:
            spans = [(0, end_ms - round(version.keep_days * DAY_MS))]
        removed = expired(files_scope(retention_class(retention_of(version, team)[0])))
        for reason, found in (("earlier_retention", spans), ("file_removed", removed)):
            yield from (Cover(first_ms, min(last_ms, end_ms), "unverifiable", reason) for first_ms, last_ms in found)


def _untracked_until_ms(view: ReadView) -> int:
    return max((last_ms for _, last_ms in view.tick_index().expired(UNTRACKED)), default=-1)
