"""Tests for `horae job ticks`."""

import json

import pytest

from tests.support.horae.cli import Horae

TICKS = ("job", "ticks", "pay", "--from", "2030-12-01T00:00:00Z", "-n", "1")


@pytest.mark.slow
def test_ticks_follow_the_calendars(horae: Horae) -> None:
    horae("calendar", "set", "off", "--day", "2030-12-25")
    schedule = ("--schedule", "0 9 25 * *", "--tz", "Europe/Berlin", "--exclude-calendar", "off")
    horae("job", "create", "--name", "pay", "--noop", *schedule)
    *_, excluded, allowed = horae(*TICKS, "-o", "table").stdout.splitlines()
    assert "2030-12-25T08:00" in excluded and "excluded" in excluded
    assert "2031-01-25T08:00" in allowed and "09:00" in allowed and "excluded" not in allowed
    horae("job", "update", "pay", "--move-ticks", "previous")
    assert json.loads(horae(*TICKS).stdout)["ticks"] == ["2030-12-24T08:00:00.000Z"]
    horae("job", "pause", "pay")
    assert "paused" in horae(*TICKS).stderr


def test_a_one_off_job_has_one_tick(horae: Horae) -> None:
    horae("job", "create", "--name", "pay", "--noop", "--run-at", "2031-01-01T00:00:00Z")
    assert "2031-01-01T00:00" in horae(*TICKS, "-o", "table").stdout
