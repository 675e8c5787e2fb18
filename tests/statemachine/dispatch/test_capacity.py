"""Dispatch constraints: slots per target kind, and node tags."""

import pytest
from msgspec.structs import replace

from statemachine.dispatch.capacity import spare_fraction
from statemachine.model.records import Run, RunKind, RunState
from statemachine.model.targets import HttpTarget, NoopTarget
from statemachine.protocol.commands import RenewSession, Withdraw
from statemachine.runs.lifecycle import create
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import kind_of_lane, run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.runs import SECOND, claims, finish, manual, open_node, run_now

HTTP = HttpTarget(url="http://a/")


def test_a_full_kind_does_not_block_other_kinds(driver: Driver) -> None:
    open_node(driver, kind_slots={"http": 1})
    driver.put("A", target=HTTP, priority=9)
    driver.put("B", priority=1)
    outcome = driver.apply(run_now("A", "a"), run_now("A", "b"), run_now("B", "a"), run_now("B", "b"))
    assert claims(outcome) == [("n1", manual("A", "a")), ("n1", manual("B", "a")), ("n1", manual("B", "b"))]
    assert claims(driver.apply(finish(manual("B", "a")))) == []
    assert claims(driver.apply(finish(manual("A", "a")))) == [("n1", manual("A", "b"))]


def test_a_node_without_slots_for_a_kind_gets_no_such_runs(driver: Driver) -> None:
    """This holds even for the bucket owner."""
    open_node(driver, kind_slots={"http": 0})
    driver.own_all()
    driver.put("A", target=HTTP)
    assert claims(driver.apply(run_now("A", "a"))) == []
    assert claims(open_node(driver, "n2")) == [("n2", manual("A", "a"))]


def test_a_kind_that_is_down_is_dispatched_elsewhere(driver: Driver) -> None:
    open_node(driver, down=("http",))
    driver.own_all()
    driver.put("A", target=HTTP)
    driver.put("B")
    assert claims(driver.apply(run_now("A", "a"), run_now("B", "a"))) == [("n1", manual("B", "a"))]
    renewed = RenewSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=1)
    assert claims(driver.apply(renewed)) == [("n1", manual("A", "a"))]
    driver.apply(replace(renewed, renewal=2, down=("container", "http")))
    assert claims(driver.apply(run_now("A", "b"))) == []
    assert claims(open_node(driver, "n2")) == [("n2", manual("A", "b"))]


def test_a_kind_with_a_backlog_gets_no_claims_ahead_of_time(driver: Driver) -> None:
    open_node(driver, kind_slots={"http": 1})
    driver.own_all()
    for job_id, target in (("A", HTTP), ("B", HTTP)):
        driver.put(job_id, target=target, first_due_ms=NOW_MS + SECOND)
    driver.put("C", first_due_ms=NOW_MS + SECOND)
    driver.apply(run_now("A", "a"), run_now("A", "b"))
    outcome = driver.apply(fire(*(tick(NOW_MS + SECOND, job_id=job_id) for job_id in "ABC")))
    assert claims(outcome) == [("n1", run_id_of("C", NOW_MS + SECOND))]
    outcome = driver.apply(finish(manual("A", "a")))
    assert claims(outcome) == [("n1", manual("A", "b")), ("n1", run_id_of("A", NOW_MS + SECOND))]


def test_a_kind_is_counted_until_the_claim_ends(driver: Driver) -> None:
    open_node(driver, kind_slots={"http": 1, "noop": 5})
    driver.put("A", target=HTTP)
    driver.apply(run_now("A", "a"), run_now("A", "b"))
    withdrawal = Withdraw(now_ms=NOW_MS, run_id=manual("A", "a"), token=1)
    assert claims(driver.apply(withdrawal)) == [("n1", manual("A", "a"))]
    with driver.read_view() as view:
        session = view.session("n1")
        assert session is not None
        assert (session.kinds_due, session.kinds_ahead, session.held_due) == ({"http": 1}, {}, 1)


def test_run_on_selects_only_matching_nodes(driver: Driver) -> None:
    open_node(driver, "n1", tags={"zone": "us"})
    open_node(driver, "n2", tags={"zone": "eu", "disk": "ssd"}, slots=2)
    driver.put("A", run_on={"zone": "eu"})
    outcome = driver.apply(*(run_now("A", nonce) for nonce in "abc"))
    assert claims(outcome) == [("n2", manual("A", "a")), ("n2", manual("A", "b"))]


def test_an_unmatched_run_waits_for_a_node_and_blocks_no_other(driver: Driver) -> None:
    open_node(driver, "n1")
    driver.own_all()
    driver.put("A", run_on={"zone": "mars"}, priority=9)
    driver.put("B", priority=0, first_due_ms=NOW_MS + SECOND)
    driver.apply(run_now("A", "a"))
    assert claims(driver.apply(run_now("B", "a"))) == [("n1", manual("B", "a"))]
    outcome = driver.apply(fire(tick(NOW_MS + SECOND, job_id="B")))
    assert claims(outcome) == [("n1", run_id_of("B", NOW_MS + SECOND))]
    assert claims(open_node(driver, "n2", tags={"zone": "mars"})) == [("n2", manual("A", "a"))]


def test_a_team_is_served_oldest_first_across_needs(driver: Driver) -> None:
    for job_id, target, team in (("A", HTTP, "t"), ("B", NoopTarget(), "t"), ("C", NoopTarget(), "u")):
        driver.put(job_id, team=team, target=target)
    at = {"A": (1, 4), "B": (2, 5), "C": (3, 6)}
    driver.apply(*(run_now(job_id, "x", NOW_MS + ms) for job_id, times in at.items() for ms in times))
    outcome = driver.open_more("n1", now_ms=NOW_MS + 9)
    expected = [("A", 1), ("C", 3), ("B", 2), ("C", 6), ("A", 4), ("B", 5)]
    assert [run_id for _, run_id in claims(outcome)] == [manual(job_id, "x", NOW_MS + ms) for job_id, ms in expected]


def test_creating_a_queued_run_assigns_its_lane(driver: Driver) -> None:
    driver.put("A", target=HTTP, run_on={"zone": "eu"}, priority=3)
    run = Run(
        run_id=manual("A", "x"),
        job_id="A",
        job_version=1,
        team="t",
        kind=RunKind.MANUAL,
        due_ms=NOW_MS,
        release_ms=NOW_MS,
        priority=3,
        state=RunState.QUEUED,
        created_ms=NOW_MS,
    )
    with driver.machine.begin(write=True) as transaction:
        created = create(ApplyContext(transaction, transaction.tables, "n1"), run)
    assert (kind_of_lane(created.lane), created.run_on) == ("http", {"zone": "eu"})


def test_waiting_runs_are_counted_per_need(driver: Driver) -> None:
    driver.put("A")
    driver.put("B", team="u")
    driver.put("C", target=HTTP, run_on={"zone": "eu"}, priority=9)
    driver.apply(*(run_now(job_id, nonce) for job_id in "ABC" for nonce in "xyz"))
    with driver.read_view() as view:
        [(need, run)] = view.needs_waiting()
        assert (run.job_id, view.need_depth(need, 5), view.unmatched_depth(5)) == ("A", 5, 3)


@pytest.mark.parametrize(
    ("slots", "kind_slots", "expected"),
    [
        (6, {}, 1 / 6),
        (6, {"command": 1}, 1 / 6),
        (6, {"http": 60}, 1 / 6),
        (60, {"http": 6}, 2 / 6),
        (60, {"http": 1}, -1),
    ],
)
def test_spare_capacity_follows_the_tighter_limit(
    driver: Driver, slots: int, kind_slots: dict[str, int], expected: float
) -> None:
    """The node has a due call, a call claimed ahead and a run of another kind. Two of six slots are reserved."""
    open_node(driver, slots=slots, kind_slots=kind_slots)
    driver.own_all()
    driver.put("A", target=HTTP)
    driver.put("B")
    assert len(claims(driver.apply(run_now("A", "a"), run_now("B", "a"), fire(tick(NOW_MS + SECOND))))) == 3
    with driver.machine.begin(write=True) as state:
        assert spare_fraction(ApplyContext(state, state.tables, "n1").nodes["n1"], "http") == expected
