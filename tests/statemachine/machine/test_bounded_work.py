"""The work of one apply does not grow with the product of its commands and the size of a job's history."""

from pkgutil import resolve_name
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.dead import redrives
from statemachine.model.history_files import DAY_MS
from statemachine.model.limits import BULK_RUNS_MAX, DISPATCH_MAX
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.protocol import commands as c
from statemachine.store import unfinished
from statemachine.store.keys import parked_key
from statemachine.store.tables import COUNTERS_KEY, POSTPONED_KEY
from tests.support.statemachine.driver import NOW_MS, Driver, put_job
from tests.support.statemachine.runs import claims, finish, manual, open_node, run_now, teams_of
from tests.support.statemachine.workers import expire, from_worker, open_worker, worker_token

RUNS = 200
LARGE_ARGS, LARGE_WEIGHT = b'"%s"' % (b"x" * 63 * 1024), 64
LARGE_RUNS = 40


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


@pytest.mark.slow
def test_promotion_reads_the_active_runs_once_per_command(large: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    large.put("A", overlap_policy="queue_all", max_concurrent=RUNS)
    running = start(large, "A")
    start(large, "A", now_ms=NOW_MS + 1)
    reads = spy(monkeypatch, "statemachine.runs.overlap.promotion.count_active")
    large.apply(*map(finish, running))
    assert large.table("parked") == {}
    assert reads.call_count <= RUNS


@pytest.mark.slow
def test_replacing_decodes_each_active_run_once(large: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    large.put("A", overlap_policy="replace", max_concurrent=RUNS)
    start(large, "A")
    decoded = spy(monkeypatch, "statemachine.store.apply_context.decode_run")
    start(large, "A", now_ms=NOW_MS + 1)
    assert len(large.table("stops")) == 1
    assert decoded.call_count < 2 * RUNS


def test_overlap_overrides_share_a_budget(large: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unfinished, "HISTORY_READS_MAX", RUNS)
    large.put("A")
    large.apply(*map(finish, start(large, "A")[1:]))
    decoded = spy(monkeypatch, "statemachine.store.apply_context.decode_run")
    large.apply(*(replace(run_now("A", f"x{number}"), overlap_policy="skip") for number in range(50)))
    assert decoded.call_count <= RUNS + 3 * 50
    assert large.run(manual("A", "x49")).state is RunState.SKIPPED


def test_completion_checks_beyond_the_budget_are_deferred(large: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unfinished, "HISTORY_READS_MAX", 5)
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


def add_large_runs(driver: Driver, job_id: str, **fields: object) -> None:
    driver.put(job_id, **fields)
    driver.apply(*(replace(run_now(job_id, f"{number}"), args=LARGE_ARGS) for number in range(LARGE_RUNS)))


def has_maintenance(driver: Driver) -> bool:
    with driver.read_view() as view:
        return view.renewals().has_maintenance(NOW_MS)


RELEASES_OF_PARKED_RUNS = {
    "delete": lambda job_id: c.DeleteJob(now_ms=NOW_MS, job_id=job_id),
    "update": lambda job_id: put_job(job_id, team=job_id[0], version=2),
    "quarantine": lambda job_id: c.ReportStall(now_ms=NOW_MS, run_id=job_id, reason="stalled"),
}


@pytest.mark.slow
@pytest.mark.parametrize("change", RELEASES_OF_PARKED_RUNS)
def test_parked_runs_beyond_a_team_s_budget_wait_for_maintenance(large: Driver, change: str) -> None:
    for job_id in ("a1", "a2"):
        add_large_runs(large, job_id, team="a", overlap_policy="queue_all")
    large.put("v1", team="v", overlap_policy="queue_all")
    start(large, "v1", 3)
    large.apply(*map(RELEASES_OF_PARKED_RUNS[change], ("a1", "a2", "v1")))
    assert len(large.table("parked")) == 2 * (LARGE_RUNS - 1) - BULK_RUNS_MAX // LARGE_WEIGHT
    for renewal in range(1, 5):
        assert has_maintenance(large)
        large.renew(renewal=renewal)
    assert large.table("parked") == {}
    assert not any(key.startswith(POSTPONED_KEY) for key in large.table("meta"))
    invariants.check(large)


def test_replacing_runs_is_rejected_beyond_the_budget(large: Driver) -> None:
    for job_id in "AB":
        add_large_runs(large, job_id, overlap_policy="queue_all")
    first, second = (replace(run_now(job_id, "new"), overlap_policy="replace") for job_id in "AB")
    assert [reply.code for reply in large.apply(first, second).replies] == ["ok", "backlog"]
    assert large.apply(second).reply.code == "ok"


def test_large_runs_are_dispatched_a_few_at_a_time_after_other_teams(driver: Driver) -> None:
    open_node(driver, slots=0)
    add_large_runs(driver, "A", team="a")
    driver.put("V", team="v")
    start(driver, "V", 100)
    teams = teams_of(driver, open_node(driver, "n2", slots=1000))
    assert teams.count("v") == 100
    assert 0 < teams.count("a") <= DISPATCH_MAX // LARGE_WEIGHT
    driver.renew(renewal=1)
    assert driver.table("waiting") == {}


def test_large_waiting_runs_of_deleted_jobs_are_skipped_a_few_at_a_time(large: Driver) -> None:
    add_large_runs(large, "A", run_on={"no": "node"})
    outcome = large.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    assert len(outcome.changes) == DISPATCH_MAX // 2 // LARGE_WEIGHT


def test_the_claims_of_a_team_s_ended_sessions_share_a_budget(driver: Driver) -> None:
    open_node(driver, slots=0)
    driver.apply(worker_token(team="t"), *(open_worker(node, slots=100) for node in ("t/w1", "t/w2")))
    add_large_runs(driver, "A")
    driver.renew(renewal=1)
    assert len(driver.table("claims")) == LARGE_RUNS
    outcome = driver.apply(*(from_worker(f"t/{name}", expire(name)) for name in ("w1", "w2")))
    assert outcome.replies == [c.SessionReply(remaining=True)] * 2
    assert len(driver.table("claims")) == LARGE_RUNS - BULK_RUNS_MAX // LARGE_WEIGHT
    for node in ("t/w1", "t/w2") * 2:
        driver.apply(expire(node))
    assert driver.table("claims") == driver.table("ended_sessions") == {}
    invariants.check(driver)


def test_a_quarantine_removes_a_parked_row_without_a_run(large: Driver) -> None:
    large.put("A")
    with large.machine.begin(write=True) as transaction:
        transaction.put(parked_key("A", NOW_MS, manual("A", "gone")), b"", db=transaction.tables.parked)
    large.apply(c.ReportStall(now_ms=NOW_MS, run_id="A", reason="stalled"))
    assert large.table("parked") == {}


def test_scans_of_redriven_runs_are_bounded(large: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redrives, "PRUNE_SCAN_MAX", 2)
    large.put("A", max_retries=0)
    for run_id in (run_ids := start(large, "A", 3)):
        large.apply(finish(run_id, AttemptOutcome.FAILED), c.Redrive(now_ms=NOW_MS, run_id=run_id))
    with large.machine.begin(write=True) as state:
        state.delete_all([run_id.encode() for run_id in run_ids], db=state.tables.runs)
        assert redrives.redriven_run_ids(state, state.tables, "A", 2) == run_ids[:2]
        assert redrives.expired_redrives(state, state.tables, "A", NOW_MS + DAY_MS) == run_ids[:2]
