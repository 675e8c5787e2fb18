"""The work of one apply does not grow with the product of its commands and the size of a job's history."""

from __future__ import annotations

from pkgutil import resolve_name
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.limits import OVERLAP_SCAN_MIN
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.store import recent_runs
from statemachine.store.tables import COUNTERS_KEY
from tests.statemachine.dispatch.test_dispatcher import claims, finish, manual, run_now
from tests.support.statemachine.driver import NOW_MS, Driver

RUNS = 200


def spy(monkeypatch: pytest.MonkeyPatch, name: str) -> Mock:
    calls = Mock(wraps=resolve_name(name))
    monkeypatch.setattr(name, calls)
    return calls


def start(driver: Driver, job_id: str, count: int = RUNS, now_ms: int = NOW_MS) -> list[str]:
    outcome = driver.apply(*(run_now(job_id, f"{number}", now_ms) for number in range(count)))
    return [run_id for _, run_id in claims(outcome)]


@pytest.fixture
def roomy(driver: Driver) -> Driver:
    driver.open(slots=1000)
    return driver


def test_promotion_reads_the_active_runs_once_per_command(roomy: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    roomy.put("A", overlap_policy="queue_all", max_concurrent=RUNS)
    running = start(roomy, "A")
    start(roomy, "A", now_ms=NOW_MS + 1)
    reads = spy(monkeypatch, "statemachine.runs.overlap._blockers_of")
    roomy.apply(*map(finish, running))
    assert roomy.table("parked") == {}
    assert reads.call_count <= RUNS


def test_replacing_decodes_each_active_run_once(roomy: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    roomy.put("A", overlap_policy="replace", max_concurrent=RUNS)
    start(roomy, "A")
    decoded = spy(monkeypatch, "statemachine.store.apply_context.decode_run")
    start(roomy, "A", now_ms=NOW_MS + 1)
    assert len(roomy.table("stops")) == 1
    assert decoded.call_count < 2 * RUNS


def test_overlap_overrides_share_a_budget(roomy: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recent_runs, "HISTORY_READS_MAX", RUNS)
    roomy.put("A")
    roomy.apply(*map(finish, start(roomy, "A")[1:]))
    decoded = spy(monkeypatch, "statemachine.store.apply_context.decode_run")
    roomy.apply(*(replace(run_now("A", f"x{number}"), overlap_policy="skip") for number in range(50)))
    assert decoded.call_count <= RUNS + 50 * OVERLAP_SCAN_MIN
    assert roomy.run(manual("A", "x49")).state is RunState.SKIPPED


def test_completion_checks_beyond_the_budget_are_deferred(roomy: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recent_runs, "HISTORY_READS_MAX", 5)
    for job_id, team in (("A", "t"), ("B", "t"), ("C", "other")):
        roomy.put(job_id, team=team, after_completion="delete", first_due_ms=None)
        roomy.apply(*map(finish, start(roomy, job_id, 5)))
    roomy.renew(renewal=1)
    assert list(roomy.table("jobs")) == [b"B"]
    roomy.renew(renewal=2)
    assert roomy.table("jobs") == {}


def test_the_counters_row_does_not_grow_with_the_teams(roomy: Driver) -> None:
    sizes = set()
    for number in range(20):
        roomy.put(f"J{number}", team=f"team{number}", max_retries=0)
        [run_id] = start(roomy, f"J{number}", 1)
        roomy.apply(finish(run_id, AttemptOutcome.FAILED))
        sizes.add(len(roomy.table("meta")[COUNTERS_KEY]))
    assert len(sizes) == 1
    invariants.check(roomy)
