"""Durations and relative times in tables."""

from datetime import UTC, datetime, timedelta

import pytest

from horae.cli.support.times import format_relative
from node.base.durations import format_duration, parse_duration


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0, "0s"), (0.001, "0.001s"), (10.0, "10s"), (90, "1m30s"), (3600.5, "1h0.5s"), (31622400, "366d")],
)
def test_a_duration_is_exact(seconds: float, text: str) -> None:
    assert (format_duration(seconds), parse_duration(text)) == (text, seconds)


@pytest.mark.parametrize(("hours", "text"), [(-5.5, "5h ago"), (30.5, "in 30h"), (100, "in 4d")])
def test_a_relative_time_has_one_unit(hours: float, text: str) -> None:
    assert format_relative((datetime.now(UTC) + timedelta(hours=hours)).isoformat()) == text
