"""The queries that decide whether a renewal is a heartbeat or a log entry."""

import pytest

from statemachine.model.limits import LATE_ROWS_MAX
from statemachine.model.targets import HttpTarget
from statemachine.model.workers import WorkerSession
from statemachine.protocol import commands as c
from statemachine.queries import renewals
from statemachine.queries.renewals import STUCK_AFTER_MS
from tests.support.statemachine.driver import NOW_MS, Driver, open_session, put_job
from tests.support.statemachine.runs import finish, manual, run_now
from tests.support.statemachine.workers import open_worker, renew_workers, worker_token

BOTH = pytest.mark.parametrize("node", ["n1", "w1"])


def start(driver: Driver) -> Driver:
    member = open_session("n1", 1, slots=0, ahead=0)
    driver.apply(member, worker_token(), open_worker("w1", slots=1, ahead=0))
    return driver


def renew(driver: Driver, node: str, renewal: int) -> None:
    with driver.read_view() as view:
        index = view.applied_index()
    member = c.RenewSession(now_ms=NOW_MS, node=node, incarnation=1, renewal=renewal, applied_index=index)
    driver.apply(member if node == "n1" else renew_workers(node, renewal=renewal))


def lease_state(driver: Driver, node: str, incarnation: int = 1, renewal: int = 1) -> tuple[bool, bool]:
    """Return whether the lease is open, and whether it is closed."""
    lease = [(node, incarnation, renewal)]
    return driver.machine.check_leases(lease, to_renew=True)[0], driver.machine.check_leases(lease, to_renew=False)[0]


OPEN, CLOSED, NEITHER = (True, False), (False, True), (False, False)


@BOTH
def test_a_suspect_session_stays_closed_until_a_renewal_defeats_its_expiry(driver: Driver, node: str) -> None:
    assert lease_state(start(driver), node) == OPEN
    renew(driver, node, 1)
    driver.apply(c.SuspectSession(now_ms=NOW_MS, node=node, incarnation=1, renewal=1))
    assert (lease_state(driver, node), lease_state(driver, node, renewal=0)) == (CLOSED, NEITHER)
    renew(driver, node, 1)
    assert lease_state(driver, node) == CLOSED
    renew(driver, node, 2)
    assert lease_state(driver, node) == OPEN
    assert driver.apply(c.ExpireSession(now_ms=NOW_MS, node=node, incarnation=1, renewal=1)).reply.code == "renewed"
    driver.apply(c.ExpireSession(now_ms=NOW_MS, node=node, incarnation=1, renewal=2))
    assert lease_state(driver, node, renewal=2) == CLOSED
    assert lease_state(driver, node, incarnation=2) == lease_state(driver, "unknown") == NEITHER


def test_a_node_is_down_since_its_expiry_and_not_since_its_last_logged_renewal(driver: Driver) -> None:
    later_ms = NOW_MS + 9000
    start(driver).apply(c.SetClock(now_ms=later_ms, epoch=0))
    for kind in (c.SuspectSession, c.ExpireSession):
        driver.apply(*(kind(now_ms=later_ms, node=node, incarnation=1, renewal=0) for node in ("w1", "n1")))
    with driver.read_view() as view:
        member, worker = view.session("n1"), view.session("w1")
    assert member is not None and isinstance(worker, WorkerSession)
    assert member.wall_ms == worker.renewed_ms == later_ms


def has_maintenance(driver: Driver, now_ms: int = NOW_MS) -> bool:
    with driver.read_view() as view:
        return view.renewals().has_maintenance(now_ms)


def test_results_and_new_queued_runs_need_maintenance(driver: Driver) -> None:
    start(driver).apply(put_job(overlap_policy="allow"), run_now("A", "1"))
    assert not has_maintenance(driver)
    driver.apply(finish(manual("A", "1")))
    assert has_maintenance(driver)
    driver.apply(c.SetClock(now_ms=NOW_MS, epoch=0), run_now("A", "2"))
    assert not has_maintenance(driver)
    driver.apply(run_now("A", "3"))
    assert has_maintenance(driver) and not has_maintenance(driver, NOW_MS + STUCK_AFTER_MS)
    driver.apply(*(run_now("A", f"x{number}") for number in range(LATE_ROWS_MAX)))
    assert has_maintenance(driver, NOW_MS + STUCK_AFTER_MS)


def test_many_results_wait_for_a_full_rollup(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(renewals, "ROLLUP_AT_ONCE_MAX", 1)
    monkeypatch.setattr(renewals, "ROLLUP_MAX", 3)
    start(driver).apply(put_job(overlap_policy="allow"))
    due = []
    for nonce in "123":
        driver.apply(run_now("A", nonce))
        driver.apply(finish(manual("A", nonce)))
        due.append([has_maintenance(driver, NOW_MS + after_ms) for after_ms in (-1, 999, 1000)])
    assert due == [[True, True, True], [True, False, True], [True, True, True]]


def test_a_worker_has_node_runs_while_they_wait_for_it(driver: Driver) -> None:
    job = put_job(target=HttpTarget(url="http://a"), all_nodes=True, overlap_policy="allow")
    start(driver).apply(job, run_now("A", "1"))
    for expected in ([False, False], [True, False]):
        with driver.read_view() as view:
            assert [view.renewals().has_node_runs(node) for node in ("w1", "w2")] == expected
        driver.apply(run_now("A", "2"))
