"""Reference implementation of calendar exclusion, independent of Horae's."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

from chaos.history.events import CalendarSet, Definition, History
from statemachine.model.records import Job


class CalendarOracle:
    """All versions of all calendars in a history."""

    def __init__(self, history: History) -> None:
        self._versions: defaultdict[str, list[CalendarSet]] = defaultdict(list)
        """Versions by calendar name, oldest first."""
        for entry in history.truth:
            if isinstance(entry, CalendarSet):
                self._versions[entry.name].append(entry)

    def may_be_excluded(
        self, job: Job | Definition, due_ms: int, from_s: float = 0.0, until_s: float = float("inf")
    ) -> bool:
        """Return whether any calendar version in effect between `from_s` and `until_s` excludes the tick."""
        return any(
            is_excluded(version, job.tz, due_ms)
            for name in job.exclude_calendars
            for version in self._in_effect(name, from_s, until_s)
        )

    def may_be_allowed(
        self, job: Job | Definition, due_ms: int, from_s: float = 0.0, until_s: float = float("inf")
    ) -> bool:
        """Return whether each of the job's calendars allowed the tick at some time between `from_s` and `until_s`."""
        return all(
            not versions or any(not is_excluded(version, job.tz, due_ms) for version in versions)
            for versions in (list(self._in_effect(name, from_s, until_s)) for name in job.exclude_calendars)
        )

    def _in_effect(self, name: str, from_s: float, until_s: float) -> Iterator[CalendarSet]:
        versions: Sequence[CalendarSet] = self._versions[name]
        for number, version in enumerate(versions):
            replaced_s = versions[number + 1].at_s if number + 1 < len(versions) else float("inf")
            if version.at_s <= until_s and replaced_s >= from_s:
                yield version


def is_excluded(calendar: CalendarSet, tz: str, at_ms: int) -> bool:
    """Return whether the calendar excludes the day of `at_ms`. The job's `tz` applies if the calendar has none."""
    day = datetime.fromtimestamp(at_ms / 1000, UTC).astimezone(ZoneInfo(calendar.tz or tz)).toordinal()
    return any(first <= day <= last for first, last in calendar.spans)
