"""Runs move away from nodes that cannot reach their target, and come back when the nodes recover."""

from collections.abc import Container
from itertools import count
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.limits import (
    DESTINATION_IDLE_MS,
    PROBE_AFTER_MS_MIN,
    REROUTE_WAIT_MS,
    REROUTES_MAX,
    UNREACHABLE_KEPT_MS,
)
from statemachine.model.records import AttemptOutcome, Run, WaitsFor
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, open_session, tick
from tests.support.statemachine.runs import claims, manual, run_now
from tests.support.statemachine.workers import open_worker, worker_token

FAILED, SUCCEEDED = AttemptOutcome.FAILED, AttemptOutcome.SUCCEEDED


class Cluster:
    """Members n1, n2, …, of which n1 owns every bucket and so gets every run by default."""

    def __init__(self, driver: Driver, size: int = 3, slots: int = 10) -> None:
        self.driver, self.now_ms, self.nodes = driver, NOW_MS, [f"n{number + 1}" for number in range(size)]
        self._numbers = count(1)
        for node in self.nodes:
            driver.apply(replace(open_session(node, 1, slots=slots, ahead=0), tags={"host": node}))
        driver.own_all()

    def put(self, job_id: str = "A", host: str = "a", **fields: Any) -> None:
        usual = {"target": HttpTarget(url=f"http://{host}/"), "max_retries": 0, "first_due_ms": None}
        assert self.driver.put(job_id, **(usual | fields)).code == "ok"

    def advance(self, by_ms: int) -> None:
        until_ms = self.now_ms + by_ms
        while self.now_ms < until_ms:
            self.now_ms, renewal = min(self.now_ms + 3000, until_ms), next(self._numbers)
            self.driver.apply(
                *(c.RenewSession(now_ms=self.now_ms, node=node, incarnation=1, renewal=renewal) for node in self.nodes)
            )

    def trigger(self, job_id: str = "A") -> str:
        nonce = f"x{next(self._numbers)}"
        self.driver.apply(run_now(job_id, nonce, self.now_ms))
        return manual(job_id, nonce, self.now_ms)

    def report(self, run_id: str, kind: type[c.Finish], outcome: AttemptOutcome, **fields: Any) -> Any:
        usual = dict.fromkeys(("now_ms", "started_ms", "finished_ms"), self.now_ms)
        usual["token"] = self.driver.run(run_id).token
        return self.driver.apply(kind(run_id=run_id, outcome=outcome, **(usual | fields))).reply

    def withdraw(self, run_id: str) -> str | None:
        """Withdraw the run's claim, and return the node that held it."""
        run = self.driver.run(run_id)
        self.driver.apply(c.Withdraw(now_ms=self.now_ms, run_id=run_id, token=run.token))
        return run.node

    def play(self, run_id: str, without_egress: Container[str | None]) -> Run:
        """Report each attempt until the run is no longer claimed."""
        while (run := self.driver.run(run_id)).state == "claimed":
            if run.node in without_egress:
                self.report(run_id, c.FinishUnsent, FAILED, detail="refused", retry_at_ms=self.now_ms + 1000)
            else:
                self.report(run_id, c.Finish, SUCCEEDED, status=200)
        return run

    def nodes_tried(self, without_egress: Container[str | None] = (), job_id: str = "A") -> list[str]:
        return [attempt.node for attempt in self.play(self.trigger(job_id), without_egress).attempts]

    def reported(self, team: str = "t") -> list[tuple[str, str]]:
        with self.driver.read_view() as view:
            assert team in view.teams_with_unreachable() or not view.unreachable(team, self.now_ms)
            return [(entry.node, entry.target) for entry in view.unreachable(team, self.now_ms)]


@pytest.fixture
def cluster(driver: Driver) -> Cluster:
    return Cluster(driver)


@pytest.mark.parametrize("delivery", ["at_least_once", "at_most_once"])
def test_unsent_attempt_moves_to_another_node_without_a_retry(cluster: Cluster, delivery: str) -> None:
    cluster.put(delivery=delivery)
    run = cluster.play(cluster.trigger(), {"n1", "n2"})
    assert (run.state, run.retries, run.losses) == ("succeeded", 0, 0)
    outcomes = [(one.attempt, one.node, one.outcome) for one in run.attempts]
    assert outcomes == [(1, "n1", "unreachable"), (2, "n2", "unreachable"), (3, "n3", "succeeded")]
    assert cluster.report(run.run_id, c.FinishUnsent, FAILED, token=1).code == "fenced"
    invariants.check(cluster.driver)


def test_node_that_reaches_the_target_at_its_second_attempt_is_not_avoided(driver: Driver) -> None:
    cluster = Cluster(driver, 2)
    cluster.put()
    run_id = cluster.trigger()
    cluster.report(run_id, c.FinishUnsent, FAILED)
    cluster.advance(2 * DESTINATION_IDLE_MS)
    driver.apply(c.ExpireSession(now_ms=cluster.now_ms, node="n2", incarnation=1, renewal=10**6))
    assert [one.node for one in cluster.play(run_id, ()).attempts] == ["n1", "n2", "n1"]
    assert cluster.reported() == []


def test_attempt_that_its_target_has_accepted_was_sent(cluster: Cluster) -> None:
    cluster.put()
    run_id, lease = cluster.trigger(), {"left_ms": 9000, "heartbeat_ms": 9000, "backoff_ms": 0}
    cluster.driver.apply(c.Detach(now_ms=NOW_MS, run_id=run_id, token=1, started_ms=NOW_MS, **lease))
    cluster.report(run_id, c.FinishUnsent, FAILED)
    run = cluster.driver.run(run_id)
    assert (run.state, [one.outcome for one in run.attempts]) == ("dead", ["failed"])


@pytest.mark.parametrize(("host", "expected"), [("a", ["n2", "n3", "n2"]), ("other", ["n1", "n2", "n1"])])
def test_returned_run_moves_between_the_nodes_that_reach_its_target(
    cluster: Cluster, host: str, expected: list[str]
) -> None:
    cluster.put()
    cluster.put("B", host)
    cluster.nodes_tried({"n1"})
    run_id = cluster.trigger("B")
    assert [cluster.withdraw(run_id) for _ in expected] == expected


@pytest.mark.parametrize("size", [2, 3])
def test_returned_retry_may_go_back_to_the_node_of_its_previous_attempt(driver: Driver, size: int) -> None:
    cluster = Cluster(driver, size)
    cluster.put(max_retries=1)
    run_id = cluster.trigger()
    cluster.report(run_id, c.Finish, FAILED, retry_at_ms=NOW_MS + 1000)
    cluster.advance(1000)
    driver.apply(c.Release(now_ms=cluster.now_ms, run_id=run_id, token=driver.run(run_id).token))
    assert [cluster.withdraw(run_id) for _ in range(2)] == ["n2", "n1"]


@pytest.mark.parametrize("size", [1, 3, 7])
def test_target_that_is_down_keeps_its_retries_and_leaves_no_trace(driver: Driver, size: int) -> None:
    cluster, tries = Cluster(driver, size), min(size, REROUTES_MAX + 1)
    cluster.put(max_retries=1)
    run = cluster.play(cluster.trigger(), cluster.nodes)
    assert (run.waits_for is WaitsFor.DESTINATION, run.retries) == (True, 0)
    assert [attempt.outcome for attempt in run.attempts] == ["unreachable"] * tries
    assert len({attempt.node for attempt in run.attempts}) == tries
    cluster.advance(1000)
    assert cluster.play(run.run_id, ()).state == "succeeded"
    assert driver.table("unreachable") == {}


@pytest.mark.parametrize(("size", "call_ms"), [(3, 0), (3, 7000), (7, 0)])
def test_no_node_is_blamed_for_an_outage_of_the_destination(driver: Driver, size: int, call_ms: int) -> None:
    cluster = Cluster(driver, size)

    def fail(run_id: str, **fields: Any) -> None:
        cluster.report(run_id, c.FinishUnsent, FAILED, **fields)

    cluster.put()
    connecting, waiting = cluster.trigger(), cluster.trigger()
    while driver.run(waiting).state == "claimed":
        fail(waiting)
    cluster.advance(3000)
    assert cluster.play(waiting, ()).state == "succeeded"
    fail(connecting, started_ms=NOW_MS)  # Its connection times out after the outage.
    cluster.advance(call_ms)
    assert (cluster.play(connecting, ()).state, cluster.reported()) == ("succeeded", [])

    cluster.advance(1000)
    fail(later := cluster.trigger())
    assert (cluster.play(later, ()).state, cluster.reported()) == ("succeeded", [("n1", "host a")])


def test_pinned_job_and_node_runs_stay_on_their_node(cluster: Cluster) -> None:
    cluster.put(run_on={"host": "n1"})
    assert cluster.nodes_tried({"n1"}) == ["n1"]
    cluster.put("B", all_nodes=True)
    created = claims(cluster.driver.apply(run_now("B", "x")))
    states = {node: cluster.play(run_id, {"n1"}).state for node, run_id in created}
    assert states == {"n1": "queued", "n2": "succeeded", "n3": "succeeded"}


def test_cancelled_or_late_run_is_not_rerouted(cluster: Cluster) -> None:
    cluster.put()
    run_id = cluster.trigger()
    cluster.driver.apply(c.CancelRun(now_ms=NOW_MS, run_id=run_id))
    assert cluster.play(run_id, {"n1"}).state == "cancelled"
    cluster.put("B", start_deadline_s=2)
    run_id = cluster.trigger("B")
    cluster.advance(3000)
    assert cluster.play(run_id, {"n1"}).reason == "unavailable: refused"


@pytest.mark.parametrize("limit", ["start_deadline_s", "run_timeout_s"])
def test_a_late_run_on_a_node_without_egress_holds_back_no_other_job(cluster: Cluster, limit: str) -> None:
    cluster.put(first_due_ms=NOW_MS + 3000)
    cluster.put("B", **{limit: 2})
    run_id = cluster.trigger("B")
    cluster.advance(3000)
    assert cluster.play(run_id, {"n1"}).state == "dead"
    cluster.driver.apply(replace(fire(tick(cluster.now_ms, None)), now_ms=cluster.now_ms))
    assert cluster.play(run_id_of("A", cluster.now_ms), {"n1"}).state == "succeeded"


@pytest.mark.slow
def test_later_runs_avoid_the_node_and_probe_it_until_it_recovers(cluster: Cluster) -> None:
    cluster.put()
    assert [cluster.nodes_tried({"n1"}) for _ in range(2)] == [["n1", "n2"], ["n2"]]
    assert cluster.reported() == [("n1", "host a")]
    for wait_ms in (PROBE_AFTER_MS_MIN, PROBE_AFTER_MS_MIN, 2 * PROBE_AFTER_MS_MIN):
        cluster.advance(wait_ms - 1)
        assert cluster.nodes_tried({"n1"}) == ["n2"]
        cluster.advance(1)
        probe = cluster.trigger()
        assert cluster.nodes_tried({"n1"}) == ["n2"]
        assert [attempt.node for attempt in cluster.play(probe, {"n1"}).attempts] == ["n1", "n2"]
    cluster.advance(4 * PROBE_AFTER_MS_MIN)
    assert [cluster.nodes_tried() for _ in range(2)] == [["n1"], ["n1"]]
    assert cluster.driver.table("unreachable") == {}


def test_one_target_moves_neither_other_teams_nor_other_targets(cluster: Cluster) -> None:
    cluster.put()
    cluster.put("B", team="other")
    cluster.put("C", host="c")
    cluster.nodes_tried({"n1"})
    assert [cluster.nodes_tried(job_id=job_id) for job_id in "ABC"] == [["n2"], ["n1"], ["n1"]]
    assert cluster.reported("other") == []


def test_call_that_connected_before_the_fault_does_not_clear_it(cluster: Cluster) -> None:
    cluster.put()
    long_call = cluster.trigger()
    cluster.advance(1000)
    cluster.nodes_tried({"n1"})
    cluster.report(long_call, c.Finish, SUCCEEDED, started_ms=NOW_MS)
    assert cluster.reported() == [("n1", "host a")]


def test_accepted_attempt_shows_that_the_target_is_up(cluster: Cluster) -> None:
    cluster.put()
    run_id = cluster.trigger()
    cluster.report(run_id, c.FinishUnsent, FAILED)
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "left_ms": 1000, "heartbeat_ms": 1000, "backoff_ms": 0}
    cluster.driver.apply(c.Detach(run_id=run_id, token=2, **times))
    assert cluster.reported() == [("n1", "host a")]


def test_deleted_job_leaves_no_entry(cluster: Cluster) -> None:
    cluster.put()
    run_id = cluster.trigger()
    cluster.report(run_id, c.FinishUnsent, FAILED)
    cluster.driver.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    cluster.play(run_id, ())
    assert cluster.reported() == []


def test_run_waits_for_a_busy_node_but_not_for_ever(driver: Driver) -> None:
    cluster = Cluster(driver, size=2, slots=1)
    cluster.put()
    cluster.put("B", run_on={"host": "n2"})
    cluster.put("C", team="other")
    blocker = cluster.trigger("B")
    run = cluster.play(cluster.trigger(), {"n1"})
    assert run.state == "queued"
    assert cluster.nodes_tried(job_id="C") == ["n1"]
    cluster.play(blocker, ())
    assert cluster.play(run.run_id, {"n1"}).state == "succeeded"
    cluster.trigger("B")
    run = cluster.play(cluster.trigger(), ())
    assert (run.state, run.attempts) == ("queued", ())
    cluster.advance(REROUTE_WAIT_MS)
    assert cluster.play(run.run_id, {"n1"}).state == "queued"
    cluster.advance(REROUTE_WAIT_MS)
    assert cluster.play(run.run_id, ()).node == "n1"


@pytest.mark.slow
@pytest.mark.parametrize("slots", [10, 0])
def test_run_leaves_a_large_pool_without_egress(driver: Driver, slots: int) -> None:
    cluster, bad = Cluster(driver, slots=slots), [f"w{number}" for number in range(12)]
    driver.apply(worker_token(), *(open_worker(node, tags={"zone": "a"}) for node in bad))
    if not slots:
        driver.apply(open_worker("good", tags={"zone": "b"}))
    cluster.put()
    tried = [cluster.nodes_tried(bad) for _ in range(20)]
    assert {nodes[-1] for nodes in tried} == {"n1" if slots else "good"}
    assert sorted(node for nodes in tried for node in nodes[:-1]) == sorted(bad)


def test_each_worker_of_the_only_pool_tries_once(driver: Driver) -> None:
    cluster = Cluster(driver, slots=0)
    driver.apply(worker_token(), open_worker("w1"), open_worker("w2"))
    cluster.put()
    assert cluster.nodes_tried({"w1", "w2"}) == ["w1", "w2"]


@pytest.mark.slow
def test_entries_are_bounded_and_expire(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.store.ready_queue.UNREACHABLE_MAX", 2)
    for name in "ABC":
        cluster.put(name, host=name)
    for name in "ABC":
        cluster.advance(1)
        cluster.nodes_tried({"n1"}, name)
    assert cluster.reported() == [("n1", "host c"), ("n1", "host b")]
    cluster.advance(UNREACHABLE_KEPT_MS)
    assert cluster.reported() == []
    cluster.nodes_tried()
    assert cluster.driver.table("unreachable") == {}


def test_invalid_reports_are_rejected(cluster: Cluster) -> None:
    cluster.put()
    run_id = cluster.trigger()
    assert cluster.report(run_id, c.FinishUnsent, SUCCEEDED).code == "malformed"
    assert cluster.report(run_id, c.Finish, AttemptOutcome.UNREACHABLE).code == "malformed"


def test_timeout_of_an_asynchronous_attempt_names_its_dead_sender(cluster: Cluster) -> None:
    cluster.put()
    run_id = cluster.trigger()
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "left_ms": 0, "heartbeat_ms": 0, "backoff_ms": 0}
    cluster.driver.apply(
        c.Detach(run_id=run_id, token=1, **times),
        c.ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0),
        c.Release(now_ms=NOW_MS, run_id=run_id, token=1),
    )
    assert "Horae-Callback-Urls" in str(cluster.driver.run(run_id).attempts[0].detail)


@pytest.mark.parametrize("tags", [{}, {"pool": "other"}])
def test_rerouted_run_stops_waiting_for_a_full_member(driver: Driver, tags: dict[str, str]) -> None:
    cluster = Cluster(driver, 1)
    cluster.put()
    driver.apply(worker_token(), open_worker("w1"))
    run_id = cluster.trigger()
    driver.apply(open_worker("w2", tags=tags))
    cluster.report(run_id, c.FinishUnsent, FAILED)
    assert [cluster.withdraw(run_id) for _ in range(2)] == ["n1", "n1"]
    cluster.advance(REROUTE_WAIT_MS)
    cluster.withdraw(run_id)
    assert driver.run(run_id).node == "w2"
