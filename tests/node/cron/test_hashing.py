"""`H` values and jitter derived from the job ID."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.cron.hashing import hash_resolver
from node.cron.pattern import Pattern, canonical, pattern_of
from node.cron.schedule import InvalidSchedule, ScheduleSpec, compile_schedule, stable_jitter_ms
from node.cron.syntax.fields import DAY, HOUR, MINUTE
from node.cron.syntax.parser import Cron
from node.cron.validate import validate_expression

JOBS = [f"01JD{number:022}" for number in range(30_000)]
EXPECTED_VALUES = ((6,), (12,), (18,), (12,), (3,))
EXPECTED_JITTER_MS = 18_940


def pattern(text: str, job_id: str) -> Pattern:
    cron = validate_expression(text)
    assert isinstance(cron, Cron)
    return pattern_of(canonical(cron, hash_resolver(job_id)))


def test_hashed_values_are_stable_across_releases() -> None:
    """A change to these values would reschedule every existing job that uses `H` or jitter."""
    resolved = pattern("H H H H H", "01JD0000000000000000000000")
    values = (
        resolved.minute_values,
        resolved.hour_values,
        resolved.day_values,
        resolved.month_values,
        resolved.weekday_values,
    )
    assert values == EXPECTED_VALUES
    assert stable_jitter_ms("01JD0000000000000000000000", 60) == EXPECTED_JITTER_MS


@pytest.mark.slow
def test_every_minute_of_the_day_is_reachable() -> None:
    minute, hour = validate_expression("H H * * *")[:2]  # type: ignore[index]
    slots = set()
    for job_id in JOBS:
        resolve = hash_resolver(job_id)
        slots.add((resolve(HOUR, hour.items[0]), resolve(MINUTE, minute.items[0])))
    assert len(slots) == 1440


@pytest.mark.parametrize(
    ("text", "field", "slots"),
    [
        ("H * * * *", "minute_values", {(m,) for m in range(60)}),
        ("H(10-14) * * * *", "minute_values", {(m,) for m in range(10, 15)}),
        ("h(7-7) * * * *", "minute_values", {(7,)}),
        ("H/20 * * * *", "minute_values", {(m, m + 20, m + 40) for m in range(20)}),
        ("H/45 * * * *", "minute_values", {(m, m + 45) if m < 15 else (m,) for m in range(45)}),
        ("H(0-29)/10 * * * *", "minute_values", {(m, m + 10, m + 20) for m in range(10)}),
        ("0 0 H * *", "day_values", {(d,) for d in range(1, 29)}),
        ("0 0 H(1-31) * *", "day_values", {(d,) for d in range(1, 32)}),
        ("0 0 H/10 * *", "day_values", {(1, 11, 21, 31)} | {(d, d + 10, d + 20) for d in range(2, 11)}),
        ("0 0 1 H *", "month_values", {(m,) for m in range(1, 13)}),
        ("0 0 * * H", "weekday_values", {(d,) for d in range(7)}),
        ("0 0 * * H(mon-fri)", "weekday_values", {(d,) for d in range(1, 6)}),
        ("0 0 * * H(fri-sun)", "weekday_values", {(0,), (5,), (6,)}),
        ("H(1-2),30 * * * *", "minute_values", {(1, 30), (2, 30)}),
    ],
)
def test_hashed_item_reaches_exactly_its_slots(text: str, field: str, slots: set[tuple[int, ...]]) -> None:
    assert {getattr(pattern(text, job_id), field) for job_id in JOBS[:900]} == slots


@pytest.mark.slow
def test_fields_are_hashed_independently() -> None:
    """Jobs that share a minute are spread over all the hours."""
    resolved = [
        (p.minute_values[0], p.hour_values[0]) for p in (pattern("H H * * *", job_id) for job_id in JOBS[:6000])
    ]
    assert len({hour for minute, hour in resolved if minute == resolved[0][0]}) == 24


def test_hashed_day_of_month_exists_in_february() -> None:
    assert DAY.hashed_last == 28
    for job_id in JOBS[:60]:
        spec = ScheduleSpec(expressions=("0 0 H * *",), tz="UTC")
        assert compile_schedule(spec, job_id).count_between(0, 365 * 86_400_000) >= 11


def test_job_id_affects_only_expressions_with_h() -> None:
    plain = ScheduleSpec(expressions=("0 3 * * thu",), tz="UTC")
    hashed = ScheduleSpec(expressions=("H 3 * * thu",), tz="UTC")
    assert compile_schedule(plain, "a").next(0) == compile_schedule(plain, "b").next(0)
    assert len({compile_schedule(hashed, job_id).next(0) for job_id in JOBS[:200]}) > 40
    assert compile_schedule(hashed, "a").next(0) == compile_schedule(hashed, "a").next(0)


@pytest.mark.slow
@given(st.text(), st.floats(0, 86_400))
def test_jitter_is_stable_and_within_its_bounds(job_id: str, jitter_s: float) -> None:
    jitter_ms = stable_jitter_ms(job_id, jitter_s)
    assert 0 <= jitter_ms <= jitter_s * 1000
    assert jitter_ms == stable_jitter_ms(job_id, jitter_s)


def test_jitter_covers_its_whole_range() -> None:
    assert {stable_jitter_ms(job_id, 0.009) for job_id in JOBS[:300]} == set(range(10))
    assert stable_jitter_ms("a", 0) == 0


@pytest.mark.parametrize("jitter_s", [-1, float("nan"), float("inf"), 86_401])
def test_out_of_range_jitter_is_rejected(jitter_s: float) -> None:
    with pytest.raises(InvalidSchedule) as error:
        stable_jitter_ms("a", jitter_s)
    assert error.value.field == "jitter_s"
    assert 0 <= float(error.value.suggestion) <= 86_400
