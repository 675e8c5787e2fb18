"""Tests for the `horae calendar` commands."""

import json
import re
from pathlib import Path

import pytest

from tests.support.horae.cli import Horae, create

SAMPLES = Path(__file__).parents[3] / "data/icalendar"


@pytest.mark.slow
def test_calendars_are_set_listed_shown_and_deleted(horae: Horae) -> None:
    created = horae("calendar", "set", "x", "--day", "2026-12-25", "--day", "2026-12-31/2027-01-01", "--tz", "UTC")
    assert json.loads(created.stdout)["version"] == 1
    horae("calendar", "set", "x", "--day", "2026-12-25", "--version", "0", exit_code=1)
    job_id = create(horae, "--exclude-calendar", "x")["job_id"]
    assert json.loads(horae("job", "show", job_id).stdout)["exclude_calendars"] == ["x"]
    horae("calendar", "delete", "x", exit_code=1)
    horae("job", "delete", job_id)
    saved = horae("calendar", "set", "y", "--day", "2026-12-25", "--day", "2026-12-24/2026-12-26", "-o", "table")
    assert saved.stdout == "calendar y, 3 days, version 1\n"
    _, *rows = horae("calendar", "list", "-o", "table").stdout.splitlines()
    assert [row.split() for row in rows] == [["x", "UTC", "2", "1"], ["y", "-", "1", "1"]]
    assert len(json.loads(horae("calendar", "list", "--all").stdout)["items"]) == 2
    assert "--cursor" in horae("calendar", "list", "--limit", "1", "-o", "table").stdout
    assert horae("calendar", "show", "x", "-o", "table").stdout.splitlines() == ["2026-12-25", "2026-12-31/2027-01-01"]
    assert horae("calendar", "delete", "x", "--version", "1").stderr == "deleted calendar x\n"
    horae("calendar", "show", "x", exit_code=1)


def test_a_calendar_is_imported_and_its_warnings_are_shown(horae: Horae) -> None:
    sample = str(SAMPLES / "outlook.ics")
    imported = horae("calendar", "import", "x", sample, "--from", "2020-01-01", "--until", "2020-12-31")
    assert json.loads(imported.stdout)["days"] == ["2020-11-26", "2020-12-24/2020-12-28"]
    again = horae("calendar", "import", "x", sample, "--from", "2020-01-01", "--until", "2020-12-31", "-o", "table")
    assert "6 days" in again.stdout
    assert re.search("left out: has a time of day .* Payroll review", imported.stderr)
    assert "has run out" in imported.stderr
    options = ("--schedule", "0 9 25 * *", "--tz", "UTC", "--url", "http://127.0.0.1:1/", "--exclude-calendar", "x")
    assert "has run out" in horae("job", "create", "--name", "pay", *options, "--move-ticks", "next").stderr
    assert "has run out" in horae("job", "update", "pay", "--work-week", "sun", "--work-week", "mon").stderr
    assert json.loads(horae("job", "show", "pay").stdout)["work_week"] == ["sun", "mon"]
    assert "--match" in horae("calendar", "import", "x", sample, "--match", "nothing", exit_code=1).stderr


def test_exported_calendars_can_be_applied(horae: Horae) -> None:
    horae("calendar", "set", "2030", "--day", "2030-01-01", "--day", "2030-12-24/2030-12-26", "--tz", "Asia/Tokyo")
    horae("calendar", "set", "y", "--day", "2030-05-01")
    exported = horae("calendar", "export", "2030", "y").stdout
    horae("job", "apply", "-f", "-", "--diff", "--exit-code", input=exported)
    horae("calendar", "delete", "2030")
    horae("job", "apply", "-f", "-", input=exported)
    shown = json.loads(horae("calendar", "show", "2030").stdout)
    assert (shown["tz"], shown["days"]) == ("Asia/Tokyo", ["2030-01-01", "2030-12-24/2030-12-26"])


def test_a_dry_run_lists_the_titles_and_changes_nothing(horae: Horae) -> None:
    command = ("calendar", "import", "x", str(SAMPLES / "google.ics"), "--from", "2027-01-01", "--until", "2027-12-31")
    tried = horae(*command, "--exclude", "easter", "--dry-run")
    assert json.loads(tried.stdout)["days"] == ["2027-12-27"]
    assert [re.split("  +", row) for row in tried.stderr.splitlines()[1:]] == [
        ["taken", "2027-12-27", "1", "Christmas (observed)"],
        ["left out: an observance", "2027-05-09", "1", "Fête des mères"],
        ["left out: cancelled", "2027-07-01", "1", "Outing"],
        ["left out: matches --exclude", "2027-03-26", "1", "Easter"],
    ]
    horae("calendar", "show", "x", exit_code=1)
    horae(*command, "--dry-run", "--tz", "Mars/Olympus", exit_code=1)
    horae(*command, "--dry-run", "--version", "3", exit_code=1)


def test_set_names_the_days_that_it_removes(horae: Horae, monkeypatch: pytest.MonkeyPatch) -> None:
    def stored() -> list[str]:
        return json.loads(horae("calendar", "show", "x").stdout)["days"]

    horae("calendar", "set", "x", "--day", "2090-05-01", "--day", "2090-12-24/2090-12-31", "--tz", "Asia/Tokyo")
    before, command = stored(), ("calendar", "set", "x", "--day", "2090-12-25/2090-12-26", "--day", "2090-12-31")
    removed = ["2090-05-01", "2090-12-24", "2090-12-27/2090-12-30"]
    tried = horae(*command, "--dry-run")
    assert json.loads(tried.stdout)["removed"] == removed
    assert ", ".join(removed) in tried.stderr and "--tz Asia/Tokyo" in tried.stderr
    with monkeypatch.context() as terminal:
        terminal.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True, raising=False)
        assert ", ".join(removed) in horae(*command, input="n\n", exit_code=1).stderr
    assert stored() == before
    assert ", ".join(removed) in horae(*command).stderr
    assert stored() == ["2090-12-25/2090-12-26", "2090-12-31"]
    assert "days[0]" in horae("calendar", "set", "x", "--day", "2090-13-01", exit_code=1).stderr
