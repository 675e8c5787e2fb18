"""`horae job backfill --wait` against a node that answers."""

from __future__ import annotations

import json

import pytest

from horae.cli.commands import backfill as cli_backfill
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server

TIMES = ("--from", "2026-11-29T00:00:00Z", "--to", "2026-11-29T00:01:00Z")


def pause_then(monkeypatch: pytest.MonkeyPatch, server: Server, state: str) -> None:
    """While it is waited for, the backfill comes to that state."""

    async def pause() -> None:
        server.backend.end_backfills(state)

    monkeypatch.setattr(cli_backfill, "pause", pause)


def test_it_is_waited_for(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    create(horae)
    pause_then(monkeypatch, server, "completed")
    answer = json.loads(horae("job", "backfill", "beat", *TIMES, "--wait").stdout)
    assert answer["state"] == "completed"
    answer = horae("job", "backfill", "beat", *TIMES, "--wait", "-o", "table").stdout
    assert answer.endswith(" is completed\n")


def test_one_that_is_cancelled_meanwhile_exits_with_1(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    create(horae)
    pause_then(monkeypatch, server, "cancelled")
    assert json.loads(horae("job", "backfill", "beat", *TIMES, "--wait", exit_code=1).stdout)["state"] == "cancelled"


def test_nothing_is_waited_for_in_a_dry_run(horae: Horae) -> None:
    create(horae)
    assert "--wait" in horae("job", "backfill", "beat", *TIMES, "--dry-run", "--wait", exit_code=2).stderr
