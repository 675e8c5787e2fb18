"""Tests for `horae job history`, `diff`, `rollback` and `pause --until`."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from horae.cli.support.times import parse_end
from tests.support.horae.cli import Horae, shown_job


def test_an_edit_is_listed_compared_and_undone(horae: Horae, tmp_path: Path) -> None:
    file = tmp_path / "a.json"
    file.write_text(json.dumps({"name": "a", "schedule": "@every 5s", "target": {"type": "noop"}}))
    horae("job", "apply", "-f", str(file))
    horae("job", "update", "a", "--priority", "9")
    assert "priority: 5 → 9" in horae("job", "diff", "a", "-o", "table").stdout
    assert "priority: 9 → 5" in horae("job", "rollback", "a", "--dry-run", "-o", "table").stdout
    assert shown_job(horae, "a")["priority"] == 9
    assert "a.json" in horae("job", "rollback", "a").stderr
    assert shown_job(horae, "a")["priority"] == 5
    assert json.loads(horae("job", "rollback", "a", "1").stdout)["result"] == "unchanged"
    rows = [line.split() for line in horae("job", "history", "a", "-o", "table").stdout.splitlines()[1:]]
    assert [(row[0], row[3]) for row in rows] == [("3", "rollback"), ("2", "edit"), ("1", "create")]


@pytest.mark.slow
def test_a_selection_never_shortens_a_pause(horae: Horae) -> None:
    early, middle, late = (f"{year}-01-01T00:00:00.000Z" for year in (2033, 2034, 2035))
    for name in "abcd":
        horae("job", "create", "--name", name, "--schedule", "@every 5s", "--noop")
    for name, options in {"a": (), "b": ("--until", early), "c": ("--until", late)}.items():
        horae("job", "pause", name, *options)
    horae("job", "pause", "--all", "--until", middle)
    assert [shown_job(horae, name)["paused_until"] for name in "abcd"] == [None, middle, late, middle]


@pytest.mark.parametrize("text", ["00:00", "12:00", "tomorrow 00:00"])
def test_a_time_of_day_is_its_next_occurrence(text: str) -> None:
    now = datetime.now(UTC)
    assert now < datetime.fromisoformat(parse_end(text)) <= now + timedelta(hours=25)
