"""The misfire policy applies to the ticks of a job whose nodes are absent, and never to runs that wait for a slot."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.dispatch import unavailable
from statemachine.jobs import fire as fire_module
from statemachine.model.records import AttemptOutcome, Run, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_run
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, missed, open_session, put_job, tick
from tests.support.statemachine.runs import SECOND, run_now
from tests.support.statemachine.workers import open_worker, renew_workers, worker_token

WEB = {"host": "web"}


class Cluster:
    """The members n1 and n2, and job A, which runs every second on nodes tagged like n2, with a grace of 3 s."""

    def __init__(self, driver: Driver, **fields: Any) -> None:
        self.driver, self.second, self.next_tick = driver, 0, 1
        self.incarnations = {"n1": 0, "n2": 0}
        self.renewals: dict[str, dict[str, Any]] = {}
        self.claims: list[RunClaimed] = []
        self.started: list[list[int]] = []
        """The ticks, in seconds, that started together."""
        self.open("n1", tags={})
        self.open("n2")
        driver.own_all()
        self.apply(put_job(**({"run_on": WEB, "misfire_grace_s": 3} | fields)))

    @property
    def now_ms(self) -> int:
        return NOW_MS + self.second * SECOND

    def apply(self, command: c.Command, node: str = "n1") -> Any:
        outcome = self.driver.apply(command, node=node)
        self.claims += [claim for _, claim in outcome.sent(RunClaimed)]
        return outcome.reply

    def open(self, node: str = "n2", *, slots: int = 50, **fields: Any) -> None:
        self.incarnations[node] = self.incarnations.get(node, 0) + 1
        self.renewals[node] = {}
        command = open_session(node, self.incarnations[node], now_ms=self.now_ms, slots=slots, ahead=0)
        self.apply(replace(command, **({"tags": WEB} | fields)), node)

    def expire(self, node: str = "n2") -> None:
        self.renewals.pop(node, None)
        incarnation = self.incarnations.get(node, 1)
        self.apply(c.ExpireSession(now_ms=self.now_ms, node=node, incarnation=incarnation, renewal=10**6))

    def renew(self, node: str, **fields: Any) -> None:
        self.renewals[node] = fields
        session = {"node": node, "incarnation": self.incarnations[node], "renewal": self.second}
        self.apply(c.RenewSession(now_ms=self.now_ms, **session, **fields), node)

    def wait(self, seconds: int, *, fires: bool = True) -> None:
        """Renew the sessions, and fire and release a tick, once a second."""
        for _ in range(seconds):
            self.second += 1
            for node, fields in self.renewals.items():
                self.renew(node, **fields)
            due_ms = NOW_MS + self.next_tick * SECOND
            if fires and self.apply(fire(tick(due_ms, due_ms + SECOND), now_ms=self.now_ms)).codes == ("ok",):
                self.next_tick += 1
                self.apply(c.Release(now_ms=self.now_ms, run_id=run_id_of("A", due_ms), token=0))

    def finish(self, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED) -> None:
        claims, self.claims = self.claims, []
        self.started.append([(claim.due_ms - NOW_MS) // SECOND for claim in claims])
        times = dict.fromkeys(("now_ms", "started_ms", "finished_ms", "retry_at_ms"), self.now_ms)
        for claim in claims:
            self.apply(c.Finish(run_id=claim.run_id, token=claim.token, outcome=outcome, **times))

    def drain(self) -> list[list[int]]:
        """Finish runs until none is left, and return the ticks that started together."""
        self.started = []
        self.renew("n1")
        while self.claims:
            self.finish()
            self.renew("n1")  # A run that was promoted during dispatch is claimed by the next apply.
        invariants.check(self.driver)
        return self.started

    def runs(self, state: RunState) -> list[Run]:
        return [run for run in map(decode_run, self.driver.table("runs").values()) if run.state is state]


def one_by_one(first: int, last: int) -> list[list[int]]:
    return [[second] for second in range(first, last + 1)]


Step = Callable[[Cluster], object]
ABSENCES: dict[str, tuple[Step, Step]] = {
    "down": (Cluster.expire, Cluster.open),
    "drained": (lambda cluster: cluster.renew("n2", draining=True), lambda cluster: cluster.renew("n2")),
    "target type down": (lambda cluster: cluster.renew("n2", down=("noop",)), lambda cluster: cluster.renew("n2")),
    "down, then target type down": (
        Cluster.expire,
        lambda cluster: (cluster.open(down=("noop",)), cluster.renew("n2")),
    ),
    "target type down, then down": (
        lambda cluster: cluster.renew("n2", down=("noop",)),
        lambda cluster: (cluster.expire(), cluster.open()),
    ),
    "target type down, then restarted": (lambda cluster: cluster.renew("n2", down=("noop",)), Cluster.open),
    "target type down across a restart": (
        lambda cluster: cluster.renew("n2", down=("noop",)),
        lambda cluster: (cluster.open(down=("noop",)), cluster.renew("n2")),
    ),
    "target type disabled": (lambda cluster: cluster.open(kind_slots={"noop": 0}), Cluster.open),
    "untagged": (lambda cluster: cluster.open(tags={}), Cluster.open),
    "replaced": (Cluster.expire, lambda cluster: cluster.open("n3")),
}


@pytest.mark.slow
@pytest.mark.parametrize("absence", ABSENCES)
@pytest.mark.parametrize(
    ("policy", "started"),
    [("skip", [[7, 8, 9, 10]]), ("run_once", [[6, 7, 8, 9, 10]]), ("catch_up", one_by_one(1, 10))],
)
def test_policy_applies_to_every_kind_of_absence(driver: Driver, absence: str, policy: str, started: Any) -> None:
    cluster, (leave, come_back) = Cluster(driver, misfire_policy=policy), ABSENCES[absence]
    leave(cluster)
    cluster.wait(10)
    come_back(cluster)
    assert cluster.drain() == started
    assert {str(run.reason).partition(":")[0] for run in cluster.runs(RunState.SKIPPED)} <= {"misfire"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("policy", "overlap", "started"),
    [
        ("skip", "skip", [[9]]),
        ("skip", "queue_one", [[9], [10]]),
        ("skip", "queue_all", one_by_one(7, 10)),
        ("skip", "replace", [[10]]),
        ("run_once", "skip", [[9]]),
        ("run_once", "queue_one", [[6], [10]]),
        ("run_once", "queue_all", one_by_one(6, 10)),
        ("run_once", "replace", [[10]]),
        *(("catch_up", overlap, one_by_one(1, 10)) for overlap in ("skip", "queue_one", "queue_all", "replace")),
    ],
)
def test_policy_applies_with_every_overlap_policy(driver: Driver, policy: str, overlap: str, started: Any) -> None:
    cluster = Cluster(driver, misfire_policy=policy, overlap_policy=overlap)
    cluster.expire()
    cluster.wait(10)
    cluster.open()
    assert cluster.drain() == started


@pytest.mark.parametrize(("policy", "started"), [("skip", []), ("run_once", [[3]]), ("catch_up", one_by_one(1, 3))])
@pytest.mark.parametrize("is_cluster_down", [False, True])
def test_ticks_claimed_by_a_lost_node_are_missed(
    driver: Driver, policy: str, started: Any, is_cluster_down: bool
) -> None:
    """No scan has seen these runs when the node returns."""
    cluster = Cluster(driver, misfire_policy=policy)
    del cluster.renewals["n2"]
    cluster.wait(3)
    if is_cluster_down:
        cluster.second += 10
        cluster.renew("n1")
        cluster.open()
        cluster.claims.clear()
        cluster.apply(c.ExpireSession(now_ms=cluster.now_ms, node="n2", incarnation=1, renewal=10**6))
    else:
        cluster.claims.clear()
        cluster.expire()
        cluster.second += 4
        cluster.renewals.clear()
        cluster.open()
    assert cluster.drain() == started


@pytest.mark.parametrize("overlap", ["allow", "skip", "replace"])
@pytest.mark.parametrize("ahead", [0, 9])
def test_tick_that_is_released_after_an_outage_catches_up_first(driver: Driver, ahead: int, overlap: str) -> None:
    cluster = Cluster(driver, misfire_policy="catch_up", overlap_policy=overlap)
    cluster.open(ahead=ahead)
    dues_ms = NOW_MS + SECOND, NOW_MS + 9 * SECOND
    cluster.apply(fire(tick(*dues_ms), tick(dues_ms[1])))
    assert bool(cluster.claims) == bool(ahead)
    cluster.second = 9
    cluster.wait(1, fires=False)
    releases = (c.Release(now_ms=cluster.now_ms, run_id=run_id_of("A", due_ms), token=0) for due_ms in dues_ms)
    cluster.claims += [claim for _, claim in driver.apply(*releases).sent(RunClaimed)]
    assert cluster.drain() == [[1], [9]]


@pytest.mark.parametrize("policy", ["skip", "catch_up"])
def test_release_cannot_overtake_the_lost_release_of_an_earlier_tick(driver: Driver, policy: str) -> None:
    cluster = Cluster(driver, misfire_policy=policy, overlap_policy="queue_all")
    dues_ms = [NOW_MS + second * SECOND for second in (1, 2, 3)]
    cluster.apply(fire(tick(*dues_ms[:2]), tick(*dues_ms[1:]), tick(dues_ms[2])))
    cluster.wait(3, fires=False)
    releases = [c.Release(now_ms=cluster.now_ms, run_id=run_id_of("A", at), token=0) for at in dues_ms]
    assert cluster.apply(releases[2]).code == "out_of_order"
    for release in releases:
        cluster.apply(release)
    assert cluster.drain() == one_by_one(1, 3)


def test_promoted_tick_catches_up_before_the_parked_ones(driver: Driver) -> None:
    cluster = Cluster(driver, misfire_policy="catch_up", overlap_policy="queue_all")
    cluster.wait(4)
    cluster.renew("n2", draining=True)
    cluster.finish()
    cluster.wait(6, fires=False)
    cluster.renew("n2")
    assert cluster.drain() == one_by_one(2, 4)


@pytest.mark.parametrize(("policy", "started"), [("skip", []), ("run_once", [[3]]), ("catch_up", one_by_one(1, 3))])
@pytest.mark.parametrize("ahead_ms", [0, 1, 2 * SECOND, 15 * SECOND])
def test_absence_counts_if_its_node_returns_with_a_faster_clock(
    driver: Driver, policy: str, started: Any, ahead_ms: int
) -> None:
    """An OpenSession does not advance the cluster clock, so the next commands can have an earlier time."""
    cluster = Cluster(driver, misfire_policy=policy)
    cluster.apply(c.SetClock(now_ms=NOW_MS))
    dues_ms = [NOW_MS + second * SECOND for second in (1, 2, 3)]
    cluster.apply(fire(tick(*dues_ms[:2]), tick(*dues_ms[1:]), tick(dues_ms[2])))
    cluster.expire()
    cluster.wait(10, fires=False)
    cluster.open(now_ms=cluster.now_ms + ahead_ms)
    for due_ms in dues_ms:
        cluster.apply(c.Release(now_ms=cluster.now_ms, run_id=run_id_of("A", due_ms), token=0))
    assert cluster.drain() == started


@pytest.mark.parametrize("limit", [None, 2, 9])
def test_ticks_that_are_missed_while_they_are_parked_catch_up(driver: Driver, limit: int | None) -> None:
    cluster = Cluster(driver, misfire_policy="catch_up", max_concurrent=limit)
    cluster.wait(1, fires=False)
    cluster.apply(fire(missed(tick(cluster.now_ms, cluster.now_ms + SECOND)), now_ms=cluster.now_ms))
    cluster.apply(c.Release(now_ms=cluster.now_ms, run_id=run_id_of("A", cluster.now_ms), token=0))
    cluster.next_tick = 2
    cluster.wait(2)  # Ticks 2 and 3 wait behind the catch-up run.
    cluster.renew("n2", draining=True)
    cluster.wait(5, fires=False)
    cluster.renew("n2")
    cluster.apply(fire(tick(NOW_MS + 4 * SECOND, cluster.now_ms), tick(cluster.now_ms), now_ms=cluster.now_ms))
    for due_ms in (NOW_MS + 4 * SECOND, cluster.now_ms):
        cluster.apply(c.Release(now_ms=cluster.now_ms, run_id=run_id_of("A", due_ms), token=0))
    assert cluster.drain() == [[1], [2], [3], [4, 8]]


def test_attempt_that_a_crash_interrupted_is_redelivered(driver: Driver) -> None:
    cluster = Cluster(driver)
    cluster.wait(1)
    cluster.claims.clear()
    cluster.expire()
    cluster.wait(10, fires=False)
    cluster.open()
    assert cluster.drain() == [[1]]


def test_rerouted_tick_has_not_begun_and_is_missed(driver: Driver) -> None:
    cluster = Cluster(driver)
    cluster.wait(1)
    cluster.open("n3", slots=1)
    cluster.apply(c.SuspectSession(now_ms=cluster.now_ms, node="n3", incarnation=1, renewal=0))
    claim, times = cluster.claims.pop(), dict.fromkeys(("now_ms", "started_ms", "finished_ms"), cluster.now_ms)
    cluster.apply(c.FinishUnsent(run_id=claim.run_id, token=claim.token, outcome=AttemptOutcome.FAILED, **times))
    cluster.expire("n2")
    cluster.expire("n3")
    cluster.wait(10, fires=False)
    cluster.open("n3")
    assert cluster.drain() == []
    assert [attempt.outcome for run in cluster.runs(RunState.SKIPPED) for attempt in run.attempts] == ["unreachable"]


def test_undone_clock_step_is_not_an_outage_when_its_time_comes(driver: Driver) -> None:
    cluster = Cluster(driver)
    cluster.open(slots=1)
    cluster.apply(c.SetClock(now_ms=NOW_MS))
    cluster.apply(c.SetClock(now_ms=NOW_MS + 20 * SECOND, step_ms=20 * SECOND))
    cluster.apply(c.SetClock(now_ms=NOW_MS, epoch=1, step_ms=-20 * SECOND))
    cluster.wait(2)
    cluster.wait(20, fires=False)
    assert cluster.drain() == [[1], [2]]


def test_retries_and_manual_runs_are_not_missed(driver: Driver) -> None:
    cluster = Cluster(driver, max_retries=1)
    cluster.wait(1)
    cluster.finish(AttemptOutcome.FAILED)
    cluster.expire()
    cluster.apply(c.Release(now_ms=cluster.now_ms, run_id=run_id_of("A", NOW_MS + SECOND), token=1))
    cluster.apply(run_now("A", "x", cluster.now_ms))
    cluster.wait(10, fires=False)
    cluster.open()
    assert cluster.drain() == [[1, 1]]


@pytest.mark.parametrize("policy", ["run_once", "catch_up"])
@pytest.mark.parametrize(("window_s", "started"), [(None, [[1]]), (60, [[1]]), (5, [])])
def test_single_tick_waits_for_its_node_within_the_window(
    driver: Driver, policy: str, window_s: int | None, started: Any
) -> None:
    cluster = Cluster(driver, misfire_policy=policy, misfire_window_s=window_s)
    cluster.expire()
    cluster.wait(1)
    cluster.wait(10, fires=False)
    cluster.open()
    assert cluster.drain() == started


def test_waiting_for_a_slot_is_not_a_misfire_even_across_restarts(driver: Driver) -> None:
    cluster = Cluster(driver)
    cluster.open(slots=1)
    cluster.wait(10)
    cluster.open("n3", slots=1)
    for node, seconds in (("n2", 5), ("n3", 5)):
        cluster.renew(node, draining=True)
        cluster.wait(seconds, fires=False)
        cluster.renew(node)
    for node in ("n2", "n3"):
        cluster.renew(node, draining=True)
    cluster.wait(2, fires=False)
    cluster.renew("n2")
    assert sorted(second for together in cluster.drain() for second in together) == list(range(1, 11))


def test_clock_jump_that_was_undone_is_not_an_outage(driver: Driver) -> None:
    cluster = Cluster(driver)
    cluster.open(slots=1)
    cluster.apply(c.SetClock(now_ms=NOW_MS, epoch=0))
    for epoch, (now_ms, step_ms) in enumerate(((NOW_MS + 3_600_000, 3_600_000), (NOW_MS, -3_600_000))):
        assert cluster.apply(c.SetClock(now_ms=now_ms, epoch=epoch, step_ms=step_ms)).code == "ok"
    cluster.wait(10)
    assert cluster.drain() == one_by_one(1, 10)


@pytest.mark.parametrize("returns_as", [("w1", 2), ("w2", 1)])
def test_policy_applies_to_an_absent_worker_pool(driver: Driver, returns_as: tuple[str, int]) -> None:
    cluster, pool = Cluster(driver, run_on={"pool": "a"}), {"tags": {"pool": "a"}, "slots": 50}
    cluster.apply(worker_token("other", team="other"))
    cluster.apply(open_worker("other/w3", token_id="other", **pool))
    cluster.apply(worker_token())
    cluster.apply(open_worker("w1", **pool))
    cluster.apply(renew_workers("w1", draining=True))
    cluster.wait(8)
    cluster.second += 2
    cluster.apply(open_worker(*returns_as, now_ms=cluster.now_ms, **pool))
    assert cluster.drain() == [[7, 8]]


def test_catch_up_stops_firing_while_its_node_is_absent(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fire_module, "CATCH_UP_PARKED_MAX", 3)
    cluster = Cluster(driver, misfire_policy="catch_up")
    cluster.expire()
    cluster.wait(10)
    assert (cluster.next_tick, cluster.runs(RunState.SKIPPED)) == (6, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("policy", "started", "dead"),
    [("skip", [], 10), ("run_once", [[6, 7, 8, 9, 10]], 0), ("catch_up", one_by_one(1, 6), 4)],
)
@pytest.mark.parametrize("node", ["n2", "w1"])
def test_policy_applies_to_each_node_of_an_all_nodes_job(
    driver: Driver, monkeypatch: pytest.MonkeyPatch, policy: str, started: Any, dead: int, node: str
) -> None:
    monkeypatch.setattr(unavailable, "CATCH_UP_PARKED_MAX", 5)
    cluster = Cluster(driver, misfire_policy=policy, all_nodes=True)
    if node == "w1":
        cluster.open(tags={})
        cluster.apply(worker_token())
        cluster.apply(open_worker("w1", tags=WEB))
    cluster.expire(node)
    cluster.wait(10)
    cluster.open() if node == "n2" else cluster.apply(open_worker("w1", 2, now_ms=cluster.now_ms, tags=WEB, slots=50))
    assert cluster.drain() == started
    assert sum(run.node == node for run in cluster.runs(RunState.DEAD)) == dead


@pytest.mark.parametrize("limit", [None, 1, 2])
@pytest.mark.parametrize("all_nodes", [False, True])
def test_lost_claims_catch_up_before_later_ticks(driver: Driver, all_nodes: bool, limit: int | None) -> None:
    cluster = Cluster(driver, misfire_policy="catch_up", all_nodes=all_nodes, max_concurrent=limit)
    del cluster.renewals["n2"]
    cluster.wait(3)
    cluster.claims.clear()
    cluster.expire()
    cluster.wait(6)
    cluster.open()
    assert cluster.drain() == one_by_one(1, 9)


def test_run_once_prefers_a_tick_that_was_fired_late(driver: Driver) -> None:
    cluster = Cluster(driver, misfire_policy="run_once")
    cluster.expire()
    cluster.wait(1)
    cluster.wait(7, fires=False)
    cluster.wait(1)
    cluster.open()
    assert cluster.drain() == [[2]]


def test_absent_node_does_not_stop_catch_up_on_the_others(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fire_module, "CATCH_UP_PARKED_MAX", 3)
    cluster = Cluster(driver, misfire_policy="catch_up", all_nodes=True, run_on={})
    cluster.expire()
    cluster.wait(10)
    due_ms = cluster.now_ms + SECOND
    missed = tick(due_ms, runs=(c.FireRun(due_ms=due_ms, release_ms=due_ms, catch_up=True),))
    assert cluster.apply(fire(missed, now_ms=cluster.now_ms)).codes == ("ok",)


def test_an_absence_begins_at_the_renewal_that_reports_it(driver: Driver) -> None:
    cluster = Cluster(driver)
    cluster.open(slots=1)
    cluster.wait(2)  # The second tick waits for the slot.
    cluster.second += 4
    cluster.renew("n2", draining=True)
    assert not cluster.runs(RunState.SKIPPED)
    cluster.wait(3, fires=False)
    assert not cluster.runs(RunState.SKIPPED)
    cluster.wait(1, fires=False)
    assert len(cluster.runs(RunState.SKIPPED)) == 1
