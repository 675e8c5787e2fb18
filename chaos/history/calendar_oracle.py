"""On which days the jobs of a history do not run, as its calendars were at different times: computed apart from the
product, by asking an instant's date in a zone."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

from chaos.history.events import CalendarSet, History
from node.interface import Job


class CalendarOracle:
    """Of all versions of all calendars."""

    def __init__(self, history: History) -> None:
        self._versions: defaultdict[str, list[CalendarSet]] = defaultdict(list)
        """In order of time."""
        for entry in history.truth:
            if isinstance(entry, CalendarSet):
                self._versions[entry.name].append(entry)

    def may_be_excluded(self, job: Job, due_ms: int, from_s: float = 0.0, until_s: float = float("inf")) -> bool:
        """Whether some version that counted from then to then says that the tick is on a day off."""
        return any(
            is_closed(version, job.tz, due_ms)
            for name in job.exclude_calendars
            for version in self._counted(name, from_s, until_s)
        )

    def may_be_allowed(self, job: Job, due_ms: int, from_s: float = 0.0, until_s: float = float("inf")) -> bool:
        """Whether each of the job's calendars had a version then that does not say so."""
        return all(
            not versions or any(not is_closed(version, job.tz, due_ms) for version in versions)
            for versions in (list(self._counted(name, from_s, until_s)) for name in job.exclude_calendars)
        )

    def _counted(self, name: str, from_s: float, until_s: float) -> Iterator[CalendarSet]:
        versions: Sequence[CalendarSet] = self._versions[name]
        for number, version in enumerate(versions):
            replaced_s = versions[number + 1].at_s if number + 1 < len(versions) else float("inf")
            if version.at_s <= until_s and replaced_s >= from_s:
                yield version


def is_closed(calendar: CalendarSet, tz: str, at_ms: int) -> bool:
    """`tz`: the job's, whose days they are if the calendar does not say."""
    day = datetime.fromtimestamp(at_ms / 1000, UTC).astimezone(ZoneInfo(calendar.tz or tz)).toordinal()
    return any(first <= day <= last for first, last in calendar.spans)
