"""Match a job's ticks with its records. Ticks between two records are counted, never listed."""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from operator import attrgetter

from node.archive.selection import TickEntry
from node.base.clock import rfc3339
from node.interface.responses import TickRangeResponse, TickResultsResponse
from node.verify.timeline import Cover, Period, Status, Timeline
from statemachine.model.records import FINAL_STATES, RunState, SkipReason
from statemachine.runs.lifecycle import reason_code

LISTED_MAX = 1_000
"""Ranges of one status that a page lists. Its counts include the others."""
STEP_RECORDS = 32
_UNSUCCESSFUL = (RunState.DEAD, RunState.CANCELLED)
_REARMABLE = (SkipReason.SUPERSEDED, SkipReason.PAUSED, SkipReason.CALENDAR)


@dataclass(slots=True)
class Tally:
    """The result for the jobs of one page."""

    due: int = 0
    counts: defaultdict[Status, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    """Ticks by status and reason. The reason of a tick that ran is the state of its run."""
    backfilled: Counter[str] = field(default_factory=Counter)
    """The ticks that ended without success and that a backfill has run successfully, by reason."""
    listed: defaultdict[Status, list[TickRangeResponse]] = field(default_factory=lambda: defaultdict(list))

    def results(self) -> TickResultsResponse:
        """Return the counts by result. A run can be dead or cancelled without having run."""
        ran, not_run = self.counts["ran"], self.counts["skipped"]
        return TickResultsResponse(
            succeeded=ran["succeeded"],
            dead=ran["dead"] + not_run["dead"],
            cancelled=ran["cancelled"] + not_run["cancelled"],
            running=ran["running"],
            waiting=self.counts["pending"].total(),
            skipped=not_run.total() - not_run["dead"] - not_run["cancelled"],
        )


class Reconciliation:
    """The check of one job's ticks from `first_ms` to `last_ms`, inclusive. Its generators yield between steps."""

    def __init__(self, timeline: Timeline, first_ms: int, last_ms: int, tally: Tally) -> None:
        self._timeline = timeline
        self._first_ms, self._last_ms = first_ms, last_ms
        self._tally = tally
        self._records: dict[int, TickEntry] = {}
        self._times_ms: list[int] = []
        """The keys of `_records`, in order."""
        self._ranges: list[TickEntry] = []
        self._backfilled_ms: list[int] = []
        """The times that have a successful backfill run, in order."""
        self._covers = list(timeline.covers)

    def run(self, entries: Sequence[TickEntry], whole: tuple[int, int]) -> Iterator[None]:
        """Add the job to the tally. `entries` has the stored records first, then the archived ones.

        The count of a skipped range is checked if the range lies within `whole`, where `entries` must be complete.
        """
        timeline, job = self._timeline, self._timeline.job
        if max(self._first_ms, job.created_ms) < timeline.known_from_ms - 1:
            span = max(self._first_ms, job.created_ms), min(self._last_ms, timeline.known_from_ms - 1)
            self._list(Cover(*span, "unverifiable", "definition"), None)
        self._first_ms = max(self._first_ms, timeline.known_from_ms)
        self._backfilled_ms = sorted({entry.due_ms for entry in entries if entry.is_backfill})
        yield from self._index(entry for entry in entries if not entry.is_backfill)
        self._cover_untracked()
        unmatched = set(self._between(self._first_ms, self._last_ms))
        gaps: list[tuple[Period, int, int]] = []
        for period in timeline.periods:
            yield from self._match(period, unmatched, gaps)
        moved: dict[int, Cover] = {}
        for due_ms in sorted(unmatched):
            self._check_unmatched(self._records[due_ms], moved)
            yield None
        yield from self._fill(gaps, moved)
        yield from self._check_ranges(*whole)

    def _index(self, entries: Iterable[TickEntry]) -> Iterator[None]:
        """Keep one record per tick. A run has copies while it is archived or redriven, but one time of creation."""
        doubles = set()
        for number, entry in enumerate(entries, 1):
            kept = self._records.setdefault(entry.due_ms, entry)
            if kept.created_ms != entry.created_ms:
                older, self._records[entry.due_ms] = sorted((kept, entry), key=attrgetter("created_ms"))
                if older.state != "skipped" or older.reason not in _REARMABLE or older.last_ms > older.due_ms:
                    doubles.add(entry.due_ms)
            elif (entry.retries, entry.has_run) > (kept.retries, kept.has_run):  # Each redrive adds a retry.
                self._records[entry.due_ms] = entry
            if number % STEP_RECORDS == 0:
                yield None
        self._times_ms = sorted(self._records)
        ranges = [entry for entry in self._records.values() if entry.last_ms > entry.due_ms or entry.count > 1]
        self._ranges = sorted(ranges, key=attrgetter("due_ms"))
        for due_ms in sorted(doubles):
            if self._first_ms <= due_ms <= self._last_ms:
                self._add(Cover(due_ms, due_ms, "unaccounted", "doubled"), 1, is_due=False)
            yield None

    def _cover_untracked(self) -> None:
        """Allow for the time in which neither an earlier retention nor the ticks lost in a delete were recorded."""
        until_ms, deleted_ms = self._timeline.untracked_until_ms, self._timeline.job.deleted_ms
        self._covers.append(Cover(0, min([until_ms, *self._times_ms[:1]]), "unverifiable", "before_upgrade"))
        if deleted_ms is not None and deleted_ms <= until_ms and self._times_ms:
            self._covers.append(Cover(self._times_ms[-1], deleted_ms, "unverifiable", "before_upgrade"))

    def _between(self, first_ms: int, last_ms: int) -> list[int]:
        return self._times_ms[bisect_left(self._times_ms, first_ms) : bisect_right(self._times_ms, last_ms)]

    def _match(self, period: Period, unmatched: set[int], gaps: list[tuple[Period, int, int]]) -> Iterator[None]:
        """Count the period's ticks that have a record, and add the others to `gaps` as (period, first, last)."""
        first_ms, last_ms = max(period.after_ms + 1, self._first_ms), min(period.until_ms, self._last_ms)
        next_after, counts = period.ticks.next, self._tally.counts
        tick_ms = next_after(first_ms - 1)
        for number, due_ms in enumerate(self._between(first_ms, last_ms), 1):
            if tick_ms is None:
                break
            if tick_ms < due_ms:
                gaps.append((period, tick_ms, due_ms - 1))
                tick_ms = next_after(due_ms - 1)
            if tick_ms == due_ms:
                status, reason = _status_of(self._records[due_ms])
                counts[status][reason] += 1
                if self._backfilled_ms:
                    self._count_backfilled(period, Cover(due_ms, due_ms, status, reason))
                self._tally.due += 1
                unmatched.discard(due_ms)
                tick_ms = next_after(due_ms)
            if number % STEP_RECORDS == 0:
                yield None
        if tick_ms is not None and tick_ms <= last_ms:
            gaps.append((period, tick_ms, last_ms))
        yield None

    def _check_unmatched(self, entry: TickEntry, moved: dict[int, Cover]) -> None:
        """Judge a record at a time at which nothing was due. Add it to `moved` if it stands for another tick."""
        due_ms, periods, own = entry.due_ms, self._timeline.periods, self._timeline.period_of(entry.job_version)
        if own is None or any(due_ms <= one.fired_until_ms and one.has_tick(due_ms) for one in periods):
            # It was fired ahead of a change, and counts only if it started before the change reached its node.
            if entry.has_run:
                self._add(Cover(due_ms, due_ms, *_status_of(entry)), 1)
            return
        tick_ms = own.ticks.counterpart(due_ms)
        other = self._records.get(tick_ms)
        if other is None and tick_ms not in moved:  # The rules of the time zone have changed since.
            moved[tick_ms] = Cover(tick_ms, tick_ms, *_status_of(entry))
        elif entry.has_run:
            reason = "unexpected" if other is entry else "doubled"
            self._add(Cover(due_ms, due_ms, "unaccounted", reason), 1, is_due=False)

    def _fill(self, gaps: list[tuple[Period, int, int]], moved: dict[int, Cover]) -> Iterator[None]:
        """Account for the ticks without a record of their own."""
        moved_ms, ranges, open_ranges = sorted(moved), self._ranges[::-1], list[TickEntry]()
        for period, first_ms, last_ms in sorted(gaps, key=lambda gap: gap[1]):
            while ranges and ranges[-1].due_ms <= first_ms:
                open_ranges.append(ranges.pop())
            open_ranges = [entry for entry in open_ranges if entry.last_ms >= first_ms]
            covers = [cover for entry in open_ranges for cover in self._range_covers(entry, period, first_ms)]
            covers += map(
                moved.__getitem__, moved_ms[bisect_left(moved_ms, first_ms) : bisect_right(moved_ms, last_ms)]
            )
            for part in _split(first_ms, last_ms, [*covers, *self._covers]):
                self._add_ticks(period, part)
                yield None

    def _range_covers(self, entry: TickEntry, period: Period, first_ms: int) -> Iterator[Cover]:
        """Yield the parts of a skipped range that stand for the period's ticks from `first_ms` on."""
        own = self._timeline.period_of(entry.job_version)
        earlier = () if own is None else own.first.earlier_schedules or ()
        # The ticks that the range took over from an earlier schedule can begin within a gap.
        for after_ms in (first_ms - 1, *(one.after_ms for one in earlier if one.after_ms >= first_ms)):
            if (tick_ms := period.ticks.next(after_ms)) is not None and (own is None or own.has_tick(tick_ms)):
                yield Cover(tick_ms, entry.last_ms, *_status_of(entry))

    def _add_ticks(self, period: Period, part: Cover) -> None:
        ticks, span = period.ticks, (part.first_ms - 1, part.last_ms)
        if part.status != "not_due" and (count := ticks.count_between(*span)):
            if self._is_listed(part.status):
                part = part._replace(first_ms=ticks.next(span[0]) or 0, last_ms=ticks.last_between(*span) or 0)
            self._add(part, count)
            self._count_backfilled(period, part)

    def _count_backfilled(self, period: Period, part: Cover) -> None:
        if part.status == "skipped" or (part.status == "ran" and part.reason in _UNSUCCESSFUL):
            times_ms = self._backfilled_ms
            inside = times_ms[bisect_left(times_ms, part.first_ms) : bisect_right(times_ms, part.last_ms)]
            self._tally.backfilled[part.reason] += sum(map(period.has_tick, inside))

    def _check_ranges(self, first_ms: int, last_ms: int) -> Iterator[None]:
        """Compare the count of each skipped range with its ticks that have no other record."""
        for entry in self._ranges:
            period = self._timeline.period_of(entry.job_version)
            if period is None or not first_ms <= entry.due_ms <= self._last_ms or entry.last_ms > last_ms:
                continue
            if entry.last_ms < self._first_ms:
                continue
            optional = self._spared_run_ats(entry)
            free, inner = 1 + period.ticks.count_between(entry.due_ms, entry.last_ms), []
            for due_ms in self._between(entry.due_ms + 1, entry.last_ms):
                if period.has_tick(due_ms):
                    inner.append(due_ms)
                    free -= period.ticks.count_between(due_ms - 1, min(self._records[due_ms].last_ms, entry.last_ms))
                yield None
            left_out = sum(entry.due_ms < (at_ms or 0) <= entry.last_ms for at_ms in optional.difference(inner))
            if entry.count > free:
                span = (inner[0], inner[-1]) if inner else (entry.due_ms, entry.last_ms)
                reason = "doubled" if inner else "wrong_count"
                self._add(Cover(*span, "unaccounted", reason), entry.count - free, is_due=False)
            elif entry.count < free - left_out and not self._may_have_expired(entry):
                cover = Cover(entry.due_ms, entry.last_ms, "unaccounted", "wrong_count")
                self._add(cover, free - entry.count, is_due=False)
            yield None

    def _spared_run_ats(self, entry: TickEntry) -> set[int | None]:
        """Return the times of the one-off job that a range may leave out, although they have no record of their own.

        An edit leaves the new time out, even if another edit withdraws it. A resume leaves out the job's present time,
        which may still wait for its jitter or for `max_runs`.
        """
        is_resume = entry.reason == SkipReason.PAUSED
        from_version = entry.job_version if is_resume else entry.job_version + 1
        return {one.run_at_ms for one in self._timeline.versions if one.version >= from_version}

    def _may_have_expired(self, entry: TickEntry) -> bool:
        """Return whether retention may have deleted a record within a range."""
        covers = (cover for cover in self._covers if cover.status == "unverifiable")
        return any(cover.first_ms <= entry.last_ms and entry.due_ms < cover.last_ms for cover in covers)

    def _add(self, cover: Cover, ticks: int, *, is_due: bool = True) -> None:
        self._tally.due += ticks * is_due
        self._tally.counts[cover.status][cover.reason] += ticks
        self._list(cover, ticks)

    def _is_listed(self, status: Status) -> bool:
        return status in ("unaccounted", "unverifiable") and len(self._tally.listed[status]) < LISTED_MAX

    def _list(self, cover: Cover, ticks: int | None) -> None:
        if self._is_listed(cover.status):
            job = self._timeline.job
            item = TickRangeResponse(
                job_id=job.job_id,
                job_name=job.name,
                team=job.team,
                reason=cover.reason,
                first_at=rfc3339(cover.first_ms),
                last_at=rfc3339(cover.last_ms),
                ticks=ticks,
            )
            self._tally.listed[cover.status].append(item)


def _status_of(entry: TickEntry) -> tuple[Status, str]:
    if entry.state not in FINAL_STATES and entry.state != RunState.RUNNING:
        return "pending", str(entry.reason)
    if entry.has_run:
        return "ran", str(entry.state)
    return "skipped", reason_code(entry.reason or "") if entry.state == "skipped" else str(entry.state)


def _split(first_ms: int, last_ms: int, covers: list[Cover]) -> Iterator[Cover]:
    """Divide a span among the covers, of which the first that applies takes precedence. The rest is lost."""
    covers = [*covers, Cover(first_ms, last_ms, "unaccounted", "lost")]
    while first_ms <= last_ms:
        end_ms = last_ms
        for cover in covers:
            if cover.first_ms <= first_ms <= cover.last_ms:
                end_ms = min(end_ms, cover.last_ms)
                yield cover._replace(first_ms=first_ms, last_ms=end_ms)
                break
            if first_ms < cover.first_ms <= cover.last_ms:
                end_ms = min(end_ms, cover.first_ms - 1)
        first_ms = end_ms + 1
