"""Tests for `horae job backfill` and `horae backfill`."""

from __future__ import annotations

import json

import pytest

from horae.cli.commands import backfill as cli_backfill
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server

TIMES = ("--from", "2026-11-29T00:00:00Z", "--to", "2026-11-29T00:01:00Z")


def pause_then(monkeypatch: pytest.MonkeyPatch, server: Server, state: str) -> None:
    """Move the backfill to `state` during the first poll interval."""

    async def pause() -> None:
        server.backend.end_backfills(state)

    monkeypatch.setattr(cli_backfill, "pause", pause)


def test_wait_returns_the_completed_backfill(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    create(horae)
    pause_then(monkeypatch, server, "completed")
    answer = json.loads(horae("job", "backfill", "beat", *TIMES, "--wait").stdout)
    assert answer["state"] == "completed"
    answer = horae("job", "backfill", "beat", *TIMES, "--wait", "-o", "table").stdout
    assert answer.endswith(" is completed\n")


def test_wait_exits_with_1_if_the_backfill_is_cancelled(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    create(horae)
    pause_then(monkeypatch, server, "cancelled")
    assert json.loads(horae("job", "backfill", "beat", *TIMES, "--wait", exit_code=1).stdout)["state"] == "cancelled"


def test_wait_and_dry_run_are_mutually_exclusive(horae: Horae) -> None:
    create(horae)
    assert "--wait" in horae("job", "backfill", "beat", *TIMES, "--dry-run", "--wait", exit_code=2).stderr
