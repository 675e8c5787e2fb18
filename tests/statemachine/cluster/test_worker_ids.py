"""The ids of teams' workers, including plain ones, and the reach of their reports."""

from collections.abc import Iterator
from typing import Any

import pytest

from chaos.fuzz import invariants
from statemachine.model.limits import NODE_LENGTH_MAX, TEAM_LENGTH_MAX
from statemachine.model.records import AttemptLease, RunState
from statemachine.model.targets import HttpTarget, KubernetesTarget
from statemachine.protocol import commands as c
from tests.support.node.rogue_worker import every_report
from tests.support.statemachine.driver import (
    NOW_MS,
    Driver,
    put_job,
)
from tests.support.statemachine.runs import claims, finish, manual, open_node, run_now
from tests.support.statemachine.workers import expire, from_worker, open_worker, renew_workers, worker_token

RUN = manual("A", "1")
REPORT: dict[str, Any] = {"now_ms": NOW_MS, "run_id": RUN, "token": 1, "started_ms": NOW_MS}
DETACH = c.Detach(**REPORT, left_ms=30_000, heartbeat_ms=30_000, backoff_ms=0)
LEASED = c.Start(**REPORT, lease=AttemptLease(length_ms=30_000))
REMOTE = c.Start(**REPORT, lease=AttemptLease(length_ms=30_000, remote="shop/a-1"))


@pytest.fixture
def cluster(driver: Driver) -> Iterator[Driver]:
    """A member without slots, the token W without a team, and the tokens A and V of the teams a and v."""
    open_node(driver, slots=0)
    driver.apply(worker_token(), worker_token("A", team="a"), worker_token("V", team="v"))
    yield driver
    invariants.check(driver)


@pytest.fixture
def old(cluster: Driver) -> Driver:
    """The same with two workers of teams that have plain ids, as after a conversion."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("statemachine.cluster.worker_sessions.worker_id", lambda name, *_: name)
        cluster.apply(open_worker("w1", token_id="V"), open_worker("w2", token_id="A"))
    return cluster


def codes(driver: Driver, *commands: c.Command) -> list[str]:
    return [reply.code for reply in driver.apply(*commands).replies]


@pytest.mark.parametrize(
    ("node", "token_id", "code"),
    [
        ("a/w1", "A", "ok"),
        ("a/n1", "A", "ok"),
        ("w1", "A", "node_taken"),
        ("v/w1", "A", "node_taken"),
        ("v/w1", "W", "node_taken"),
        ("a/v/w1", "A", "malformed"),
        ("/w1", "W", "malformed"),
    ],
)
def test_a_token_opens_only_ids_of_its_own_team(cluster: Driver, node: str, token_id: str, code: str) -> None:
    assert codes(cluster, open_worker(node, token_id=token_id)) == [code]


def test_the_longest_id_can_be_used_and_listed(cluster: Driver) -> None:
    team = "t" * TEAM_LENGTH_MAX
    first, second = (f"{team}/{'w' * (NODE_LENGTH_MAX - 1)}{number}" for number in (1, 2))
    cluster.apply(worker_token("T", team=team), put_job(team=team), open_worker(first, token_id="T"))
    assert claims(cluster.apply(run_now("A", "1"))) == [(first, RUN)]
    cluster.apply(open_worker(second, token_id="T"))
    with cluster.read_view() as view:
        assert [one.node for one in view.workers(first)] == [view.session(second).node] == [second]


@pytest.mark.each_value_once
@pytest.mark.parametrize("has_stopped", [False, True])
@pytest.mark.parametrize("report", [None, LEASED, DETACH, REMOTE], ids=["claimed", "started", "async", "kubernetes"])
def test_a_worker_of_the_same_name_gets_nothing_of_another_team(
    cluster: Driver, report: c.Command | None, has_stopped: bool
) -> None:
    target = KubernetesTarget(namespace="shop", job_template={}) if report is REMOTE else HttpTarget(url="http://a")
    cluster.apply(put_job(team="v", target=target), open_worker("v/w1", token_id="V"), run_now("A", "1"))
    assert report is None or codes(cluster, from_worker("v/w1", report, "V")) == ["ok"]
    if has_stopped:
        assert codes(cluster, from_worker("v/w1", expire("w1"), "V")) == ["ok"]
    before = cluster.run(RUN), cluster.table("workers")[b"v/w1"]
    assert claims(cluster.apply(open_worker("a/w1", 2, token_id="A"))) == []
    assert set(codes(cluster, *(from_worker("a/w1", one, "A") for one in every_report(RUN, 1, NOW_MS)))) == {
        "unknown_run"
    }
    assert codes(cluster, from_worker("a/w1", expire("v/w1"), "A")) == ["malformed"]
    assert cluster.apply(renew_workers("v/w1", token_id="A")).reply.codes == ("unknown_session",)
    assert (cluster.run(RUN), cluster.table("workers")[b"v/w1"]) == before


def test_a_token_with_tags_cannot_finish_an_asynchronous_run_under_a_reused_id(cluster: Driver) -> None:
    cluster.apply(put_job(), open_worker("w1"), run_now("A", "1"), worker_token("G", tags={"gpu": "1"}))
    cluster.apply(from_worker("w1", DETACH), renew_workers("w1", draining=True), expire("w1"))
    attack = open_worker("w1", 2, token_id="G"), from_worker("w1", finish(RUN), "G")
    assert codes(cluster, *attack) == ["ok", "unknown_run"]
    assert cluster.run(RUN).state is RunState.RUNNING


def test_one_team_cannot_use_up_the_workers_of_the_cluster(cluster: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.cluster.worker_sessions.WORKERS_MAX", 16)
    cluster.apply(worker_token("B", team="a"))
    flood = (open_worker(f"a/w{number}", token_id="AB"[number % 2]) for number in range(16))
    assert codes(cluster, *flood).count("ok") == 7
    assert codes(cluster, open_worker("v/w1", token_id="V"), open_worker("w1")) == ["ok", "ok"]


def test_a_worker_keeps_its_plain_id_and_attempts_until_it_is_forgotten(old: Driver) -> None:
    old.apply(put_job(team="v"), run_now("A", "1"))
    assert codes(old, from_worker("w1", LEASED, "V"), expire("w1")) == ["ok"] * 2
    assert codes(old, open_worker("v/w1", token_id="V"), open_worker("w1", 2, token_id="A")) == ["node_taken"] * 2
    assert claims(old.apply(open_worker("w1", 2, token_id="V"))) == [("w1", RUN)]
    forget = c.ForgetWorkers(now_ms=NOW_MS, sessions=(("w1", 2),))
    assert codes(old, from_worker("w1", finish(RUN), "V"), expire("w1", 2), forget) == ["ok"] * 3
    assert codes(old, open_worker("w1", 3, token_id="V"), open_worker("v/w1", token_id="V")) == ["node_taken", "ok"]


def test_workers_with_plain_ids_get_node_runs(old: Driver) -> None:
    old.apply(put_job(team="v", all_nodes=True), open_worker("w3"), open_worker("v/w4", token_id="V"))
    assert sorted(node for node, _ in claims(old.apply(run_now("A", "2")))) == ["v/w4", "w1", "w3"]
