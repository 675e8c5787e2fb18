"""Fair sharing of slots between teams, and bounds on the cost of dispatch."""

from collections import Counter, deque
from collections.abc import Callable
from itertools import combinations
from typing import Any

import pytest

from chaos.fuzz import invariants
from statemachine.dispatch import dispatcher, queue_scan
from statemachine.model.limits import SCAN_SEEKS_MAX
from statemachine.model.records import AttemptOutcome, RunState, Team
from statemachine.model.targets import CommandTarget, ContainerTarget, HttpTarget, NoopTarget
from statemachine.protocol.commands import Command, DeleteJob, PutTeam, RenewSession
from statemachine.store.ready_queue import WaitingQueue
from tests.support.planted_bugs import plant_bug
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome, fire, put_job, tick
from tests.support.statemachine.runs import claims, finish, manual, open_node, run_now, set_team, teams_of

RENEWAL = RenewSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=1)
HTTP = HttpTarget(url="http://a/")
CONTAINER = ContainerTarget(image="busybox")
Seeks = Callable[[], int]


@pytest.fixture
def seeks(monkeypatch: pytest.MonkeyPatch) -> Seeks:
    """Return a function that counts the seeks in `waiting` since its last call."""
    calls: Counter[str] = Counter()
    first_from = WaitingQueue.first_from

    def counted(queue: WaitingQueue, key: bytes) -> bytes | None:
        calls["seeks"] += 1
        return first_from(queue, key)

    monkeypatch.setattr(WaitingQueue, "first_from", counted)
    return lambda: calls.pop("seeks", 0)


def flood(driver: Driver, team: str, runs: int, **fields: Any) -> Outcome:
    """Queue runs of one job, whose id is the team's name."""
    driver.put(team, team=team, **({"target": HTTP} | fields))
    return driver.apply(*(run_now(team, f"{number}") for number in range(runs)))


def one_offs(driver: Driver, jobs: list[dict[str, Any]]) -> Outcome:
    commands: list[Command] = [put_job(f"J{number}", **fields) for number, fields in enumerate(jobs)]
    return driver.apply(*commands, *(run_now(f"J{number}", "x") for number in range(len(jobs))))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "shares"),
    [
        ({}, [672, 48, 24]),
        ({"run_on": {"host": "n2"}}, [224, 16, 8]),
        ({"target": CONTAINER}, [84, 6, 3]),
        ({"target": CommandTarget(argv=("sleep",))}, [36, 6, 3]),
    ],
)
def test_three_greedy_teams_leave_headroom(driver: Driver, fields: dict[str, Any], shares: list[int]) -> None:
    for node in ("n1", "n2", "n3"):
        open_node(driver, node, slots=256, tags={"host": node}, kind_slots={"container": 32, "command": 16})
    assert [len(claims(flood(driver, team, 900, priority=9, **fields))) for team in "xyz"] == shares
    assert len(claims(flood(driver, "victim", 1, priority=0, **fields))) == 1
    invariants.check(driver)


def test_noop_runs_leave_headroom_while_their_results_are_uncommitted(driver: Driver) -> None:
    open_node(driver, slots=32)
    assert len(claims(flood(driver, "busy", 100, target=NoopTarget()))) == 28
    assert len(claims(flood(driver, "victim", 1))) == 1


def test_claims_ahead_of_time_leave_headroom_and_ignore_other_backlogs(driver: Driver) -> None:
    open_node(driver, slots=32)
    driver.own_all()
    driver.apply(*(put_job(f"J{number}", target=HTTP) for number in range(40)))
    assert len(claims(driver.apply(fire(*(tick(NOW_MS + 1000, job_id=f"J{number}") for number in range(40)))))) == 28
    flood(driver, "due", 100)
    driver.put("V", team="victim", target=HTTP)
    assert teams_of(driver, driver.apply(fire(tick(NOW_MS + 1000, job_id="V")))) == ["victim"]


@pytest.mark.slow
@pytest.mark.parametrize("weight", [1, 2, 3])
def test_freed_slots_converge_on_weighted_shares(driver: Driver, weight: int) -> None:
    open_node(driver, slots=32)
    set_team(driver, "late", weight=weight)
    held = deque(claims(flood(driver, "first", 200, priority=9)) + claims(flood(driver, "late", 200, priority=0)))
    for _ in range(100):
        held += claims(driver.apply(finish(held.popleft()[1])))
    late = sum(driver.run(run_id).team == "late" for _, run_id in held)
    assert len(held) >= 28
    assert late == pytest.approx(len(held) * weight / (weight + 1), abs=1)


def test_a_team_that_already_holds_more_than_the_reserve_can_use_it(driver: Driver) -> None:
    open_node(driver, slots=256)
    flood(driver, "steady", 50)
    flood(driver, "hostile", 900)
    assert teams_of(driver, driver.apply(run_now("steady", "more"))) == ["steady"]


def test_a_busy_bucket_owner_is_not_preferred(driver: Driver) -> None:
    open_node(driver, "n1", slots=32, tags={"host": "n1"})
    open_node(driver, "n2", slots=32)
    driver.own_all()
    flood(driver, "pinned", 50, run_on={"host": "n1"})
    assert {node for node, _ in claims(flood(driver, "other", 20))} == {"n2"}


def test_a_team_cannot_make_a_target_slow_for_another_team(driver: Driver) -> None:
    open_node(driver, slots=32)
    shared = HttpTarget(url="http://shared.example/")
    held = claims(flood(driver, "hostile", 6, target=shared, max_retries=0))
    driver.apply(*(finish(run_id, AttemptOutcome.TIMED_OUT) for _, run_id in held))
    assert len(claims(flood(driver, "victim", 28, target=shared))) == 28


@pytest.mark.slow
@pytest.mark.parametrize("own_teams", [False, True])
def test_unmatched_selectors_cost_nothing_until_a_node_joins(driver: Driver, seeks: Seeks, own_teams: bool) -> None:
    open_node(driver, tags={"a": "real"})
    jobs = [{"run_on": {"a": "real", "host": f"{n}"}, "team": f"t{n}" if own_teams else "t"} for n in range(2000)]
    assert claims(one_offs(driver, jobs)) == []
    assert len(claims(flood(driver, "t", 1, priority=0))) == 1
    assert claims(open_node(driver, "n2", tags={"a": "real", "host": "1234"})) == [("n2", manual("J1234", "x"))]
    assert seeks() < 50


@pytest.mark.slow
def test_selectors_that_match_the_same_nodes_share_a_queue(driver: Driver, seeks: Seeks) -> None:
    tags = {f"tag{number}": "x" for number in range(14)}
    open_node(driver, slots=1, tags=tags)
    [(_, run_id)] = claims(one_offs(driver, [{"run_on": dict(some)} for some in combinations(tags.items(), 4)]))
    assert len(claims(driver.apply(finish(run_id)))) == 1
    assert seeks() < 30
    assert len(claims(open_node(driver, "n2", tags=dict(list(tags.items())[-4:])))) == 1
    invariants.check(driver)


@pytest.mark.slow
def test_thousands_of_teams_behind_a_full_kind_cost_one_batch(driver: Driver, seeks: Seeks) -> None:
    open_node(driver, kind_slots={"container": 1})
    [(_, run_id)] = claims(one_offs(driver, [{"team": f"t{number}", "target": CONTAINER} for number in range(2000)]))
    seeks()
    assert len(claims(driver.apply(finish(run_id)))) == 1
    assert seeks() < 100


@pytest.mark.slow
def test_a_new_run_does_not_wait_for_the_scan_of_blocked_teams(driver: Driver, seeks: Seeks) -> None:
    open_node(driver)
    names = [f"t{number}" for number in range(2000)]
    driver.apply(*(PutTeam(now_ms=NOW_MS, team=Team(team=name, max_concurrent=0)) for name in names))
    one_offs(driver, [{"team": name} for name in names])
    driver.put("V", team="victim")
    seeks()
    assert len(claims(driver.apply(run_now("V", "x")))) == 1
    assert seeks() < SCAN_SEEKS_MAX + 50
    outcomes = [set_team(driver, "t777"), *(driver.apply(RENEWAL) for _ in range(5))]
    assert [team for outcome in outcomes for team in teams_of(driver, outcome)] == ["t777"]


def test_the_scan_resumes_at_the_next_need(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_scan, "SCAN_SEEKS_MAX", 1)
    one_offs(driver, [{"target": HTTP}, {"target": CONTAINER}])
    assert claims(open_node(driver, kind_slots={"http": 0})) == []
    assert claims(driver.apply(RENEWAL)) == [("n1", manual("J1", "x"))]


def test_runs_of_a_deleted_job_do_not_use_up_the_budget_of_others(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dispatcher, "DISPATCH_MAX", 10)
    flood(driver, "a", 100)
    flood(driver, "b", 3)
    driver.apply(DeleteJob(now_ms=NOW_MS, job_id="a"))
    assert teams_of(driver, open_node(driver)) == ["b"] * 3


@pytest.mark.plants_bug
@pytest.mark.parametrize("run_on", [{}, {"zone": "eu"}])
def test_a_bug_in_dispatch_costs_only_its_job(
    driver: Driver, monkeypatch: pytest.MonkeyPatch, run_on: dict[str, str]
) -> None:
    for team in ("BAD", "good"):
        flood(driver, team, 2, run_on=run_on)
    plant_bug(monkeypatch, "statemachine.dispatch.dispatcher.claim", "BAD")
    assert teams_of(driver, open_node(driver, tags={"zone": "eu"})) == ["good"] * 2
    assert {driver.run(manual("BAD", nonce)).state for nonce in "01"} == {RunState.DEAD}
    invariants.check(driver)


@pytest.mark.plants_bug
def test_a_bug_in_the_sweep_costs_only_its_job(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    open_node(driver)
    for team in ("BAD", "good"):
        flood(driver, team, 1, run_on={"zone": "mars"})
    plant_bug(monkeypatch, "statemachine.runs.supersede.is_superseded", "BAD")
    driver.renew(renewal=1, now_ms=NOW_MS + 1000)
    assert [driver.run(manual(team, "0")).state for team in ("BAD", "good")] == [RunState.DEAD, RunState.QUEUED]
