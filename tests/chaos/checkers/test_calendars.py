"""No tick runs on a day off, and none is skipped for one on any other day."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import date
from typing import Any

import pytest

from chaos.checkers.ticks import calendars_are_durable, calendars_are_obeyed
from chaos.checkers.verdict import Checker
from chaos.history.calendar_oracle import is_closed
from chaos.history.events import CalendarSet, Fired, History, Operation
from tests.support.chaos.histories import EPOCH_MS, GOOD, JOB, job, state

DAY = date(2001, 9, 9).toordinal()
"""Of EPOCH_MS, in UTC."""
HOUR_MS = 3600_000


def set_at(at_s: float, *days: int, version: int = 1, tz: str | None = "UTC", name: str = "c") -> CalendarSet:
    spans = [(day, day) for day in days]
    return CalendarSet(index=int(at_s), at_s=at_s, name=name, version=version, tz=tz, spans=spans)


def fired(
    *truth: CalendarSet,
    runs_s: Sequence[int] = (),
    skip_s: tuple[int, int] | None = None,
    at_s: float = 30.0,
    calendars: tuple[str, ...] = ("c",),
    operations: Sequence[Operation] = (),
    **changes: Any,
) -> History:
    skips = [] if skip_s is None else [(EPOCH_MS + skip_s[0] * 1000, EPOCH_MS + skip_s[1] * 1000, 2, "calendar")]
    one = Fired(index=99, job_id=JOB, at_s=at_s, runs_ms=[EPOCH_MS + due_s * 1000 for due_s in runs_s], skips=skips)
    states = [state([], jobs={JOB: job(exclude_calendars=calendars, **changes)})]
    return replace(GOOD, truth=[*truth, one], states=states, operations=list(operations))


def put(version: int) -> Operation:
    return Operation(kind="calendar", node="n1", invoked_s=1.0, ended_s=2.0, result="ok", subject="c", version=version)


CLOSED, OPEN = set_at(1.0, DAY), set_at(1.0, DAY + 1)
BAD: list[tuple[str, Checker, History, str]] = [
    ("a run on a day off", calendars_are_obeyed, fired(CLOSED, runs_s=(32,)), "on a day that is excluded"),
    (
        "one that the second calendar excludes",
        calendars_are_obeyed,
        fired(OPEN, set_at(2.0, DAY, name="d"), runs_s=(32,), calendars=("c", "d")),
        "on a day that is excluded",
    ),
    (
        "a change that was long ago",
        calendars_are_obeyed,
        fired(OPEN, set_at(5.0, DAY, version=2), runs_s=(32,)),
        "on a day that is excluded",
    ),
    ("a skip on a day that is open", calendars_are_obeyed, fired(OPEN, skip_s=(32, 34)), "on a day that is open"),
    (
        "a day off in another zone",
        calendars_are_obeyed,
        fired(set_at(1.0, DAY, tz=None), skip_s=(32, 34), tz="Pacific/Honolulu"),
        "on a day that is open",
    ),
    ("a calendar that was never set", calendars_are_durable, fired(CLOSED, operations=[put(2)]), "never set"),
    (
        "a version that is missing",
        calendars_are_durable,
        fired(CLOSED, set_at(2.0, version=3), operations=[put(3)]),
        "never set",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "a run on a day that is open": (calendars_are_obeyed, fired(OPEN, runs_s=(32,))),
    "a skip on a day off": (calendars_are_obeyed, fired(CLOSED, skip_s=(32, 34))),
    "a change a moment ago": (
        calendars_are_obeyed,
        fired(OPEN, set_at(29.0, DAY, version=2), runs_s=(32,), skip_s=(34, 36)),
    ),
    "a calendar of another job": (calendars_are_obeyed, fired(CLOSED, runs_s=(32,), calendars=())),
    "a calendar that was set": (calendars_are_durable, fired(CLOSED, set_at(2.0, version=2), operations=[put(2)])),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_or_excused_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []


def test_a_day_is_that_of_a_zone() -> None:
    """Midnight is where the zone says: the calendar's, or else the job's."""
    midnight_ms = EPOCH_MS // (24 * HOUR_MS) * 24 * HOUR_MS
    utc, own = set_at(1.0, DAY), set_at(1.0, DAY, tz=None)
    assert [is_closed(utc, "Atlantic/Cape_Verde", at_ms) for at_ms in (midnight_ms - 1, midnight_ms)] == [False, True]
    later_ms = midnight_ms + HOUR_MS
    assert [is_closed(own, "Atlantic/Cape_Verde", at_ms) for at_ms in (later_ms - 1, later_ms)] == [False, True]
