"""The cost of finding a tick, in executed lines, does not grow with the distance to the tick.

Each bound is about three times the count measured with cold caches, so only a change of algorithm exceeds it.
"""

import pytest

from node.cron.schedule import ScheduleSpec, compile_schedule, parse_run_at
from tests.support.line_count import lines_executed

START_MS = parse_run_at("2026-01-01T00:00:00Z", "UTC")
END_MS = parse_run_at("5000-01-01T00:00:00Z", "UTC")
YEAR_MS = 365 * 86_400_000
TICKS = 1000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "lines_max"),
    [
        ("* * * * *", 200),
        ("*/5 * * * *", 200),
        ("30 2 * * *", 250),
        ("0 9 * * 1-5", 250),
        ("0 0 L * *", 300),
        ("15 10 15W * *", 300),
        ("0 12 * * 1#1", 300),
        ("0 0 29 2 *", 1200),
        ("0 0 29 2 */7", 1300),
        ("0 0 * 2 1#5", 1200),
        ("@every 90s", 60),
    ],
)
def test_cost_per_tick_is_bounded(expression: str, lines_max: int) -> None:
    schedule = compile_schedule(ScheduleSpec(expressions=(expression,), tz="Europe/Berlin"), "job")

    def walk() -> None:
        at_ms = START_MS
        for _ in range(TICKS):
            following = schedule.next(at_ms)
            assert following is not None
            at_ms = following if following < END_MS else START_MS

    assert lines_executed(walk) / TICKS < lines_max


@pytest.mark.parametrize("count", [1, 16])
def test_search_is_bounded_when_there_is_no_next_tick(count: int) -> None:
    """Each year, the DST change removes the only hour that these expressions match."""
    expressions = tuple(f"*/{number} 2 * 3 0#2" for number in range(1, count + 1))
    schedule = compile_schedule(ScheduleSpec(expressions=expressions, tz="America/New_York"), "job")
    assert lines_executed(lambda: schedule.next(START_MS)) < 30_000 * count
    assert schedule.next(START_MS) is None


def test_jobs_with_the_same_schedule_share_its_work() -> None:
    spec = ScheduleSpec(expressions=("*/5 * * * *",), tz="Europe/Berlin")
    assert compile_schedule(spec, "first").next(START_MS) is not None
    assert lines_executed(lambda: compile_schedule(spec, "second").next(START_MS)) < 35


def test_year_of_ticks_is_counted_without_enumeration() -> None:
    schedule = compile_schedule(ScheduleSpec(expressions=("* * * * *",), tz="Europe/Berlin"), "job")
    assert lines_executed(lambda: schedule.count_between(START_MS, START_MS + YEAR_MS)) < 35_000
    assert lines_executed(lambda: schedule.last_between(START_MS, START_MS + YEAR_MS)) < 5_000
