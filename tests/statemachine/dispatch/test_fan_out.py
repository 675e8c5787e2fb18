"""Jobs with `all_nodes`: one parent per tick, and one node run per matching node."""

import random
from itertools import count
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.dispatch import fan_out
from statemachine.history.retention import RetentionRule
from statemachine.model.job_spec import Notify
from statemachine.model.limits import FAN_OUT_MAX
from statemachine.model.records import (
    FINAL_STATES,
    AttemptLease,
    AttemptOutcome,
    Run,
    RunKind,
    WaitsFor,
)
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_notification, decode_run
from statemachine.store.keys import node_run_id, parent_id_of, run_id_of
from tests.support.planted_bugs import plant_bug
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome, fire, open_session, put_job, tick
from tests.support.statemachine.history import DEAD_RUN
from tests.support.statemachine.runs import claims, finish, manual, open_node, run_now, set_team
from tests.support.statemachine.workers import expire, from_worker, open_worker, renew_workers, worker_token

JOB = {"target": HttpTarget(url="http://a"), "all_nodes": True, "max_retries": 0, "misfire_grace_s": 5.0}
TICK = run_id_of("A", NOW_MS)
FAILED = AttemptOutcome.FAILED
LEASE = AttemptLease(length_ms=1)
NODES = ("n1", "n2", "w1")


class Cluster:
    """The members n1 and n2, and the worker w1. Only n1 renews its session, which moves the clock."""

    def __init__(self, driver: Driver) -> None:
        self.driver, self.now_ms, self._renewals = driver, NOW_MS, count(1)
        open_node(driver, "n1")
        open_node(driver, "n2")
        driver.own_all()
        self.apply(worker_token(), open_worker("w1"))

    def apply(self, *commands: c.Command) -> Outcome:
        outcome = self.driver.apply(*(replace(command, now_ms=self.now_ms) for command in commands))
        invariants.check(self.driver)
        return outcome

    def put(self, job_id: str = "A", **fields: Any) -> None:
        assert self.apply(put_job(job_id, **(JOB | {"first_due_ms": NOW_MS} | fields))).reply.code == "ok"

    def tick(self, due_ms: int = NOW_MS) -> Outcome:
        return self.apply(fire(tick(due_ms, due_ms + 1000)), release(run_id_of("A", due_ms)))

    def wait(self, seconds: int = 0) -> Outcome:
        """Advance the cluster clock, and run the maintenance of a renewal."""
        for step_ms in (0, *[1000] * seconds):
            self.now_ms += step_ms
            with self.driver.read_view() as view:
                live = [session for session in view.sessions() if session.live]
            number = next(self._renewals)
            outcome = self.apply(
                *(
                    c.RenewSession(
                        now_ms=0, node=s.node, incarnation=s.incarnation, renewal=number, draining=s.draining
                    )
                    for s in live
                )
            )
        return outcome

    def expire(self, node: str) -> None:
        self.apply(expire(node, renewal=10**6))

    def run(self, node: str, parent: str = TICK) -> Run:
        return self.driver.run(node_run_id(parent, node))

    def finish(self, *nodes: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, parent: str = TICK) -> Outcome:
        runs = [self.run(node, parent) for node in nodes]
        return self.apply(*(replace(finish(run.run_id, outcome, run.token), detail="exit 1") for run in runs))

    def states(self, parent: str = TICK) -> dict[str, str]:
        runs = map(decode_run, self.driver.table("runs").values())
        own = (run for run in runs if run.kind is RunKind.NODE and parent_id_of(run.run_id) == parent)
        return {str(run.node): run.state.value for run in own}

    def result(self, run_id: str = TICK) -> tuple[str, str | None]:
        """Return the run's state and the code of its reason."""
        run = self.driver.run(run_id)
        return run.state.value, run.reason and run.reason.partition(":")[0]


@pytest.fixture
def cluster(driver: Driver) -> Cluster:
    return Cluster(driver)


@pytest.fixture
def ticked(cluster: Cluster) -> Cluster:
    cluster.put()
    cluster.tick()
    return cluster


def release(run_id: str, token: int = 0) -> c.Release:
    return c.Release(now_ms=NOW_MS, run_id=run_id, token=token)


def redrive(run_id: str) -> c.Redrive:
    return c.Redrive(now_ms=NOW_MS, run_id=run_id)


def cancel(run_id: str) -> c.CancelRun:
    return c.CancelRun(now_ms=NOW_MS, run_id=run_id)


def drain(node: str) -> c.RenewSession:
    return c.RenewSession(now_ms=NOW_MS, node=node, incarnation=1, renewal=0, draining=True)


def claimed_by(outcome: Outcome) -> list[str]:
    return sorted(node for node, _ in claims(outcome))


# Which nodes run a tick


def test_tick_runs_once_on_every_node_and_counts_once(cluster: Cluster) -> None:
    cluster.put()
    assert sorted(claims(cluster.tick())) == [(node, node_run_id(TICK, node)) for node in NODES]
    repeated = cluster.tick()
    assert (repeated.replies[0].codes, repeated.replies[1].code, claims(repeated)) == (
        ("not_due",),
        "illegal_state",
        [],
    )
    cluster.finish("n1", "w1")
    assert cluster.result() == ("running", None)
    cluster.finish("n2")
    cluster.wait()
    assert cluster.result() == ("succeeded", None)
    with cluster.driver.read_view() as view:
        assert (view.job_stats("A").succeeded, view.job_stats("A").last_run_id) == (1, TICK)


def test_only_nodes_with_the_tags_the_target_type_and_the_team_match(cluster: Cluster) -> None:
    web = {"tags": {"role": "web"}}
    open_node(cluster.driver, "n3", **web)
    open_node(cluster.driver, "n4", kind_slots={"http": 0}, **web)
    open_node(cluster.driver, "n5", slots=0, **web)
    cluster.apply(worker_token("X", team="other"), worker_token("Y", tags={"gpu": "1"}), worker_token("Z"))
    cluster.apply(open_worker("w2", **web), open_worker("w3", kind_slots={"http": 0}, **web))
    cluster.apply(*(open_worker(node, token_id=node[-1], **web) for node in ("other/wX", "wY", "wZ")))
    cluster.apply(c.RevokeToken(now_ms=NOW_MS, token_id="Z"))
    cluster.put(run_on={"role": "web"})
    assert claimed_by(cluster.tick()) == sorted(cluster.states()) == ["n3", "w2"]


def test_worker_that_restarts_in_the_same_apply_is_included(cluster: Cluster) -> None:
    cluster.put()
    assert claimed_by(cluster.apply(open_worker("w1", 2), run_now("A", "x"))) == list(NODES)


def test_tick_without_a_matching_node_is_dead_and_can_be_redriven(cluster: Cluster) -> None:
    cluster.put(run_on={"role": "web"})
    cluster.tick()
    assert cluster.result() == ("dead", "no_matching_node")
    open_node(cluster.driver, "n3", tags={"role": "web"})
    assert claimed_by(cluster.apply(redrive(TICK))) == ["n3"]
    assert cluster.driver.run(node_run_id(TICK, "n3")).attempt == 1


def test_removed_member_is_no_longer_expected(cluster: Cluster) -> None:
    retire = c.RetireMember(now_ms=NOW_MS, node="n2", incarnation=1)
    assert cluster.apply(retire).reply.code == "unknown_session"
    cluster.expire("n2")
    assert cluster.apply(retire).reply.code == "ok"
    cluster.put()
    cluster.tick()
    assert sorted(cluster.states()) == ["n1", "w1"]


# Failures


def test_retry_stays_on_its_node_and_notifications_name_it(cluster: Cluster) -> None:
    cluster.put(max_retries=1, notify=Notify(url="http://a", on=("failed", "dead", "recovered")))
    cluster.tick()
    cluster.finish("w1", outcome=FAILED)
    assert claimed_by(cluster.apply(release(cluster.run("w1").run_id, 1))) == ["w1"]
    cluster.finish("w1", outcome=FAILED)
    cluster.finish("n1", "n2")
    cluster.wait()
    sent = [decode_notification(value) for value in cluster.driver.table("outbox").values()]
    assert [(one.event, one.reason, one.detail) for one in sent] == [
        ("failed", None, "node w1: exit 1"),
        ("dead", "failed: on 1 of 3 nodes (w1: exit 1)", None),
    ]


def test_alerts_have_the_log_of_the_failed_node_and_the_output_of_each(cluster: Cluster) -> None:
    cluster.put(notify=Notify(to=("ops@example.com",), on=("dead", "output")))
    cluster.tick()
    cluster.apply(replace(finish(cluster.run("n1").run_id), log_bytes=5))
    cluster.finish("n2")
    cluster.finish("w1", outcome=FAILED)
    cluster.wait()
    sent = [decode_notification(value) for value in cluster.driver.table("outbox").values()]
    assert [(one.event, one.node, one.run_id) for one in sent] == [
        ("output", "n1", node_run_id(TICK, "n1")),
        ("dead", "w1", node_run_id(TICK, "w1")),
    ]


@pytest.mark.each_value_once
@pytest.mark.parametrize("node", ["n2", "w1"])
@pytest.mark.parametrize("is_mid_run", [False, True])
def test_run_waits_for_its_node_to_restart(cluster: Cluster, node: str, is_mid_run: bool) -> None:
    cluster.put()
    if is_mid_run:
        cluster.tick()
    cluster.expire(node)
    assert node not in claimed_by(cluster.wait(3) if is_mid_run else cluster.tick())
    assert cluster.states()[node] == "queued"
    back = open_node(cluster.driver, node, incarnation=2) if node == "n2" else cluster.apply(open_worker(node, 2))
    assert claims(back) == [(node, node_run_id(TICK, node))]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("node", "fault", "detail"),
    [
        ("n2", expire("n2"), "is down"),
        ("n2", drain("n2"), "is draining"),
        ("w1", expire("w1"), "is down"),
        ("w1", renew_workers("w1", down=("http",)), "cannot run"),
        ("w1", renew_workers("w1", wall_ms=1), "skewed"),
    ],
)
def test_run_outwaits_its_grace_while_its_node_is_unavailable(
    cluster: Cluster, node: str, fault: c.Command, detail: str
) -> None:
    cluster.put()
    cluster.apply(fault)
    cluster.tick()
    cluster.finish(*(other for other in NODES if other != node))
    cluster.wait(7)
    [wait] = cluster.run(node).waits
    assert (cluster.states()[node], wait.cause) == ("queued", "node_unavailable") and detail in wait.about
    assert cluster.result() == ("running", None)


def test_run_is_cancelled_once_its_worker_has_been_shut_down_for_the_grace(cluster: Cluster) -> None:
    cluster.put()
    cluster.apply(renew_workers("w1", draining=True))
    cluster.tick()
    cluster.finish("n1", "n2")
    cluster.wait(4)
    assert cluster.states()["w1"] == "queued"
    cluster.wait(3)
    assert cluster.result(cluster.run("w1").run_id) == ("cancelled", "node_left")
    assert cluster.result() == ("succeeded", "partial")


@pytest.mark.parametrize(("was_shut_down", "state"), [(False, "queued"), (True, "cancelled")])
def test_run_on_a_worker_that_has_long_been_gone(cluster: Cluster, was_shut_down: bool, state: str) -> None:
    cluster.put()
    cluster.apply(renew_workers("w1", draining=was_shut_down))
    cluster.expire("w1")
    cluster.wait(7)
    cluster.tick()
    assert cluster.states() == {"n1": "claimed", "n2": "claimed", "w1": state}


def test_run_ends_when_its_worker_is_forgotten(ticked: Cluster) -> None:
    ticked.expire("w1")
    ticked.apply(c.ForgetWorkers(now_ms=NOW_MS, sessions=(("w1", 1),)))
    ticked.wait(2)
    run = ticked.run("w1")
    assert (run.state, run.attempt, [attempt.outcome for attempt in run.attempts]) == ("dead", 1, ["lost"])


def test_restricted_token_cannot_get_a_run_by_taking_over_the_worker_id(cluster: Cluster) -> None:
    cluster.put()
    cluster.apply(renew_workers("w1", draining=True), expire("w1"), worker_token("X", tags={"gpu": "1"}))
    cluster.tick()
    taken = cluster.apply(open_worker("w1", 2, token_id="X"))
    assert (taken.reply.code, claims(taken), cluster.states()["w1"]) == ("ok", [], "dead")


def test_busy_worker_gets_its_run_when_a_slot_is_free(cluster: Cluster) -> None:
    cluster.put()
    cluster.apply(*(run_now("A", nonce) for nonce in "xyz"))
    cluster.wait(7)
    [waiting] = [nonce for nonce in "xyz" if cluster.states(manual("A", nonce))["w1"] == "queued"]
    done = from_worker("w1", finish(node_run_id(manual("A", "x"), "w1")))
    assert claims(cluster.apply(done)) == [("w1", node_run_id(manual("A", waiting), "w1"))]


def test_team_quota_applies_to_node_runs_and_not_to_the_parent(cluster: Cluster) -> None:
    set_team(cluster.driver, max_concurrent=1)
    cluster.put()
    done = claimed_by(cluster.tick())
    for _ in NODES[1:]:
        done += claimed_by(cluster.finish(done[-1])) or claimed_by(cluster.apply(renew_workers("w1")))
    assert sorted(done) == list(NODES)


def test_reports_about_a_parent_are_fenced(ticked: Cluster) -> None:
    complete = c.Complete(now_ms=NOW_MS, run_id=TICK, token=0, outcome=AttemptOutcome.SUCCEEDED)
    assert [reply.code for reply in ticked.apply(finish(TICK, token=0), complete).replies] == ["fenced", "fenced"]


# Overlap


@pytest.mark.slow
@pytest.mark.parametrize(
    ("policy", "state", "is_stopped"),
    [
        ("allow", "claimed", False),
        ("skip", "skipped", False),
        ("queue_one", "queued", False),
        ("replace", "queued", True),
    ],
)
def test_overlap_policy_applies_per_node(cluster: Cluster, policy: str, state: str, is_stopped: bool) -> None:
    second = run_id_of("A", NOW_MS + 1000)
    cluster.put(overlap_policy=policy)
    cluster.tick()
    cluster.apply(fire(tick(NOW_MS + 1000, NOW_MS + 2000)))
    cluster.finish("n1", "w1")
    cluster.apply(c.Start(now_ms=NOW_MS, run_id=cluster.run("n2").run_id, token=1, started_ms=NOW_MS))
    cluster.wait(1)
    cluster.apply(release(second))
    assert cluster.states(second) == {"n1": "claimed", "n2": state, "w1": "claimed"}
    assert (cluster.run("n2").stop is not None) == is_stopped
    assert claimed_by(cluster.finish("n2")) == (["n2"] if state == "queued" else [])


def test_limit_that_an_update_adds_counts_the_runs_of_each_node(ticked: Cluster) -> None:
    ticked.finish("n1")
    ticked.put(version=2, overlap_policy="skip", first_due_ms=NOW_MS + 1000)
    assert claimed_by(ticked.apply(run_now("A", "x"))) == ["n1"]


@pytest.mark.parametrize("all_nodes", [True, False])
def test_job_with_a_limit_switches_all_nodes_only_between_runs(cluster: Cluster, all_nodes: bool) -> None:
    cluster.put(overlap_policy="skip", all_nodes=all_nodes)
    cluster.tick()
    fields = JOB | {"all_nodes": not all_nodes, "overlap_policy": "skip", "first_due_ms": NOW_MS + 1000}
    update = put_job("A", version=2, **fields)
    assert cluster.apply(update).reply.code == "runs_active"
    if all_nodes:
        cluster.finish(*NODES)
    else:
        cluster.apply(finish(TICK, AttemptOutcome.SUCCEEDED, cluster.driver.run(TICK).token))
    assert cluster.apply(update).reply.code == "ok"


def test_max_runs_counts_ticks_that_ran_on_any_node(cluster: Cluster) -> None:
    cluster.put(max_runs=2, overlap_policy="skip")
    cluster.tick()
    cluster.tick(NOW_MS + 1000)
    assert cluster.result(run_id_of("A", NOW_MS + 1000)) == ("skipped", "overlap")
    cluster.finish(*NODES)
    cluster.wait(2)
    assert claimed_by(cluster.tick(NOW_MS + 2000)) == list(NODES)
    assert not cluster.driver.table("due")


@pytest.mark.parametrize("has_started", [False, True])
def test_max_runs_counts_a_stopped_tick_only_if_it_started_on_a_node(cluster: Cluster, has_started: bool) -> None:
    cluster.put(max_runs=1)
    cluster.tick()
    if has_started:
        cluster.finish("n1")
    for node in NODES:
        cluster.expire(node)
    cluster.apply(cancel(TICK))
    assert cluster.result() == ("cancelled", "cancelled")
    assert bool(cluster.driver.table("due")) is not has_started


# Operations


def test_cancelling_the_parent_stops_all_nodes(ticked: Cluster) -> None:
    ticked.finish("n1", outcome=FAILED)
    ticked.expire("w1")
    ticked.apply(cancel(TICK), cancel(TICK))
    assert (ticked.states(), ticked.result()[0]) == ({"n1": "dead", "n2": "claimed", "w1": "cancelled"}, "running")
    ticked.finish("n2")
    assert ticked.result() == ("cancelled", "cancelled")
    assert ticked.apply(redrive(ticked.run("n1").run_id)).reply.detail == "parent_ended"


def test_parent_is_cancelled_if_all_its_node_runs_are(ticked: Cluster) -> None:
    ticked.apply(*(cancel(node_run_id(TICK, node)) for node in NODES))
    ticked.finish(*NODES)
    assert ticked.result() == ("cancelled", "cancelled")


def test_failure_is_counted_once_per_node_and_not_for_the_parent(ticked: Cluster) -> None:
    ticked.finish("n1", "w1", outcome=FAILED)
    ticked.finish("n2")
    with ticked.driver.read_view() as view:
        assert ticked.driver.run(TICK).state == "dead" and not view.dead_list.is_listed(ticked.driver.run(TICK))
        assert (view.dead_list.count(), view.counters().runs_dead, view.counters().runs_succeeded) == (2, 2, 1)


def test_redrive_repeats_only_the_dead_node_runs(ticked: Cluster) -> None:
    ticked.finish("n1", outcome=FAILED)
    assert claimed_by(ticked.apply(redrive(ticked.run("n1").run_id))) == ["n1"]
    ticked.finish("n1", "w1", outcome=FAILED)
    ticked.finish("n2")
    assert claimed_by(ticked.apply(redrive(TICK))) == ["n1", "w1"]
    assert ticked.driver.run(TICK).retries == 1, "the archive keeps the copy with the most retries"
    ticked.finish("n1")
    ticked.finish("w1", outcome=FAILED)
    assert ticked.driver.run(TICK).reason == "failed: on 1 of 3 nodes (w1: exit 1)"
    assert claimed_by(ticked.apply(redrive(ticked.run("w1").run_id))) == ["w1"]
    ticked.finish("w1")
    ticked.wait()
    assert ticked.result() == ("succeeded", None)


def test_args_of_manual_runs_and_backfills_reach_the_node_runs(cluster: Cluster) -> None:
    cluster.put(start_deadline_s=30.0, overlap_policy="skip", first_due_ms=NOW_MS + 1000)
    start = c.StartBackfill(now_ms=NOW_MS, backfill_id="B", job_id="A", from_ms=1000, to_ms=3000, args=b"1")
    step = c.StepBackfill(
        now_ms=0,
        backfill_id="B",
        node="n1",
        epoch=1,
        job_version=1,
        expected_ms=1000,
        due_ms=(1000, 2000),
        next_ms=None,
    )
    cluster.apply(start, step)
    first, second = (run_id_of("A", due_ms, RunKind.BACKFILL, "B") for due_ms in (1000, 2000))
    assert (cluster.run("n1", second).parked, cluster.run("n1", second).start_by_ms) == (True, None)
    assert claimed_by(cluster.finish("n1", parent=first)) == ["n1"]
    assert cluster.run("n1", second).start_by_ms == NOW_MS + 30_000
    cluster.apply(replace(run_now("A", "x_y-z"), args=b"2"))
    with cluster.driver.read_view() as view:
        assert [view.node_run_args(node_run_id(one, "w1")) for one in (first, manual("A", "x_y-z"))] == [b"1", b"2"]
        assert view.backfill_outstanding("B") == 2
    cluster.apply(c.CancelBackfill(now_ms=NOW_MS, backfill_id="B"))
    assert cluster.states(second) == {"n1": "claimed", "n2": "cancelled", "w1": "cancelled"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "result"),
    [
        (put_job(**JOB, version=2, timeout_s=1.0, overlap_policy="queue_all"), ("queued", None)),
        (put_job(**JOB, version=2, run_on={"a": "b"}), ("skipped", "superseded")),
        (c.PauseJob(now_ms=NOW_MS, job_id="A"), ("queued", None)),
        (c.DeleteJob(now_ms=NOW_MS, job_id="A"), ("skipped", "superseded")),
    ],
)
@pytest.mark.parametrize("is_parked", [False, True])
def test_job_change_applies_to_waiting_node_runs(
    cluster: Cluster, change: c.Command, result: tuple[str, str | None], is_parked: bool
) -> None:
    cluster.put(overlap_policy="queue_all")
    cluster.apply(run_now("A", "x") if is_parked else drain("n2"))
    cluster.tick()
    assert cluster.apply(change).reply.code == "ok"
    assert (cluster.result(cluster.run("n2").run_id), cluster.run("n2").node) == (result, "n2")
    assert (cluster.run("n2").waits_for is WaitsFor.RESUME) is isinstance(change, c.PauseJob)


@pytest.mark.parametrize("skip_missed", [False, True])
def test_cluster_pause_holds_a_tick_back(cluster: Cluster, skip_missed: bool) -> None:
    cluster.put()
    cluster.apply(fire(tick(NOW_MS)), c.PauseCluster(now_ms=NOW_MS), release(TICK))
    assert cluster.states() == {}
    resumed = cluster.apply(c.ResumeCluster(now_ms=NOW_MS, skip_missed=skip_missed))
    assert claimed_by(resumed) == ([] if skip_missed else list(NODES))


def test_keep_runs_counts_parents(cluster: Cluster) -> None:
    cluster.put(first_due_ms=NOW_MS + 60_000)
    parents = []
    for nonce in "xyz":
        cluster.wait(1)
        parents.append(cluster.apply(run_now("A", nonce)).reply.run_id)
        cluster.finish(*NODES, parent=parents[-1])
    with cluster.driver.read_view() as view:
        expired = view.find_expired(view.job("A"), RetentionRule(0, 2), NOW_MS + 10**6).item
    assert set(expired.run_ids) == {parents[0], *(node_run_id(parents[0], node) for node in NODES)}


@pytest.mark.plants_bug
def test_quarantine_ends_the_parent_and_its_waiting_node_runs(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.put("BAD")
    cluster.apply(drain("n2"), run_now("BAD", "x"))
    parent = manual("BAD", "x")
    with monkeypatch.context() as patch:
        plant_bug(patch, "statemachine.dispatch.unavailable.end_if_left", "BAD")
        cluster.apply(run_now("BAD", "y"))
    cluster.wait(2)
    cluster.finish("n1", "w1", parent=parent)
    assert cluster.result(parent) == cluster.result(node_run_id(parent, "n2")) == ("dead", "quarantined")
    cluster.apply(c.ReleaseQuarantine(now_ms=NOW_MS, job_id="BAD"), redrive(node_run_id(parent, "n2")))
    redriven = cluster.driver.run(node_run_id(parent, "n2"))
    assert (redriven.retries, redriven.attempt) == (1, 1)


def test_node_run_can_finish_after_its_parent_is_gone(ticked: Cluster) -> None:
    with ticked.driver.machine.begin(write=True) as transaction:
        transaction.delete(TICK.encode(), db=transaction.tables.runs)
    assert ticked.driver.apply(finish(ticked.run("n1").run_id)).reply.code == "ok"


def test_repair_restores_the_row_of_a_parent_that_has_work(ticked: Cluster) -> None:
    ticked.apply(c.PauseCluster(now_ms=NOW_MS), run_now("A", "x"))
    [key] = ticked.driver.table("fan_outs")
    with ticked.driver.machine.begin(write=True) as transaction:
        transaction.delete(key, db=transaction.tables.fan_outs)
    items = tuple(c.RepairItem(table="runs", key=run_id.encode()) for run_id in (TICK, manual("A", "x")))
    assert ticked.apply(c.Repair(now_ms=NOW_MS, items=items)).reply.codes == (c.HEALTHY, "missing")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 40))])
def test_every_run_ends_after_random_commands(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """`Cluster.apply` checks the invariants. Two nodes per apply make every step take several."""
    monkeypatch.setattr(fan_out, "FAN_OUT_MAX", 2)
    rng, driver = random.Random(seed), cluster.driver
    cluster.put(first_due_ms=None)

    def runs() -> list[Run]:
        return [decode_run(value) for value in driver.table("runs").values()]

    def advance(run: Run, outcome: AttemptOutcome) -> c.Command:
        return (
            finish(run.run_id, outcome, run.token)
            if run.session and run.state == "claimed"
            else release(run.run_id, run.token)
        )

    for number in range(150):
        run, node = rng.choice(runs() or [DEAD_RUN]), rng.choice(("n2", "w1"))
        with driver.read_view() as view:
            version, session = view.job("A").version + 1, view.session(node)
        changes = {
            "all_nodes": rng.random() < 0.8,
            "overlap_policy": rng.choice(("allow", "skip", "queue_one", "queue_all", "replace")),
            "run_on": rng.choice(({}, {}, {}, {"a": "b"})),
            "max_retries": rng.choice((0, 1)),
            "start_deadline_s": rng.choice((None, 2.0)),
        }
        reopen = open_worker(node, number + 2) if node == "w1" else open_session(node, number + 2, slots=2, ahead=2)
        command = rng.choice(
            [
                *[advance(run, rng.choice((FAILED, AttemptOutcome.SUCCEEDED)))] * 8,
                *[run_now("A", str(number)), redrive(run.run_id), reopen] * 2,
                cancel(run.run_id),
                c.Withdraw(now_ms=0, run_id=run.run_id, token=run.token),
                put_job(**(JOB | changes), version=version, first_due_ms=None),
                expire(node, session.incarnation, 10**6),
            ]
        )
        cluster.apply(command)
        if rng.random() < 0.1:
            cluster.wait(1)
    cluster.apply(c.DeleteJob(now_ms=0, job_id="A"))
    for _ in range(100):
        if not (unfinished := [run for run in runs() if run.state not in FINAL_STATES]):
            break
        cluster.apply(*(advance(run, AttemptOutcome.SUCCEEDED) for run in unfinished))
        cluster.wait(1)
    assert unfinished == []


# Cost


@pytest.mark.slow
def test_large_tick_takes_several_applies_and_teams_take_turns(cluster: Cluster) -> None:
    workers = 2 * FAN_OUT_MAX
    cluster.apply(*(open_worker(f"x{number}") for number in range(workers)))
    cluster.put()
    cluster.put("B", team="u")
    assert len(claims(cluster.apply(run_now("A", "x"), run_now("B", "x")))) == FAN_OUT_MAX
    assert {run_id for _, run_id in claims(cluster.wait())} <= {
        node_run_id(manual("B", "x"), node) for node in cluster.states(manual("B", "x"))
    }
    cluster.apply(c.DeleteJob(now_ms=NOW_MS, job_id="B"))
    for _ in range(3):
        cluster.wait()
    assert len(cluster.states(manual("A", "x"))) == workers + len(NODES)
    cluster.apply(cancel(manual("A", "x")))
    assert len(cluster.driver.table("stops")) == FAN_OUT_MAX
    cluster.wait()
    cluster.wait()
    assert len(cluster.driver.table("stops")) == workers + len(NODES)


@pytest.mark.parametrize("limit", ["TEAM_NODE_RUNS_MAX", "TEAM_FAN_OUT_PER_S_MAX"])
def test_team_at_its_limit_waits_without_delaying_others(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(fan_out, limit, len(NODES))
    cluster.put()
    cluster.put("B", team="u")
    cluster.tick()
    assert claims(cluster.apply(run_now("A", "x"))) == []
    assert claimed_by(cluster.apply(run_now("B", "x"))) == list(NODES)
    cluster.finish(*NODES)
    cluster.wait(1)
    assert sorted(cluster.states(manual("A", "x"))) == list(NODES)


@pytest.mark.parametrize(
    ("token", "session"),
    [({"team": "a"}, {}), ({"tags": {"gpu": "1"}}, {}), ({}, {"kind_slots": {"http": 0}})],
    ids=["another team", "required tag", "target type"],
)
def test_team_is_charged_only_for_matching_nodes(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, token: dict[str, Any], session: dict[str, Any]
) -> None:
    monkeypatch.setattr(fan_out, "TEAM_FAN_OUT_PER_S_MAX", len(NODES))
    others = [f"a/x{number}" if "team" in token else f"a{number}" for number in range(20)]
    open_node(cluster.driver, "m1", kind_slots={"http": 0})
    opened = cluster.apply(worker_token("X", **token), *(open_worker(one, token_id="X", **session) for one in others))
    assert {reply.code for reply in opened.replies} == {"ok"}
    cluster.apply(*map(expire, others[::2]))
    cluster.put()
    assert claimed_by(cluster.tick()) == list(NODES)
    assert cluster.driver.run(TICK).fan_out.step is None


@pytest.mark.parametrize("work", ["create", "redrive"])
def test_team_at_its_limit_still_ends_its_parents(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, work: str) -> None:
    cluster.put()
    cluster.tick()
    cluster.finish(*NODES, outcome=FAILED)
    monkeypatch.setattr(fan_out, "TEAM_FAN_OUT_PER_S_MAX", 2 * len(NODES))
    cluster.apply(run_now("A", "z"))
    cluster.apply(redrive(TICK) if work == "redrive" else run_now("A", "x"))  # Its ID sorts first, and it has to wait.
    cluster.finish(*NODES, parent=manual("A", "z"))
    assert cluster.result(manual("A", "z")) == ("succeeded", None)


def test_catch_up_waits_for_parked_node_runs(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def catch_up(due_ms: int) -> c.Fire:
        return fire(tick(due_ms, due_ms + 1, runs=(c.FireRun(due_ms=due_ms, release_ms=due_ms, catch_up=True),)))

    monkeypatch.setattr("statemachine.jobs.fire.CATCH_UP_PARKED_MAX", 2)
    cluster.put(misfire_policy="catch_up", first_due_ms=0)
    for due_ms in (0, 1):
        cluster.apply(catch_up(due_ms), release(run_id_of("A", due_ms)))
    assert len(cluster.driver.table("parked")) == len(NODES)
    assert cluster.apply(catch_up(2)).reply.codes == ("backlog",)
    cluster.finish("n1", parent=run_id_of("A", 0))
    assert cluster.apply(catch_up(2)).reply.codes == ("ok",)


def test_worker_without_slots_gets_no_node_run(driver: Driver) -> None:
    open_node(driver, slots=0)
    driver.apply(worker_token(), open_worker("w1"), open_worker("w2", slots=0), put_job(all_nodes=True))
    driver.apply(run_now("A", "1"))
    assert driver.run(manual("A", "1")).fan_out.total == 1


def test_pause_holds_the_node_runs_that_are_not_created_yet(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.dispatch.fan_out.FAN_OUT_MAX", 1)
    cluster.put()
    cluster.tick()
    cluster.apply(c.PauseJob(now_ms=NOW_MS, job_id="A"))
    cluster.wait(2)
    assert [cluster.run(node).waits_for is WaitsFor.RESUME for node in NODES] == [False, True, True]
