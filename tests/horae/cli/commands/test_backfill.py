"""Tests for `horae job backfill` and `horae backfill`."""

import json

import pytest

from horae.cli.commands import backfill
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server

TIMES = ("--from", "2026-11-29T00:00:00Z", "--to", "2026-11-29T00:01:00Z")


def pause_then(monkeypatch: pytest.MonkeyPatch, server: Server, state: str) -> None:
    """Move the backfill to `state` during the first poll interval."""

    async def pause() -> None:
        server.backend.end_backfills(state)

    monkeypatch.setattr(backfill, "pause", pause)


@pytest.mark.slow
def test_wait_returns_the_completed_backfill(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    create(horae)
    pause_then(monkeypatch, server, "completed")
    response = json.loads(horae("job", "backfill", "beat", *TIMES, "--wait").stdout)
    assert response["state"] == "completed"
    response = horae("job", "backfill", "beat", *TIMES, "--wait", "-o", "table").stdout
    assert response.endswith(" is completed\n")


def test_wait_exits_with_1_if_the_backfill_is_cancelled(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    create(horae)
    pause_then(monkeypatch, server, "cancelled")
    assert json.loads(horae("job", "backfill", "beat", *TIMES, "--wait", exit_code=1).stdout)["state"] == "cancelled"


def test_wait_and_dry_run_are_mutually_exclusive(horae: Horae) -> None:
    create(horae)
    assert "--wait" in horae("job", "backfill", "beat", *TIMES, "--dry-run", "--wait", exit_code=2).stderr


def test_backfill_is_planned_started_listed_and_cancelled(horae: Horae) -> None:
    create(horae)
    times = ("--from", "2026-11-29T00:00:00Z", "--to", "2026-11-29T00:01:00Z")
    planned = horae("job", "backfill", "beat", *times, "--dry-run", "-o", "table").stdout
    assert planned == "12 ticks, from 2026-11-29T00:00:00.000Z to 2026-11-29T00:00:55.000Z\n"
    created = json.loads(horae("job", "backfill", "beat", *times, "--args", "[1]", "--idempotency-key", "k").stdout)
    again = horae("job", "backfill", "beat", *times, "--args", "[1]", "--idempotency-key", "k", "-o", "table").stdout
    assert again == f"backfill {created['backfill_id']} is running\n"
    _, row = horae("backfill", "list", "beat", "-o", "table").stdout.splitlines()
    assert row.split()[:2] == [created["backfill_id"], "running"]
    response = horae("backfill", "cancel", created["backfill_id"], "--reason", "enough", "-o", "table").stdout
    assert response == f"backfill {created['backfill_id']} is cancelled\n"
    horae("job", "backfill", "beat", "--from", "then", "--to", "now", exit_code=2)
