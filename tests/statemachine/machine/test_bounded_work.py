"""The work of one apply does not grow with the product of its commands and the size of a job's history."""

from __future__ import annotations

from pkgutil import resolve_name
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.limits import OVERLAP_SCAN_MIN
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.store import schedule_cursor
from statemachine.store.tables import COUNTERS_KEY
from tests.support.statemachine.driver import NOW_MS, Driver
from tests.support.statemachine.runs import claims, finish, manual, run_now

RUNS = 200


def spy(monkeypatch: pytest.MonkeyPatch, name: str) -> Mock:
    calls = Mock(wraps=resolve_name(name))
    monkeypatch.setattr(name, calls)
    return calls


def start(driver: Driver, job_id: str, count: int = RUNS, now_ms: int = NOW_MS) -> list[str]:
    outcome = driver.apply(*(run_now(job_id, f"{number}", now_ms) for number in range(count)))
    return [run_id for _, run_id in claims(outcome)]


@pytest.fixture
def large(driver: Driver) -> Driver:
    driver.open(slots=1000)
    return driver


def test_promotion_reads_the_active_runs_once_per_command(large: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    large.put("A", overlap_policy="queue_all", max_concurrent=RUNS)
    running = start(large, "A")
    start(large, "A", now_ms=NOW_MS + 1)
    reads = spy(monkeypatch, "statemachine.runs.overlap._blockers_of")
    large.apply(*map(finish, running))
    assert large.table("parked") == {}
    assert reads.call_count <= RUNS


def test_replacing_decodes_each_active_run_once(large: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    large.put("A", overlap_policy="replace", max_concurrent=RUNS)
    start(large, "A")
    decoded = spy(monkeypatch, "statemachine.store.apply_context.decode_run")
    start(large, "A", now_ms=NOW_MS + 1)
    assert len(large.table("stops")) == 1
    assert decoded.call_count < 2 * RUNS


def test_overlap_overrides_share_a_budget(large: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedule_cursor, "HISTORY_READS_MAX", RUNS)
    large.put("A")
    large.apply(*map(finish, start(large, "A")[1:]))
    decoded = spy(monkeypatch, "statemachine.store.apply_context.decode_run")
    large.apply(*(replace(run_now("A", f"x{number}"), overlap_policy="skip") for number in range(50)))
    assert decoded.call_count <= RUNS + 50 * OVERLAP_SCAN_MIN
    assert large.run(manual("A", "x49")).state is RunState.SKIPPED


def test_completion_checks_beyond_the_budget_are_deferred(large: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedule_cursor, "HISTORY_READS_MAX", 5)
    for job_id, team in (("A", "t"), ("B", "t"), ("C", "other")):
        large.put(job_id, team=team, after_completion="delete", first_due_ms=None)
        large.apply(*map(finish, start(large, job_id, 5)))
    large.renew(renewal=1)
    assert list(large.table("jobs")) == [b"B"]
    large.renew(renewal=2)
    assert large.table("jobs") == {}


def test_the_counters_row_does_not_grow_with_the_teams(large: Driver) -> None:
    sizes = set()
    for number in range(20):
        large.put(f"J{number}", team=f"team{number}", max_retries=0)
        [run_id] = start(large, f"J{number}", 1)
        large.apply(finish(run_id, AttemptOutcome.FAILED))
        sizes.add(len(large.table("meta")[COUNTERS_KEY]))
    assert len(sizes) == 1
    invariants.check(large)
