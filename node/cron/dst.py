"""Effects of clock changes on a schedule, for previews."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal

from node.cron.search import CronTicks, minute_from
from node.cron.ticks import UnionTicks
from node.cron.zones import FIRST_S, LAST_S, Segment

CHANGES_MAX = 64
GapEffect = Literal["runs once", "does not run", "does not catch up"]
FoldEffect = Literal["runs at the first occurrence", "runs at both occurrences", "runs at the last occurrence"]
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001  wall clocks have no zone


@dataclass(frozen=True, kw_only=True, slots=True)
class ClockChange:
    """A clock change, such as daylight saving time, that skips or repeats local times at which the job is due."""

    kind: Literal["gap", "fold"]
    at_ms: int
    """The first instant after the change."""
    wall_before: str
    """Local time at `at_ms` under the old offset, such as 2026-03-29T02:00.

    Both local times are rounded up to a whole minute, as ticks are. Some offsets include seconds (Monrovia, 1972).
    """
    wall_after: str
    """Local time at `at_ms` under the new offset."""
    first_minute: str
    """The first scheduled local time that is skipped or repeated."""
    minutes: int
    """Number of scheduled local times that are skipped or repeated."""
    effect: GapEffect | FoldEffect

    @property
    def description(self) -> str:
        """One-line description of the change and its effect."""
        day, before = self.wall_before.split("T")
        after = self.wall_after.removeprefix(f"{day}T").replace("T", " ")
        times = self.first_minute[-5:] + (f" and {self.minutes - 1} more" if self.minutes > 1 else "")
        if self.kind == "fold":
            return f"{day}: clocks go back from {before} to {after}, repeating {times}; the job {self.effect}"
        effect = f"runs once, at {after[-5:]}" if self.effect == "runs once" else self.effect
        return f"{day}: clocks go forward from {before} to {after}, skipping {times}; the job {effect}"


def find_clock_changes(ticks: UnionTicks, from_ms: int, until_ms: int) -> list[ClockChange]:
    """Return up to CHANGES_MAX changes in from_ms < t <= until_ms that affect the schedule, in order."""
    found: list[ClockChange] = []
    first_change_s = ticks.zone.segment_at(max(from_ms // 1000, FIRST_S)).end_s
    for segment in ticks.zone.segments(first_change_s, min(until_ms // 1000, LAST_S)):
        for cron in ticks.crons:
            change = _effect(cron, segment)
            if change is not None and change not in found[-len(ticks.crons) :]:
                found.append(change)
        if len(found) >= CHANGES_MAX:
            break
    return found[:CHANGES_MAX]


def _effect(cron: CronTicks, segment: Segment) -> ClockChange | None:
    before_s, after_s = segment.start_s + segment.before_s, segment.start_s + segment.offset_s
    low, high = sorted((minute_from(before_s), minute_from(after_s)))
    affected = cron.pattern.matches(low, high, high - low)
    if not affected:
        return None
    is_gap = after_s > before_s
    return ClockChange(
        kind="gap" if is_gap else "fold",
        at_ms=segment.start_s * 1000,
        wall_before=_wall(minute_from(before_s)),
        wall_after=_wall(minute_from(after_s)),
        first_minute=_wall(affected[0]),
        minutes=len(affected),
        effect=_gap_effect(cron) if is_gap else _fold_effect(cron),
    )


def _gap_effect(cron: CronTicks) -> GapEffect:
    if cron.pattern.wildcard:
        return "does not catch up"
    return "runs once" if cron.runs_after_gap else "does not run"


def _fold_effect(cron: CronTicks) -> FoldEffect:
    if cron.fold == "both":
        return "runs at both occurrences"
    return "runs at the last occurrence" if cron.fold == "last" else "runs at the first occurrence"


def _wall(minute: int) -> str:
    return (_EPOCH + timedelta(minutes=minute)).isoformat(timespec="minutes")
