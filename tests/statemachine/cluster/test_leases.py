"""Attempt leases: started claims outlast their session, and move to the node's next one."""

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.limits import DAY_S
from statemachine.model.records import DISCONNECTED, AttemptLease, AttemptOutcome
from statemachine.protocol import commands as c
from statemachine.protocol.events import RunClaimed
from tests.support.statemachine.damage import repair_everything
from tests.support.statemachine.driver import NOW_MS, Driver, open_session

LEASE = AttemptLease(length_ms=60_000, host="h")
EXPIRE = c.ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0)


def start(driver: Driver, count: int = 1, **fields: object) -> list[str]:
    """Start `count` runs with a lease on n1, and return their ids."""
    driver.open(slots=2 * count + 8)
    driver.put(**fields)
    created = driver.apply(*(c.RunNow(now_ms=NOW_MS, job_id="A", nonce=f"{number:04}") for number in range(count)))
    run_ids = [claim.run_id for _, claim in created.sent(RunClaimed)]
    driver.apply(*(c.Start(now_ms=NOW_MS, run_id=one, token=1, started_ms=NOW_MS, lease=LEASE) for one in run_ids))
    return run_ids


def expire_leases(*run_ids: str) -> c.ExpireLeases:
    return c.ExpireLeases(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0, run_ids=run_ids)


def test_next_session_adopts_the_claim_with_its_token_and_stop_request(driver: Driver) -> None:
    [run_id] = start(driver)
    driver.apply(EXPIRE, c.CancelRun(now_ms=NOW_MS, run_id=run_id))
    assert (driver.run(run_id).state, driver.run(run_id).session) == ("running", DISCONNECTED)
    with driver.read_view() as view:
        assert view.disconnected_claims("n1") == 1
    invariants.check(driver)
    [(_, claim)] = driver.apply(open_session("n1", 2, slots=1, ahead=0)).sent(RunClaimed)
    assert (claim.session, claim.token, claim.attempt_lease) == (2, 1, LEASE)
    with driver.read_view() as view:
        assert list(view.stops_of("n1", 2)) == [(run_id, 1)]
        assert view.sessions()[0].held_due == 1
    invariants.check(driver)


def test_result_is_accepted_while_the_node_has_no_session(driver: Driver) -> None:
    [run_id] = start(driver)
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "finished_ms": NOW_MS}
    driver.apply(EXPIRE, c.Finish(run_id=run_id, token=1, outcome=AttemptOutcome.SUCCEEDED, **times))
    assert driver.apply(expire_leases(run_id)).reply.code == "ok"
    assert (driver.run(run_id).state, driver.run(run_id).attempt_lease) == ("succeeded", None)


def test_leases_expire_only_if_the_node_has_not_been_heard_since(driver: Driver) -> None:
    [run_id] = start(driver)
    command = expire_leases(run_id, run_id)
    assert driver.apply(command).reply.code == "renewed", "the session is live"
    driver.apply(EXPIRE)
    stale = [replace(command, renewal=1), replace(command, incarnation=0), replace(command, node="n9")]
    assert [reply.code for reply in driver.apply(*stale).replies] == ["renewed", "renewed", "unknown_session"]
    assert driver.apply(command).reply.code == "ok"
    [lost] = driver.run(run_id).attempts
    assert (driver.run(run_id).state, str(lost.detail).partition(":")[0]) == ("queued", "lease_expired")


def test_abandon_is_fenced_and_does_not_end_a_detached_attempt(driver: Driver) -> None:
    first, second = start(driver, 2)
    times = {"started_ms": NOW_MS, "left_ms": 9, "heartbeat_ms": 9, "backoff_ms": 9}
    driver.apply(c.Detach(now_ms=NOW_MS, run_id=second, token=1, **times))
    reports = [c.Abandon(now_ms=NOW_MS, run_id=one, token=1, cause="node_drained") for one in (first, first, second)]
    assert [reply.code for reply in driver.apply(*reports).replies] == ["ok", "fenced", "leased"]
    assert (driver.run(first).attempt, driver.run(first).losses, driver.run(first).retries) == (2, 0, 0)


@pytest.mark.slow
def test_renewals_adopt_what_does_not_fit_in_one_batch(driver: Driver) -> None:
    run_ids = start(driver, c.REAP_SLICE_MAX + 1)
    driver.apply(EXPIRE, EXPIRE)
    driver.open(incarnation=2)
    assert driver.run(run_ids[-1]).session == DISCONNECTED
    driver.apply(c.RenewSession(now_ms=NOW_MS, node="n1", incarnation=2, renewal=1))
    assert driver.run(run_ids[-1]).session == 2


def test_repair_spares_a_disconnected_attempt_until_a_day_after_its_timeout(driver: Driver) -> None:
    [run_id] = start(driver, timeout_s=7 * DAY_S)
    driver.apply(EXPIRE)
    for incarnation, (days, state) in enumerate([(7.9, "running"), (8.1, "claimed")], start=1):
        now_ms = NOW_MS + round(days * DAY_S * 1000)
        driver.apply(*(open_session(node, incarnation, now_ms=now_ms, slots=9, ahead=0) for node in ("n2", "n3")))
        driver.apply(*repair_everything(driver, now_ms))
        assert driver.run(run_id).state == state
