"""Tests for the times that users type."""

import time
from collections.abc import Iterator

import pytest

from horae.cli.support.output import fields, table
from horae.cli.support.times import parse_time
from node.base.clock import SystemClock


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
