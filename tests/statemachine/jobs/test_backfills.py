"""Backfill limits. See also testdata/backfill.txt."""

import pytest

from statemachine.model.limits import BACKFILL_OUTSTANDING_MAX
from statemachine.protocol.commands import StartBackfill, StepBackfill
from tests.support.statemachine.driver import NOW_MS, Driver

SECOND = 1000


def start(driver: Driver, backfill_id: str = "b") -> str:
    command = StartBackfill(now_ms=NOW_MS, backfill_id=backfill_id, job_id="A", from_ms=0, to_ms=500 * SECOND)
    return str(driver.apply(command).reply.code)


def step(driver: Driver, first: int, count: int) -> str:
    """Create `count` runs, one per second, starting at second `first`."""
    due_ms = tuple(SECOND * (first + number) for number in range(count))
    places = {"expected_ms": SECOND * first, "due_ms": due_ms, "next_ms": SECOND * (first + max(count, 1))}
    command = StepBackfill(now_ms=NOW_MS, node="n1", epoch=1, backfill_id="b", job_version=1, **places)
    return str(driver.apply(command).reply.code)


def test_unfinished_runs_per_backfill_are_limited(owned: Driver) -> None:
    owned.put("A")
    assert start(owned) == "ok"
    assert step(owned, 0, BACKFILL_OUTSTANDING_MAX - 1) == "ok"
    assert step(owned, BACKFILL_OUTSTANDING_MAX - 1, 2) == "backlog"
    assert step(owned, BACKFILL_OUTSTANDING_MAX - 1, 1) == "ok"
    assert step(owned, BACKFILL_OUTSTANDING_MAX, 1) == "backlog"
    with owned.read_view() as view:
        assert view.backfill_outstanding("b") == BACKFILL_OUTSTANDING_MAX
        (active,) = view.active_backfills()
        assert (active.made, active.next_ms) == (BACKFILL_OUTSTANDING_MAX, BACKFILL_OUTSTANDING_MAX * SECOND)


def test_running_backfills_are_limited(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.jobs.backfills.BACKFILLS_ACTIVE_MAX", 4)
    owned.put("A")
    assert [start(owned, backfill_id) for backfill_id in ("b", "c", "d", "b")] == ["ok", "ok", "backfills_limit", "ok"]
    with owned.read_view() as view:
        assert [backfill.backfill_id for backfill in view.backfills_of("A")] == ["b", "c"]
        assert [backfill.backfill_id for backfill in view.backfills_of("A", "b")] == ["c"]
        assert view.backfill("") is None and view.backfill("z") is None


def test_one_team_cannot_take_all_backfills(owned: Driver) -> None:
    owned.put("A", team="red")
    owned.put("B", team="blue")
    assert [start(owned, f"b{number}") for number in range(256)].count("ok") == 112
    assert owned.apply(StartBackfill(now_ms=NOW_MS, backfill_id="x", job_id="B", from_ms=0, to_ms=1)).reply.code == "ok"
