"""Effects of clock changes on a schedule, for previews and moved ticks."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Literal, NamedTuple

from node.cron.intervals import DayTicks
from node.cron.search import CronTicks, minute_from
from node.cron.ticks import UnionTicks
from node.cron.zones import FIRST_S, LAST_S, Segment

CHANGES_MAX = 64
GapEffect = Literal["runs once", "does not run", "does not catch up"]
FoldEffect = Literal["runs at the first occurrence", "runs at both occurrences", "runs at the last occurrence"]
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001  wall clocks have no zone


class ClockChange(NamedTuple):
    """A clock change, such as daylight saving time, that skips or repeats local times at which the job is due."""

    effect: GapEffect | FoldEffect
    description: str
    """One line about the change and its effect."""


def find_clock_changes(ticks: UnionTicks, from_ms: int, until_ms: int) -> list[ClockChange]:
    """Return up to CHANGES_MAX changes in from_ms < t <= until_ms that affect the schedule, in order."""
    found: list[ClockChange] = []
    members: list[CronTicks | DayTicks] = [*ticks.crons, *([ticks.days] if ticks.days else [])]
    first_change_s = ticks.zone.segment_at(max(from_ms // 1000, FIRST_S)).end_s
    for segment in ticks.zone.segments(first_change_s, min(until_ms // 1000, LAST_S)):
        for member in members:
            change = _effect(member, segment)
            if change is not None and change not in found[-len(members) :]:
                found.append(change)
        if len(found) >= CHANGES_MAX:
            break
    return found[:CHANGES_MAX]


def scheduled_wall_s(ticks: UnionTicks, tick_s: int) -> int:
    """Return the local time for which a tick was scheduled. For a tick that a gap has delayed, it is in that gap."""
    segment = ticks.zone.segment_at(tick_s)
    wall_s = tick_s + segment.offset_s
    if tick_s != segment.start_s or segment.offset_s <= segment.before_s:
        return wall_s
    gap_s = tick_s + segment.before_s
    crons = [cron for cron in ticks.crons if cron.runs_after_gap]
    skipped = [minute * 60 for cron in crons for minute in _scheduled_minutes(cron, gap_s // 60, wall_s // 60)]
    if ticks.days is not None and ticks.days.runs_after_gap:
        skipped.append(ticks.days.wall_from(gap_s))
    return min([wall_s, *skipped])


def _effect(member: CronTicks | DayTicks, segment: Segment) -> ClockChange | None:
    # Both local times are rounded up to a whole minute, as ticks are. Some offsets include seconds (Monrovia, 1972).
    old, new = minute_from(segment.start_s + segment.before_s), minute_from(segment.start_s + segment.offset_s)
    affected = _scheduled_minutes(member, min(old, new), max(old, new))
    if not affected:
        return None
    day, before = _wall(old).split()
    after = _wall(new).removeprefix(f"{day} ")
    times = _wall(affected[0])[-5:] + (f" and {len(affected) - 1} more" if len(affected) > 1 else "")
    if new < old:
        fold = _fold_effect(member)
        return ClockChange(fold, f"{day}: clocks go back from {before} to {after}, repeating {times}; the job {fold}")
    gap = _gap_effect(member)
    effect = f"runs once, at {after[-5:]}" if gap == "runs once" else gap
    return ClockChange(gap, f"{day}: clocks go forward from {before} to {after}, skipping {times}; the job {effect}")


def _scheduled_minutes(member: CronTicks | DayTicks, low: int, high: int) -> Sequence[int]:
    """Return the scheduled wall minutes in [low, high), which is at most a day."""
    if isinstance(member, CronTicks):
        return member.pattern.matches(low, high, high - low)
    minute = member.wall_from(low * 60) // 60
    return [minute] if minute < high else []


def _gap_effect(member: CronTicks | DayTicks) -> GapEffect:
    if isinstance(member, CronTicks) and member.pattern.wildcard:
        return "does not catch up"
    return "runs once" if member.runs_after_gap else "does not run"


def _fold_effect(member: CronTicks | DayTicks) -> FoldEffect:
    if member.fold == "both":
        return "runs at both occurrences"
    return "runs at the last occurrence" if member.fold == "last" else "runs at the first occurrence"


def _wall(minute: int) -> str:
    return (_EPOCH + timedelta(minutes=minute)).isoformat(sep=" ", timespec="minutes")
