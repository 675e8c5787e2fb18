"""Test vectors: bug reports against other cron implementations, and cases confirmed by two implementations."""

import json
from typing import Any

import pytest

from node.cron.schedule import InvalidSchedule, Schedule, ScheduleSpec, compile_schedule, instant_text, parse_run_at
from tests.support.paths import ROOT

DATA = ROOT / "tests" / "data" / "cron"
FAR_MS = 200_000_000_000_000


def lines(name: str) -> list[Any]:
    return [json.loads(line) for line in (DATA / name).read_text().splitlines()]


CASES = lines("cases.jsonl")


def schedule(expression: str, tz: str) -> Schedule:
    return compile_schedule(ScheduleSpec(expressions=(expression,), tz=tz), "job")


def ticks(expression: str, tz: str, start_ms: int, count: int) -> list[str]:
    compiled = schedule(expression, tz)
    found = []
    after_ms: int | None = start_ms
    while len(found) < count:
        assert after_ms is not None
        after_ms = compiled.next(after_ms)
        assert after_ms is not None
        found.append(instant_text(after_ms))
    assert [instant_text(t) for t in compiled.between(start_ms, FAR_MS, count)] == found
    return found


def test_reported_cases_have_the_expected_ticks() -> None:
    for case in [case for case in CASES if "reject" not in case]:
        found = ticks(case["expr"], case["tz"], parse_run_at(case["start_utc"], "UTC"), len(case["expect_utc"]))
        assert found == case["expect_utc"], (case["id"], case["why"])


def test_reported_invalid_cases_are_rejected_with_a_valid_suggestion() -> None:
    for case in [case for case in CASES if "reject" in case]:
        with pytest.raises(InvalidSchedule) as error:
            schedule(case["expr"], case["tz"])
            pytest.fail(f"{case['id']} was accepted")
        assert error.value.field == "schedule", case["id"]
        if error.value.suggestion is not None:
            assert schedule(error.value.suggestion, case["tz"]).next(0) is not None
            assert error.value.suggestion in str(error.value)
        assert len(str(error.value)) < 1000


@pytest.mark.slow
def test_vectors_have_the_expected_ticks() -> None:
    rows = lines("vectors.jsonl")
    assert len(rows) == 2848
    wrong = [
        (expression, tz, start, found, expected)
        for expression, tz, start, expected in rows
        if (found := ticks(expression, tz, parse_run_at(start, "UTC"), len(expected))) != expected
    ]
    assert wrong == []
