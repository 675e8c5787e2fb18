"""Tests for the durations and times that users type."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from horae.cli.support.output import fields, table
from horae.cli.support.times import parse_duration, parse_time, with_durations
from node.base.clock import SystemClock


@pytest.mark.parametrize(
    ("text", "unit", "number"),
    [
        ("90", "s", 90),
        ("0.5", "s", 0.5),
        ("1h30m", "s", 5400),
        ("1.1h", "s", 3960),
        ("250ms", "s", 0.25),
        ("2w", "d", 14),
        ("12h", "d", 0.5),
        ("7", "d", 7),
    ],
)
def test_duration(text: str, unit: str, number: float) -> None:
    assert parse_duration(text, unit) == number


@pytest.mark.parametrize("text", ["", "m", "5x", "1h30", "5M", "-5m", "1 h", "nan", "9" * 400])
def test_invalid_duration(text: str) -> None:
    with pytest.raises(ValueError, match=r"float|finite"):
        parse_duration(text)


def test_only_duration_fields_of_a_manifest_are_converted() -> None:
    kept = {"name": "5m", "args": {"wait_s": "5m"}, "labels": {"wait_s": "5m"}, "lease_s": "soon"}
    job = kept | {"timeout_s": "5m", "keep_days": "1w", "target": {"cpu_s": "1m"}, "notify": None}
    assert with_durations(job) == kept | {"timeout_s": 300, "keep_days": 7, "target": {"cpu_s": 60}, "notify": None}


@pytest.fixture
def noon_in_tokyo() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "JST-9")
        patch.setattr(SystemClock, "wall_ms", lambda clock: 1_798_254_000_000)  # 2026-12-26T03:00:00Z
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("now", "2026-12-26T03:00:00Z"),
        ("90m", "2026-12-26T01:30:00Z"),
        ("7:00", "2026-12-26T07:00:00+09:00"),
        ("yesterday", "2026-12-25T00:00:00+09:00"),
        ("yesterday 23:00", "2026-12-25T23:00:00+09:00"),
        ("07:00:05 JST", "2026-12-26T07:00:05+09:00"),
        ("2026-12-01 07:00:00 JST", "2026-12-01T07:00:00+09:00"),
        ("2026-12-01 07:00 UTC", "2026-12-01T07:00:00Z"),
        ("2026-12-01 07:00:00 +04", "2026-12-01T07:00:00+04:00"),
        ("2026-12-01", "2026-12-01T00:00:00+09:00"),
        ("2026-12-01 07:00", "2026-12-01T07:00:00+09:00"),
        ("2026-12-01T07:00:00-05:00", "2026-12-01T07:00:00-05:00"),
    ],
)
def test_time(noon_in_tokyo: None, text: str, expected: str) -> None:
    assert parse_time(text) == expected


@pytest.mark.parametrize(
    ("columns", "shown"), [("80", "2026-12-26 12:00:00 JST"), (None, "2026-12-26T12:00:00.250+09:00")]
)
def test_tables_show_local_times(
    noon_in_tokyo: None, monkeypatch: pytest.MonkeyPatch, columns: str | None, shown: str
) -> None:
    monkeypatch.delenv("COLUMNS", raising=False)
    if columns is not None:
        monkeypatch.setenv("COLUMNS", columns)
    instant = "2026-12-26T03:00:00.250Z"
    assert table(["AT"], [[instant]]) == f"AT\n{shown}"
    assert fields([("at", instant), ("note", f"--from {instant}")]) == f"at    {shown}\nnote  --from {instant}"


@pytest.mark.parametrize("text", ["", "90", "25:00", "tomorrow", "07:00 CET", "999999999w"])
def test_invalid_time(text: str) -> None:
    with pytest.raises(ValueError, match=r"isoformat|hour|range|zone"):
        parse_time(text)
