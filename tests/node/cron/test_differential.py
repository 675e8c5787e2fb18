"""Differential tests against croniter (naive time) and cronsim (zones with simple DST rules)."""

import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from croniter import CroniterBadDateError, croniter
from cronsim import CronSim, CronSimError

from node.cron.schedule import InvalidSchedule, Schedule, ScheduleSpec, compile_schedule
from node.cron.zones import pin_tzdata
from tests.support.node.schedule_oracle import random_sample

TICKS = 8
SIMPLE_ZONES = ["UTC", "Asia/Kolkata", "Europe/Berlin", "America/New_York", "Australia/Sydney", "Asia/Tokyo"]
"""Zones with one-hour changes away from midnight. cronsim is wrong elsewhere, and from a fold's second pass."""


@pytest.fixture(scope="module", autouse=True)
def _pinned() -> None:
    pin_tzdata()


def compiled(text: str, tz: str) -> Schedule | None:
    try:
        return compile_schedule(ScheduleSpec(expressions=(text,), tz=tz), "job")
    except InvalidSchedule as error:
        assert "never occurs" in error.reason
        return None


def ours(schedule: Schedule, start: datetime) -> list[datetime]:
    start_ms = round(start.timestamp()) * 1000
    return [datetime.fromtimestamp(t // 1000, UTC) for t in schedule.between(start_ms, start_ms + 10**15, TICKS)]


def random_start(rng: random.Random) -> datetime:
    return datetime(1990, 1, 1, tzinfo=UTC) + timedelta(seconds=rng.randint(0, 50 * 365 * 86_400))


@pytest.mark.slow
def test_ticks_match_croniter_on_naive_time() -> None:
    rng = random.Random(7)
    compared = 0
    while compared < 400:
        sample = random_sample(rng, relative=False)
        schedule = compiled(sample.text, "UTC")
        if schedule is None or _croniter_differs(sample.text):
            continue
        start = random_start(rng)
        iterator = croniter(sample.text, start.replace(tzinfo=None), ret_type=datetime, implement_cron_bug=True)
        try:
            theirs = [iterator.get_next().replace(tzinfo=UTC) for _ in range(TICKS)]
        except CroniterBadDateError:
            continue
        assert ours(schedule, start) == theirs, (sample.text, start)
        compared += 1


def _croniter_differs(text: str) -> bool:
    """Return whether croniter differs on the expression: it mishandles `*` in lists and ends `5/1` on Saturday."""
    fields = text.split()
    return any("*" in field and "," in field for field in fields) or "/" in fields[4]


@pytest.mark.slow
def test_ticks_match_cronsim_in_simple_zones() -> None:
    rng = random.Random(8)
    compared = 0
    while compared < 400:
        sample = random_sample(rng, relative=False)
        tz = rng.choice(SIMPLE_ZONES)
        start = random_start(rng).astimezone(ZoneInfo(tz))
        schedule = compiled(sample.text, tz)
        if schedule is None or start.fold:
            continue
        try:
            iterator = CronSim(sample.text, start)
        except CronSimError:
            continue
        theirs = [next(iterator).astimezone(UTC) for _ in range(TICKS)]
        assert ours(schedule, start) == theirs, (sample.text, tz, start)
        compared += 1


def test_known_croniter_quirks_still_exist() -> None:
    """If this fails, croniter has changed and a workaround in pattern.py may be obsolete."""
    assert croniter.expand("5-5 * * * *")[0][0] == ["*"]
    assert croniter.expand("0 0 * * 5,*")[0][4] != ["*"]
    assert croniter.expand("0 22-2 * * *")[0][1] == [0, 1, 2, 22, 23]
    assert croniter.expand("0 0 * * 5/1")[0][4] == [5, 6]
    assert croniter.expand("0 0 * * 1#1")[1] == {1: {1}}
