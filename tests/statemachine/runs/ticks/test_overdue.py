"""An overdue run gives way to its job's next tick, whatever it waits for. See docs/concepts/policies.md."""

from collections.abc import Callable
from itertools import chain
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from statemachine.dispatch import fan_out
from statemachine.jobs import fire as fire_module
from statemachine.model.records import OVERDUE, AttemptOutcome, RunState, Team
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.runs import scopes
from statemachine.store.keys import run_id_of
from tests.support.marks import long_cases, slow_cases
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, set_version, skipped, tick
from tests.support.statemachine.tasks import task
from tests.support.statemachine.ticking import GRACE_S, Cluster, ms, one_by_one, second_of
from tests.support.statemachine.workers import open_worker, renew_workers, worker_token

Step = Callable[[Cluster], object]
HTTP = {"target": HttpTarget(url="http://a")}
TASK = {"target": task(), "run_on": {}, "lease_s": 600}
GROUP = {"group": "g"}
ALL_NODES = {"all_nodes": True}


class Obstacle(NamedTuple):
    fields: dict[str, Any]
    """The job's fields that expose it to the obstacle."""
    begin: Step
    end: Step


def set_quota(cluster: Cluster, limit: int | None) -> None:
    cluster.send(c.PutTeam, team=Team(team="t", max_concurrent=limit))


def limit_node_runs(cluster: Cluster) -> None:
    """Use up the team's limit, which `one_node_run` has lowered."""
    cluster.submit()


def fill_the_slot(cluster: Cluster) -> None:
    cluster.open(slots=1)
    cluster.submit()


def use_the_rate(cluster: Cluster) -> None:
    cluster.set_group(max_per_s=0.001)
    cluster.submit()
    cluster.drain()


def lift_the_rate(cluster: Cluster) -> None:
    cluster.set_group()
    cluster.wait(1, fires=False)


def recover(cluster: Cluster) -> None:
    cluster.status = None
    cluster.wait(5, fires=False)


def answer(status: int) -> Step:
    return lambda cluster: setattr(cluster, "status", status)


def take_tasks(slots: int) -> Step:
    return lambda cluster: setattr(cluster, "task_slots", slots)


def nothing(_cluster: Cluster) -> None:
    """Leave it to `Cluster.drain`, which ends the run that is in the way."""


OBSTACLES = {
    "node down": Obstacle({}, Cluster.expire, Cluster.open),
    "node drained": Obstacle({}, lambda cluster: cluster.renew(draining=True), Cluster.renew),
    "node replaced": Obstacle({}, Cluster.expire, lambda cluster: cluster.open("n3")),
    "target type down": Obstacle({}, lambda cluster: cluster.renew(down=("noop",)), Cluster.renew),
    "no node with the tag": Obstacle({}, lambda cluster: cluster.open(tags={}), Cluster.open),
    "no task worker": Obstacle(TASK, take_tasks(0), take_tasks(9)),
    "full slots": Obstacle({}, fill_the_slot, nothing),
    "quota": Obstacle({}, lambda cluster: set_quota(cluster, 0), lambda cluster: set_quota(cluster, None)),
    "paused group": Obstacle(GROUP, lambda cluster: cluster.set_group(paused=True), Cluster.set_group),
    "slow group": Obstacle(GROUP, use_the_rate, lift_the_rate),
    "destination down": Obstacle(HTTP, answer(0), recover),
    "429": Obstacle(HTTP, answer(429), recover),
    "one of all_nodes down": Obstacle(ALL_NODES, Cluster.expire, Cluster.open),
    "limit on node runs": Obstacle(ALL_NODES, limit_node_runs, nothing),
}
every_obstacle = pytest.mark.parametrize("name", OBSTACLES)
USUAL = ("node down", "no task worker", "destination down")
with_and_without_walks = pytest.mark.parametrize("version", [7, 8])
"""At cluster version 7, an edit leaves the waiting runs as they are, as does a walk that has yet to reach them."""
usual_obstacles_first = pytest.mark.parametrize("name", [*USUAL, *slow_cases(*sorted(OBSTACLES.keys() - USUAL))])


@pytest.fixture(autouse=True)
def one_node_run(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if "limit on node runs" in request.node.name:
        monkeypatch.setattr(fan_out, "TEAM_NODE_RUNS_MAX", 1)


def obstructed(driver: Driver, name: str, **fields: Any) -> Cluster:
    cluster = Cluster(driver, **OBSTACLES[name].fields | fields)
    OBSTACLES[name].begin(cluster)
    return cluster


def clear(cluster: Cluster, name: str) -> list[list[int]]:
    """End the obstacle, and return the ticks that then start together."""
    OBSTACLES[name].end(cluster)
    return cluster.drain()


# Every obstacle has the same result


@pytest.mark.each_value_once
@every_obstacle
@pytest.mark.parametrize("overlap", ["allow", "skip", "queue_one"])
def test_only_the_newest_tick_runs(driver: Driver, name: str, overlap: str) -> None:
    cluster = obstructed(driver, name, every_s=4, overlap_policy=overlap)
    cluster.wait(14)
    assert clear(cluster, name) == [[12]]
    assert cluster.skipped() == {4: OVERDUE, 8: OVERDUE}


def test_a_node_that_is_down_does_not_use_up_its_team_s_node_runs(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fan_out, "TEAM_NODE_RUNS_MAX", 1)
    cluster = Cluster(driver, every_s=4, all_nodes=True, run_on={})
    cluster.expire()
    on_n1 = []
    for _ in range(17):
        cluster.wait(1)
        for run in cluster.held():
            on_n1.append(run.due_ms)
            cluster.finish(run)
    assert on_n1 == [ms(second) for second in (4, 8, 12, 16)]


@usual_obstacles_first
def test_the_last_tick_outwaits_its_grace_and_window(driver: Driver, name: str) -> None:
    cluster = obstructed(driver, name, misfire_window_s=1)
    cluster.wait(1)
    cluster.wait(3 * GRACE_S, fires=False)
    with driver.read_view() as view:
        listed = [*view.waiting_run_ids(), *view.blocked_run_ids()]
    assert [driver.run(run_id).job_id for run_id in listed] == ["A"]
    assert clear(cluster, name) == [[1]]
    assert cluster.run(1).retries == 0


@usual_obstacles_first
@pytest.mark.parametrize("fields", [{"misfire_policy": "catch_up"}, {"overlap_policy": "queue_all"}], ids=str)
def test_catch_up_and_queue_all_keep_overdue_runs(driver: Driver, name: str, fields: dict[str, Any]) -> None:
    cluster = obstructed(driver, name, every_s=4, **fields)
    cluster.wait(14)
    assert clear(cluster, name) == one_by_one(4, 8, 12)


@usual_obstacles_first
def test_no_displaced_run_starts_if_its_successor_was_fired_ahead(driver: Driver, name: str) -> None:
    """The obstacle ends at the instant of the successor, so that no Fire or scan has seen both."""
    cluster = obstructed(driver, name, every_s=4)
    cluster.fire(2)
    cluster.wait(7, fires=False)
    cluster.second += 1
    cluster.release()
    assert clear(cluster, name) == [[8]]


@usual_obstacles_first
def test_a_run_gives_way_while_the_obstacle_lasts_and_nothing_is_fired(driver: Driver, name: str) -> None:
    cluster = obstructed(driver, name, every_s=4)
    cluster.fire(2)
    cluster.wait(11, fires=False)
    assert cluster.skipped() == {4: OVERDUE}


@pytest.mark.slow
@pytest.mark.parametrize("name", [*USUAL, *long_cases(*sorted(OBSTACLES.keys() - USUAL))])
def test_the_runs_of_a_frequent_job_do_not_pile_up(driver: Driver, name: str) -> None:
    cluster = obstructed(driver, name)
    for _ in range(4):
        cluster.wait(10)
        waiting = {second_of(run) for run in cluster.unfinished() if run.job_id == "A"}
        assert min(waiting) >= cluster.second - GRACE_S - 1


def test_the_runs_of_a_worker_pool_give_way_too(driver: Driver) -> None:
    cluster, pool = Cluster(driver, run_on={"pool": "a"}, every_s=4), {"tags": {"pool": "a"}}
    driver.apply(worker_token(), open_worker("w1", **pool), renew_workers("w1", draining=True))
    cluster.wait(14)
    cluster.apply(open_worker("w2", now_ms=cluster.now_ms, **pool))
    assert cluster.drain() == [[12]]


def test_an_absent_node_does_not_affect_the_others(driver: Driver) -> None:
    cluster = obstructed(driver, "one of all_nodes down", run_on={}, every_s=4, overlap_policy="skip")
    for second in (4, 8, 12):
        cluster.wait(4)
        assert cluster.drain() == [[second]]
    assert [(run.node, second_of(run)) for run in cluster.runs(RunState.SKIPPED)] == [("n2", 4), ("n2", 8)]
    assert clear(cluster, "one of all_nodes down") == [[12]]


# The grace and the overlap policies


@pytest.mark.each_value_once
@pytest.mark.parametrize(
    ("overlap", "started"),
    [
        ("allow", [[6, 7, 8]]),
        ("skip", [[7]]),
        pytest.param("queue_one", one_by_one(4, 7), id="queue_one: a parked tick is let through at 4 and at 7"),
        ("queue_all", one_by_one(*range(1, 9))),
        ("replace", [[8]]),
    ],
)
@pytest.mark.parametrize("policy", ["skip", "run_once"])
def test_ticks_within_the_grace_follow_the_overlap_policy(
    driver: Driver, policy: str, overlap: str, started: Any
) -> None:
    cluster = obstructed(driver, "node down", misfire_policy=policy, overlap_policy=overlap)
    cluster.wait(8)
    assert clear(cluster, "node down") == started


def test_a_tick_within_the_grace_displaces_nothing_later(driver: Driver) -> None:
    cluster = obstructed(driver, "node down")
    cluster.wait(GRACE_S)
    cluster.wait(3 * GRACE_S, fires=False)
    assert clear(cluster, "node down") == [[1, 2, 3]]


def test_the_grace_and_the_successor_count_from_the_jitter(driver: Driver) -> None:
    cluster = obstructed(driver, "node down", every_s=4, jitter_s=2)
    for second in (4, 8):
        cluster.fire(release_ms=ms(second + 2))
    cluster.wait(9, fires=False)
    assert not cluster.skipped()
    cluster.wait(1, fires=False)
    assert cluster.skipped() == {4: OVERDUE}


@pytest.mark.parametrize("overlap", ["skip", "queue_one"])
def test_a_tick_is_judged_by_the_runs_that_have_no_result_yet(driver: Driver, overlap: str) -> None:
    """It does not matter that the first run was only claimed, or that the Release came late."""
    cluster = Cluster(driver, overlap_policy=overlap)
    cluster.wait(1)
    cluster.fire()
    cluster.second += 3
    cluster.release()
    assert cluster.drain() == (one_by_one(1, 2) if overlap == "queue_one" else [[1]])


def test_the_grace_of_parked_ticks_starts_when_an_edit_lets_them_through(driver: Driver) -> None:
    cluster = obstructed(driver, "node down", every_s=4, overlap_policy="queue_all")
    cluster.wait(14)
    cluster.edit(overlap_policy="allow")
    assert clear(cluster, "node down") == [[4, 8, 12]]


@pytest.mark.each_value_once
@pytest.mark.parametrize("name", ["node down", "destination down", "no task worker", "paused group", "quota"])
@pytest.mark.parametrize(("grace_s", "started"), [(3, [4, 8]), (2, [8])])
def test_a_new_grace_counts_from_the_edit(driver: Driver, name: str, grace_s: int, started: list[int]) -> None:
    cluster = obstructed(driver, name, every_s=4, misfire_grace_s=600)
    cluster.wait(6)
    cluster.edit(misfire_grace_s=grace_s, first_due_ms=ms(8))
    cluster.wait(2)
    assert sorted(chain(*clear(cluster, name))) == started


@with_and_without_walks
def test_a_new_grace_counts_from_the_edit_if_a_tick_is_fired_in_the_same_apply(driver: Driver, version: int) -> None:
    set_version(driver.machine, version)
    cluster = obstructed(driver, "node down", every_s=4, misfire_grace_s=600)
    cluster.wait(7)
    times = {"now_ms": ms(8), "updated_ms": ms(8), "first_due_ms": ms(8)}
    edit = put_job(version=2, **cluster.fields | times | {"misfire_grace_s": 1})
    driver.apply(edit, fire(tick(ms(8), version=2), now_ms=ms(8)))
    cluster.wait(1, fires=False)
    assert clear(cluster, "node down") == [[4, 8]]


def test_another_edit_does_not_extend_the_grace(driver: Driver) -> None:
    cluster = obstructed(driver, "node down", every_s=4)
    cluster.wait(6)
    cluster.edit(priority=9, first_due_ms=ms(8))
    cluster.wait(2)
    assert clear(cluster, "node down") == [[8]]


@pytest.mark.parametrize("used_before", [False, True])
def test_using_the_previous_success_or_not_does_not_extend_the_grace(driver: Driver, used_before: bool) -> None:
    cluster = obstructed(driver, "node down", every_s=4, uses_previous_success=used_before)
    cluster.wait(6)
    cluster.edit(uses_previous_success=not used_before, first_due_ms=ms(8))
    cluster.wait(2)
    assert clear(cluster, "node down") == [[8]]


@usual_obstacles_first
@pytest.mark.parametrize("overlap", ["skip", "queue_one"])
@with_and_without_walks
def test_a_run_gives_way_before_it_has_adopted_an_edit(driver: Driver, name: str, overlap: str, version: int) -> None:
    set_version(driver.machine, version)
    cluster = obstructed(driver, name, every_s=4, overlap_policy=overlap)
    cluster.wait(7)
    times = {"now_ms": ms(8), "updated_ms": ms(8), "first_due_ms": ms(8)}
    edit = put_job(version=2, **cluster.fields | times | {"timeout_s": 77})
    release = c.Release(now_ms=ms(8), run_id=run_id_of("A", ms(8)), token=0)
    driver.apply(edit, fire(tick(ms(8), version=2), now_ms=ms(8)), release)
    cluster.wait(1, fires=False)
    assert clear(cluster, name) == [[8]]
    assert cluster.skipped() == {4: OVERDUE}


@with_and_without_walks
def test_a_new_overlap_policy_lets_a_waiting_run_through_with_a_new_grace(driver: Driver, version: int) -> None:
    set_version(driver.machine, version)
    cluster = obstructed(driver, "node down", every_s=4, overlap_policy="skip")
    cluster.wait(7)
    times = {"now_ms": ms(8), "updated_ms": ms(8), "first_due_ms": ms(8)}
    edit = put_job(version=2, **cluster.fields | times | {"overlap_policy": "queue_one"})
    release = c.Release(now_ms=ms(8), run_id=run_id_of("A", ms(8)), token=0)
    driver.apply(edit, fire(tick(ms(8), version=2), now_ms=ms(8)), release)
    cluster.wait(1, fires=False)
    assert clear(cluster, "node down") == [[4], [8]]
    assert cluster.skipped() == {}


def test_a_tick_that_was_fired_ahead_follows_a_new_overlap_policy(driver: Driver) -> None:
    cluster = Cluster(driver, every_s=4)
    cluster.fire(2)
    cluster.wait(5, fires=False)
    cluster.edit(overlap_policy="skip")
    assert cluster.run(8).state is RunState.SCHEDULED
    cluster.wait(3, fires=False)
    assert cluster.skipped() == {8: f"overlap: {cluster.run(4).run_id}"}


# The place in line


QUEUES: dict[str, tuple[dict[str, Any], Step]] = {
    "slots": ({}, lambda cluster: cluster.open(slots=1)),
    "quota": ({}, lambda cluster: set_quota(cluster, 1)),
    "group": (GROUP, lambda cluster: cluster.set_group(max_concurrent=1)),
    "task": (TASK, take_tasks(1)),
    "slots of one of all_nodes": (ALL_NODES, lambda cluster: cluster.open(slots=1)),
    "limit on node runs": (ALL_NODES, nothing),
}


@pytest.mark.each_value_once
@pytest.mark.parametrize("overlap", ["allow", "skip", "queue_one", "replace"])
@pytest.mark.parametrize("queue", QUEUES)
def test_a_standing_queue_does_not_starve_a_frequent_job(driver: Driver, queue: str, overlap: str) -> None:
    """Each second, one run of B joins the queue and one run ends. The wait is much longer than A's grace."""
    fields, allow_one_run = QUEUES[queue]
    cluster = Cluster(driver, overlap_policy=overlap, **fields)
    allow_one_run(cluster)
    for _ in range(10):
        cluster.submit()
    cluster.wait(1)
    for _ in range(10):
        cluster.wait(1)
        cluster.submit()
        [run] = cluster.held()
        assert (run.job_id, second_of(run)) == ("B", 0)
        cluster.finish(run)
    [run] = cluster.held()
    assert run.job_id == "A"
    assert overlap == "replace" or cluster.skipped()[1] == OVERDUE


def test_a_tick_does_not_take_the_place_of_a_running_run_that_it_replaces(driver: Driver) -> None:
    cluster = Cluster(driver, every_s=4, overlap_policy="replace")
    cluster.open(slots=1)
    cluster.wait(6)
    other = cluster.submit()
    cluster.wait(2)
    cluster.finish(cluster.run(4), AttemptOutcome.CANCELLED)
    assert [run.run_id for run in cluster.held()] == [other]


def backfill(cluster: Cluster) -> None:
    cluster.send(c.StartBackfill, backfill_id="p", job_id="A", from_ms=ms(0), to_ms=ms(1))
    step = {"node": "n1", "epoch": 1, "job_version": 1, "expected_ms": ms(0), "next_ms": None}
    cluster.send(c.StepBackfill, backfill_id="p", due_ms=(ms(0),), **step)


@pytest.mark.parametrize("request_run", [backfill, lambda cluster: cluster.submit("A")], ids=["backfill", "manual"])
def test_only_a_tick_takes_the_place_of_an_overdue_run(driver: Driver, request_run: Step) -> None:
    cluster = obstructed(driver, "node down", every_s=4, max_concurrent=1)
    cluster.wait(5)
    request_run(cluster)
    cluster.wait(3)
    assert cluster.skipped() == {4: OVERDUE}
    assert [run.run_id for run in cluster.unfinished() if run.place_ms == ms(4)] == [cluster.run(8).run_id]


@pytest.mark.parametrize("overlap", ["allow", *slow_cases("skip", "queue_one")])
def test_the_newest_tick_is_first_when_its_destination_returns(driver: Driver, overlap: str) -> None:
    cluster = obstructed(driver, "destination down", every_s=4, overlap_policy=overlap)
    cluster.wait(5)
    cluster.submit()
    cluster.wait(8)
    set_quota(cluster, 1)
    recover(cluster)
    assert [(run.job_id, second_of(run)) for run in cluster.held()] == [("A", 12)]


def test_a_redrive_does_not_keep_an_inherited_place(driver: Driver) -> None:
    cluster = obstructed(driver, "node down", every_s=4, max_retries=0)
    cluster.wait(8)
    cluster.open()
    assert cluster.run(8).place_ms == ms(4)
    cluster.finish(cluster.run(8), AttemptOutcome.FAILED)
    cluster.wait(1)
    cluster.send(c.Redrive, run_id=cluster.run(8).run_id)
    assert cluster.run(8).place_ms == ms(9)


# Ticks that displace nothing


@pytest.mark.parametrize("overlap", ["allow", "skip"])
def test_a_tick_that_a_calendar_excludes_displaces_nothing(driver: Driver, overlap: str) -> None:
    cluster = obstructed(driver, "node down", every_s=4, overlap_policy=overlap)
    cluster.wait(7)
    cluster.fire(runs=(), skips=(skipped(ms(8), ms(8), 1, "calendar"),))
    cluster.wait(4)
    assert clear(cluster, "node down") == [[4]]


def test_a_cancelled_tick_displaces_nothing(driver: Driver) -> None:
    cluster = obstructed(driver, "node down", every_s=4)
    cluster.fire(2)
    cluster.send(c.CancelRun, run_id=cluster.run(8).run_id)
    cluster.wait(11)
    assert clear(cluster, "node down") == [[4]]


def test_a_tick_that_an_edit_has_withdrawn_displaces_nothing(driver: Driver) -> None:
    cluster = obstructed(driver, "node down", every_s=4, overlap_policy="skip")
    cluster.fire(2)
    cluster.wait(5, fires=False)
    cluster.edit(expressions=("@daily",))
    cluster.second = 8
    cluster.renew("n1")
    cluster.release()
    assert clear(cluster, "node down") == [[4]]


def test_a_tick_that_falls_due_in_a_cluster_pause_displaces_nothing(driver: Driver) -> None:
    cluster = obstructed(driver, "node down", every_s=4, max_concurrent=2)
    cluster.fire(2)
    cluster.wait(5, fires=False)
    cluster.send(c.PauseCluster)
    cluster.wait(20, fires=False)
    cluster.send(c.ResumeCluster)
    assert clear(cluster, "node down") == [[4]]


@pytest.mark.parametrize(("policy", "started"), [("skip", [[4]]), ("run_once", [[8]])])
def test_a_tick_that_was_missed_in_an_outage_displaces_only_if_it_runs(
    driver: Driver, policy: str, started: Any
) -> None:
    cluster = obstructed(driver, "node down", every_s=4, misfire_policy=policy)
    cluster.fire_last(2)
    cluster.wait(5, fires=False)
    cluster.stop_for(20)
    assert clear(cluster, "node down") == started


# Runs that are never overdue


def test_retries_redrives_manual_runs_and_backfills_are_kept(driver: Driver) -> None:
    cluster = Cluster(driver, max_retries=1)
    cluster.wait(2)
    for second in (1, 1, 2):
        cluster.finish(cluster.run(second), AttemptOutcome.FAILED)
        if cluster.run(second).state is RunState.RETRYING:
            cluster.renew(draining=second == 2)
            cluster.send(c.Release, run_id=cluster.run(second).run_id, token=1)
    cluster.send(c.Redrive, run_id=cluster.run(1).run_id)
    cluster.submit("A")
    backfill(cluster)
    cluster.wait(8)
    assert clear(cluster, "node drained") == [[0, 1, 2, 2, 8, 9, 10]]


@pytest.mark.parametrize("was_refused", [False, True])
def test_a_lost_attempt_is_redelivered(driver: Driver, was_refused: bool) -> None:
    cluster = Cluster(driver, every_s=4, **HTTP)
    cluster.wait(4)
    if was_refused:
        cluster.refuse(429)
        cluster.wait(1)
    assert cluster.run(4).state is RunState.CLAIMED
    cluster.expire()
    cluster.wait(10 - was_refused)
    assert clear(cluster, "node down") == [[4, 12]]


def test_a_refused_redelivery_is_kept(driver: Driver) -> None:
    cluster = Cluster(driver, every_s=4, **HTTP)
    cluster.wait(4)
    cluster.send(c.Abandon, run_id=cluster.run(4).run_id, token=1, cause="lease_expired")
    cluster.status = 429
    cluster.wait(10)
    assert clear(cluster, "429") == [[4, 12]]


def test_a_call_that_was_never_sent_gives_way(driver: Driver) -> None:
    cluster = Cluster(driver, every_s=4, **HTTP)
    cluster.wait(4)
    cluster.open("n3", slots=1)
    cluster.refuse(0)
    cluster.expire("n2")
    cluster.send(c.Withdraw, run_id=cluster.run(4).run_id, token=2)
    cluster.renew("n3", draining=True)
    cluster.send(c.Withdraw, run_id=cluster.run(4).run_id, token=3)
    cluster.wait(4)
    assert (cluster.run(4).reason, [one.outcome for one in cluster.run(4).attempts]) == (OVERDUE, ["unreachable"])


@pytest.mark.parametrize("status", [0, 429])
def test_a_refused_retry_is_kept(driver: Driver, status: int) -> None:
    cluster = Cluster(driver, every_s=4, **HTTP)
    cluster.wait(4)
    cluster.finish(cluster.run(4), AttemptOutcome.FAILED)
    cluster.send(c.Release, run_id=cluster.run(4).run_id, token=1)
    cluster.status = status
    cluster.wait(10)
    assert sorted(second for together in clear(cluster, "429") for second in together) == [4, 12]


@pytest.mark.slow
@pytest.mark.parametrize(("status", "state"), [(429, RunState.SKIPPED), (503, RunState.DEAD)])
def test_a_run_in_a_long_backoff_gives_way_when_the_last_tick_is_due(driver: Driver, status: int, state: Any) -> None:
    cluster = Cluster(driver, every_s=20, max_retries=0, outage_retries=9, backoff_base_s=300, **HTTP)
    cluster.status = status
    cluster.wait(30)
    cluster.fire_last(1)
    cluster.wait(11, fires=False)
    assert cluster.run(20).state is state


def test_a_run_that_is_using_its_outage_retries_ends_dead(driver: Driver) -> None:
    cluster = Cluster(driver, every_s=4, max_retries=0, outage_retries=99, **HTTP)
    cluster.status = 503
    cluster.wait(10)
    assert clear(cluster, "429") == [[8]]
    assert (cluster.run(4).state, cluster.run(4).reason.partition(":")[0]) == (RunState.DEAD, "unavailable")


def test_the_node_runs_of_a_redriven_tick_are_kept(driver: Driver) -> None:
    cluster = Cluster(driver, every_s=4, all_nodes=True, run_on={"role": "none"})
    cluster.wait(4)
    assert cluster.run(4).state is RunState.DEAD
    cluster.edit(run_on={}, first_due_ms=ms(8))
    set_quota(cluster, 0)
    cluster.send(c.Redrive, run_id=cluster.run(4).run_id)
    cluster.wait(20)
    assert cluster.run(4).state is RunState.RUNNING


@pytest.mark.slow
def test_a_redrive_that_is_using_its_outage_retries_is_kept(driver: Driver) -> None:
    cluster = Cluster(driver, every_s=4, max_retries=0, outage_retries=99, **HTTP)
    cluster.status = 503
    cluster.wait(10)
    assert cluster.run(4).state is RunState.DEAD
    cluster.send(c.Redrive, run_id=cluster.run(4).run_id)
    cluster.wait(20)
    assert (cluster.run(4).state, cluster.run(4).outage_retries > 0) == (RunState.QUEUED, True)


# Catching up behind an overdue run


@pytest.mark.parametrize("overlap", ["skip", "queue_one", "replace"])
def test_ticks_behind_an_overdue_run_catch_up_whatever_the_overlap_policy(driver: Driver, overlap: str) -> None:
    cluster = obstructed(driver, "node down", every_s=4, misfire_policy="catch_up", overlap_policy=overlap)
    cluster.wait(14)
    assert clear(cluster, "node down") == one_by_one(4, 8, 12)


@pytest.mark.parametrize("name", ["node down", "one of all_nodes down"])
def test_the_window_applies_to_the_ticks_behind_an_overdue_run(driver: Driver, name: str) -> None:
    cluster = obstructed(driver, name, every_s=4, misfire_policy="catch_up", misfire_window_s=7)
    cluster.wait(18)
    assert clear(cluster, name) == one_by_one(4, 12, 16)
    assert cluster.skipped() == {8: "misfire: older than misfire_window_s"}


def test_catch_up_stops_firing_behind_an_overdue_run(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fire_module, "CATCH_UP_PARKED_MAX", 2)
    cluster = obstructed(driver, "node down", misfire_policy="catch_up")
    cluster.wait(10)
    assert clear(cluster, "node down") == [[1, 2, 3], *one_by_one(4, 5, 6)]
    assert (cluster.next_tick, cluster.skipped()) == (7, {})


def test_an_absent_node_does_not_stop_catch_up_on_the_others(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fire_module, "CATCH_UP_PARKED_MAX", 2)
    cluster = obstructed(driver, "one of all_nodes down", misfire_policy="catch_up", run_on={})
    cluster.wait(10)
    missed = tick(ms(11), runs=(c.FireRun(due_ms=ms(11), release_ms=ms(11), catch_up=True),))
    assert cluster.apply(fire(missed, now_ms=cluster.now_ms)).codes == ("ok",)


def test_the_backlog_of_an_absent_node_is_bounded(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scopes, "PARKED_MAX", 2)
    monkeypatch.setattr("statemachine.runs.overlap_policy.PARKED_MAX", 2)
    cluster = obstructed(driver, "one of all_nodes down", every_s=4, misfire_policy="catch_up")
    cluster.wait(18)
    assert clear(cluster, "one of all_nodes down") == one_by_one(4, 8, 12)
    assert str(cluster.skipped()[16]).startswith("overlap")


# Pauses


@pytest.mark.each_value_once
@pytest.mark.parametrize("name", ["node down", "no task worker", "paused group", "429", "one of all_nodes down"])
@pytest.mark.parametrize("overlap", ["allow", "skip"])
def test_a_resume_keeps_the_held_run(driver: Driver, name: str, overlap: str) -> None:
    cluster = obstructed(driver, name, every_s=4, overlap_policy=overlap)
    cluster.wait(5)
    cluster.send(c.PauseJob, job_id="A")
    cluster.wait(8, fires=False)
    assert clear(cluster, name) == []
    cluster.wait(18 - cluster.second, fires=False)
    paused = skipped(ms(8), ms(16), 3, "paused")
    cluster.send(c.ResumeJob, job_id="A", expected_version=2, first_due_ms=ms(20), skip=paused)
    assert cluster.drain() == [[4]]


@pytest.mark.parametrize(("jitter_s", "state"), [(90, RunState.CLAIMED), (91, RunState.SCHEDULED)])
@pytest.mark.parametrize("overlap", ["allow", "skip"])
def test_a_long_jitter_is_spent_on_a_timer(driver: Driver, overlap: str, jitter_s: int, state: RunState) -> None:
    cluster = Cluster(driver, jitter_s=3600, overlap_policy=overlap)
    cluster.open(ahead=9)
    run = c.FireRun(due_ms=ms(1), release_ms=ms(1 + jitter_s))
    cluster.apply(fire(replace(tick(ms(1), ms(10_000)), runs=(run,)), now_ms=cluster.now_ms))
    assert cluster.run(1).state is state


@pytest.mark.slow
def test_a_tick_that_waits_for_its_jitter_starts_with_the_edited_definition(driver: Driver) -> None:
    cluster = Cluster(driver, jitter_s=3600)
    run = c.FireRun(due_ms=ms(1), release_ms=ms(101))
    cluster.apply(fire(replace(tick(ms(1), ms(10_000)), runs=(run,)), now_ms=cluster.now_ms))
    cluster.wait(100, fires=False)
    cluster.edit(priority=9, first_due_ms=ms(10_000))
    assert cluster.held() == []
    cluster.wait(1, fires=False)
    assert [(second_of(run), run.priority) for run in cluster.held()] == [(1, 9)]


def test_a_tick_that_waits_for_its_jitter_hides_no_overdue_run(owned: Driver) -> None:
    first_ms, jittered_ms, last_ms = NOW_MS + 1000, NOW_MS + 2000, NOW_MS + 5000
    owned.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", max_concurrent=0)))
    owned.put("A", first_due_ms=first_ms, misfire_grace_s=1.0)
    owned.apply(fire(tick(first_ms, jittered_ms), tick(jittered_ms, last_ms, release_ms=NOW_MS + 3_600_000)))
    owned.apply(fire(tick(last_ms), now_ms=last_ms))
    states = [owned.run(run_id_of("A", due_ms)).state for due_ms in (first_ms, jittered_ms, last_ms)]
    assert states == [RunState.SKIPPED, RunState.SCHEDULED, RunState.QUEUED]
