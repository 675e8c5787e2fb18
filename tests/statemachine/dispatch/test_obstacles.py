"""The obstacles that are recorded in runs while they wait."""

from typing import Any

import pytest

from statemachine.model.records import AttemptOutcome, Run, Wait
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode, encode_run
from tests.support.statemachine.driver import NOW_MS, Driver, scratch_driver
from tests.support.statemachine.runs import finish, manual, open_node, run_now, set_team
from tests.support.statemachine.workers import open_worker, worker_token

LATER_MS = NOW_MS + 2000
HTTP = HttpTarget(url="http://a/")


def last_run(driver: Driver, nonces: str = "a", **renewal: Any) -> Run:
    """Start runs of job A, let a renewal scan the queue, and return the last run."""
    driver.apply(*(run_now("A", nonce) for nonce in nonces))
    driver.apply(c.RenewSession(now_ms=LATER_MS, node="n1", incarnation=1, renewal=1, **renewal))
    return driver.run(manual("A", nonces[-1]))


def wait(cause: Any, **fields: Any) -> tuple[Wait]:
    return (Wait(cause=cause, at_ms=LATER_MS, **fields),)


@pytest.mark.parametrize(
    ("node", "job", "nonces", "expected"),
    [
        ({}, {}, "a", ()),
        ({}, {"run_on": {"gpu": "1"}}, "a", wait("no_matching_node", about="gpu=1", target_type="http")),
        ({"kind_slots": {"http": 0}}, {}, "a", wait("target_type_disabled", target_type="http")),
        ({"slots": 1}, {}, "abc", wait("no_free_slot", limit=1, target_type="http")),
        ({"slots": 4}, {}, "abcd", wait("slots_reserved", used=3)),
    ],
)
def test_obstacle_is_recorded(driver: Driver, node: Any, job: Any, nonces: str, expected: tuple[Wait]) -> None:
    open_node(driver, **node)
    driver.put("A", target=HTTP, **job)
    run = last_run(driver, nonces)
    assert run.waits == expected and encode_run(run) == encode(run)


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        ({"down": ("http",)}, wait("target_type_down", target_type="http")),
        ({"draining": True}, wait("nodes_draining", about="n1")),
    ],
)
def test_node_that_takes_no_runs(driver: Driver, state: Any, expected: tuple[Wait]) -> None:
    open_node(driver, slots=0)
    driver.put("A", target=HTTP)
    assert last_run(driver, **state).waits == expected


def test_suspect_node(driver: Driver) -> None:
    open_node(driver)
    open_node(driver, "n2", tags={"gpu": "1"})
    driver.apply(c.SuspectSession(now_ms=NOW_MS, node="n2", incarnation=1, renewal=0))
    driver.put("A", run_on={"gpu": "1"})
    assert last_run(driver).waits == wait("nodes_unavailable", about="n2")


def test_each_cause_is_recorded_once_and_outlives_the_wait(driver: Driver) -> None:
    open_node(driver, slots=1)
    set_team(driver, max_concurrent=1)
    driver.put("A")
    last_run(driver, "ab")
    driver.renew(renewal=2, now_ms=LATER_MS + 1)
    set_team(driver, max_concurrent=9)
    driver.renew(renewal=3, now_ms=LATER_MS + 2)
    driver.apply(finish(manual("A", "a")))
    driver.apply(finish(manual("A", "b")))
    quota, slots = driver.run(manual("A", "b")).waits
    assert (quota,) == wait("team_quota", limit=1, used=1) and slots.cause == "no_free_slot"


def test_slow_target(driver: Driver) -> None:
    open_node(driver, slots=4)
    driver.put("A", target=HTTP, max_retries=0)
    for nonce in "xyz":
        driver.apply(run_now("A", nonce))
        driver.apply(finish(manual("A", nonce), AttemptOutcome.TIMED_OUT))
    assert last_run(driver, "ab").waits == wait("slow_target", limit=1, used=1)


@pytest.mark.parametrize(("slots", "nonces", "causes"), [(2, "abc", ["no_free_slot"]), (4, "abcd", [])])
def test_workers_count_as_full_only_without_a_free_slot(driver: Driver, slots: int, nonces: str, causes: Any) -> None:
    open_node(driver, slots=0)
    driver.apply(worker_token(), open_worker("w1", slots=slots))
    driver.put("A", target=HTTP)
    assert [found.cause for found in last_run(driver, nonces).waits] == causes


def test_node_run_waits_for_its_own_node(driver: Driver) -> None:
    open_node(driver, slots=1)
    driver.put("A", all_nodes=True)
    last_run(driver, "ab")
    with driver.read_view() as view:
        (waiting,) = view.waiting_run_ids()
    assert driver.run(waiting).waits == wait("node_unavailable", about="n1 has no slot for it")


def test_run_that_is_about_to_be_dispatched_has_no_obstacle(driver: Driver) -> None:
    open_node(driver, slots=0)
    driver.put("A")
    driver.apply(run_now("A", "a"))
    driver.apply(
        c.OpenSession(
            now_ms=LATER_MS, node="n2", incarnation=1, slots=9, ahead=0, http="", raft="", version="", tzdata=""
        ),
        c.RenewSession(now_ms=LATER_MS, node="n1", incarnation=1, renewal=1),
    )
    assert driver.run(manual("A", "a")).waits == ()


def test_parked_run_names_its_blocker() -> None:
    with scratch_driver() as driver:
        open_node(driver)
        driver.put("A", overlap_policy="queue_all")
        run = last_run(driver, "ab")
        with driver.read_view() as view:
            assert view.blocking_run_id(run) == manual("A", "a")
    assert [(found.cause, found.about) for found in run.waits] == [("overlap", manual("A", "a"))]
