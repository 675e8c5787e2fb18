"""Remote attempts move to another session instead of being lost."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.records import DISCONNECTED, AttemptLease
from statemachine.model.targets import KubernetesTarget, NoopTarget
from statemachine.protocol import commands as c
from statemachine.protocol.events import RunClaimed
from tests.support.statemachine.driver import NOW_MS, Driver, open_session
from tests.support.statemachine.runs import claims, finish, manual, run_now
from tests.support.statemachine.workers import expire, from_worker, open_worker, worker_token

RUN = manual("A", "1")
TARGET = KubernetesTarget(namespace="shop", job_template={"spec": {}})
LEASE = AttemptLease(length_ms=60_000, remote="shop/a-1")
START = c.Start(now_ms=NOW_MS, run_id=RUN, token=1, started_ms=NOW_MS, lease=LEASE)
EXPIRE = c.ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0)
EXPIRE_LEASES = c.ExpireLeases(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0, run_ids=(RUN,))


@pytest.fixture(autouse=True)
def check_invariants(driver: Driver) -> Iterator[None]:
    yield
    invariants.check(driver)


def open_node(driver: Driver, node: str, incarnation: int = 1, **fields: Any) -> list[tuple[str, str]]:
    return claims(driver.apply(replace(open_session(node, incarnation, slots=8, ahead=0), **fields)))


def start(driver: Driver, **fields: Any) -> None:
    open_node(driver, "n1", tags={"zone": "a"})
    driver.put(target=TARGET, **fields)
    driver.apply(run_now("A", "1"))
    assert driver.apply(START).reply.code == "ok"


def test_attempt_moves_with_a_new_token_and_still_blocks_its_job(driver: Driver) -> None:
    start(driver, delivery="at_most_once", max_retries=0, overlap_policy="skip")
    open_node(driver, "n2")
    [(node, claim)] = driver.apply(EXPIRE).sent(RunClaimed)
    assert (node, claim.token, claim.attempt, claim.attempt_lease) == ("n2", 2, 1, LEASE)
    run = driver.run(RUN)
    assert (run.state, run.attempts, run.losses, run.started_ms) == ("running", (), 0, NOW_MS)
    assert driver.apply(finish(RUN)).reply.code == "fenced"
    driver.apply(run_now("A", "2"))
    assert driver.run(manual("A", "2")).state == "skipped"
    assert driver.apply(replace(finish(RUN), token=2)).reply.code == "ok"


def test_cancelled_attempt_waits_for_a_node_that_can_stop_it(driver: Driver) -> None:
    start(driver, run_on={"zone": "a"})
    open_node(driver, "n2", tags={"zone": "b"})
    open_node(driver, "n3", tags={"zone": "a"}, kind_slots={"kubernetes": 0})
    driver.apply(EXPIRE, c.CancelRun(now_ms=NOW_MS, run_id=RUN), EXPIRE_LEASES)
    assert (driver.run(RUN).state, driver.run(RUN).session) == ("running", DISCONNECTED)
    open_node(driver, "n4", tags={"zone": "a"})
    assert claims(driver.apply(EXPIRE_LEASES)) == [("n4", RUN)]
    with driver.read_view() as view:
        assert list(view.stops_of("n4", 1)) == [(RUN, 2)]


def test_restarted_node_takes_its_attempt_back(driver: Driver) -> None:
    start(driver)
    assert open_node(driver, "n1", 2) == [("n1", RUN)]
    assert (driver.run(RUN).session, driver.run(RUN).token) == (2, 2)


def test_abandon_loses_the_attempt_only_if_its_job_is_missing(driver: Driver) -> None:
    start(driver, delivery="at_most_once")
    abandon = c.Abandon(now_ms=NOW_MS, run_id=RUN, token=1, cause="node_shutdown")
    assert [reply.code for reply in driver.apply(abandon, abandon).replies] == ["ok", "fenced"]
    assert open_node(driver, "n1", 2) == [("n1", RUN)]
    driver.apply(replace(abandon, token=driver.run(RUN).token, cause="job_missing"))
    assert (driver.run(RUN).state, driver.run(RUN).reason) == ("dead", "lost")


def test_only_workers_that_may_run_the_job_take_over(driver: Driver) -> None:
    start(driver)
    driver.apply(worker_token("T", team="other"), worker_token("G", tags={"gpu": "yes"}), worker_token())
    driver.apply(open_worker("other/w1", token_id="T"), open_worker("w2", token_id="G"))
    assert claims(driver.apply(EXPIRE)) == []
    driver.apply(open_worker("w3"), open_worker("w4"))
    assert claims(driver.apply(EXPIRE_LEASES)) == [("w3", RUN)]
    assert claims(driver.apply(from_worker("w3", expire("w3")))) == [("w4", RUN)]


@pytest.mark.parametrize(
    ("target", "remote", "code"),
    [
        (TARGET, "shop/a-1", "ok"),
        (TARGET, "kube-system/a-1", "malformed"),
        (TARGET, "shop/../../secrets", "malformed"),
        (NoopTarget(), "shop/a-1", "malformed"),
    ],
)
def test_worker_can_name_only_a_job_in_its_namespace(driver: Driver, target: Any, remote: str, code: str) -> None:
    driver.apply(open_session("n1", 1, slots=0, ahead=0), worker_token(), open_worker("w1"))
    driver.put(target=target)
    driver.apply(run_now("A", "1"))
    assert driver.apply(from_worker("w1", replace(START, lease=replace(LEASE, remote=remote)))).reply.code == code


def test_restored_cluster_takes_over_nothing_until_it_is_resumed(driver: Driver) -> None:
    start(driver)
    open_node(driver, "n2")
    with driver.environment.begin(write=True) as transaction:
        driver.machine.pause_restored(transaction, "restored")
    assert claims(driver.apply(EXPIRE)) == []
    driver.apply(c.ResumeCluster(now_ms=NOW_MS))
    assert claims(driver.apply(EXPIRE_LEASES)) == [("n2", RUN)]
