"""Every member gives the same findings, names the right node, and clears them after healing."""

import json
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from node.interface.explanations import warning
from node.runtime import STARTING_S
from node.session.conditions import REPORT_KEPT_S, REPORT_WHILE_STARTING_S
from raftlog.base.interface import NOTES
from statemachine.model.job_spec import JobRequest, Notify
from statemachine.model.targets import HttpTarget
from tests.support.node.fixtures import CONFIG, open_node
from tests.support.node.memory_cluster import MemoryCluster

pytestmark = pytest.mark.slow
LOCAL = warning("disk_low", "Low.", "Free it.", "n3")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[MemoryCluster]:
    with closing(MemoryCluster(tmp_path)) as cluster:
        assert agreed(cluster, 5) == set()
        yield cluster


def agreed(cluster: MemoryCluster, after_s: float) -> set[tuple[str, str | None]]:
    """Return the code and node of each finding. All members must give the same ones, and promptly."""
    cluster.run(after_s)
    asked_s = cluster.now_s
    first, *others = [cluster.wait_for(one.node.service.diagnosis.get()).findings for one in cluster.serving]
    assert all(other == first for other in others) and cluster.now_s - asked_s < 1
    return {(one.code, one.node) for one in first}


@pytest.mark.parametrize("code", ["disk_low", "of_a_later_release"])
def test_local_condition_reaches_a_member_without_a_connection(cluster: MemoryCluster, code: Any) -> None:
    publish, found = cluster.nodes["n2"].publish, [warning(code, "Bad.", "Fix it.", "n3")]

    def unless_from_n3(topic: str, index: int, bodies: Sequence[bytes]) -> None:
        if topic != NOTES or msgspec.msgpack.decode(bodies[0])[0] != "n3":
            publish(topic, index, bodies)

    cluster.nodes["n2"].publish = unless_from_n3
    cluster.nodes["n3"].node.runtime.conditions.add(lambda: found)
    assert agreed(cluster, 5) == {(code, "n3")}
    found.clear()
    assert agreed(cluster, 5) == set()


def test_members_fail_and_return(cluster: MemoryCluster) -> None:
    cluster.nodes["n3"].node.runtime.conditions.add(lambda: [LOCAL])
    assert agreed(cluster, 3) == {("disk_low", "n3")}
    cluster.crash("n3", 25)
    assert agreed(cluster, REPORT_KEPT_S + 5) == {("member_down", "n3"), ("quorum_at_risk", None)}
    cluster.crash("n2", 12)
    assert agreed(cluster, 8) == {("no_quorum", "n1"), ("member_down", "n2"), ("member_down", "n3")}
    assert agreed(cluster, 15) == set()


def test_restart_of_all_members_is_one_cause(cluster: MemoryCluster) -> None:
    request = JobRequest(name="steady", schedule="@every 1s", target=HttpTarget(url="http://target/1"))
    cluster.call(lambda api: api.jobs.create(request))
    cluster.run(2)
    for name in cluster.nodes:
        cluster.crash(name, 20)
    cluster.run(20 + REPORT_WHILE_STARTING_S)
    roots: list[set[str]] = []
    for _ in range(40):
        cluster.run(0.2)
        findings = cluster.wait_for(cluster.nodes["n1"].node.service.diagnosis.get()).findings
        roots.append({one.code for one in findings if one.caused_by is None})
    assert roots[0] == {"cluster_starting"} and "cluster_starting" not in roots[-1]
    assert all(codes in ({"cluster_starting"}, {"outage"}, set()) for codes in roots)


def test_start_explains_nothing_for_long(cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.runner.runner.Runner.has_had_session", False)
    assert agreed(cluster, 3) == {("cluster_starting", None)}
    assert agreed(cluster, STARTING_S) == set()


def test_setting_that_one_member_has_is_reported(cluster: MemoryCluster) -> None:
    cluster.nodes["n1"].node.runtime.conditions.settings["--sso-config"] = "a"
    assert agreed(cluster, 3) == {("settings_differ", None)}
    for one in cluster.serving:
        one.node.runtime.conditions.settings["--sso-config"] = "a"
    assert agreed(cluster, 3) == set()


def test_rise_of_a_counter_is_reported_for_a_while(cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.session.conditions.COUNTED_S", 6)
    events = ["before the start"]
    cluster.nodes["n3"].node.runtime.conditions.add_counter(events.__len__, LOCAL)
    assert agreed(cluster, 3) == set()
    events.append("now")
    assert agreed(cluster, 3) == {("disk_low", "n3")}
    assert agreed(cluster, 8) == set()


def test_jobs_whose_machine_is_gone_notify_late(cluster: MemoryCluster) -> None:
    common: dict[str, Any] = {"schedule": "@every 10s", "run_on": {"host": "n3"}, "misfire_grace_s": 5}
    common |= {"target": HttpTarget(url="http://target/1"), "notify": Notify(url="http://hook", on=("late",))}
    jobs: dict[str, Any] = {
        "skip": {},
        "once": {"misfire_policy": "run_once"},
        "deadline": {"start_deadline_s": 2},
        "everywhere": {"all_nodes": True},
    }
    for name, fields in jobs.items():
        request = JobRequest(name=name, **common, **fields)
        cluster.wait_for(cluster.nodes["n1"].node.service.jobs.create(request))
    cluster.crash("n3", 1000)
    assert ("jobs_late", None) in agreed(cluster, 40)
    assert {json.loads(one.body)["data"]["job_name"] for one in cluster.notifications} == set(jobs)


@pytest.mark.parametrize("cause", ["unavailable", "paused"])
def test_late_starts_after_an_outage_are_its_consequence(cluster: MemoryCluster, cause: str) -> None:
    request = JobRequest(name="steady", schedule="@every 1s", target=HttpTarget(url="http://target/1"))
    cluster.call(lambda api: api.jobs.create(request))
    cluster.run(2)
    if cause == "paused":
        cluster.call(lambda api: api.pause.pause())
        cluster.run(45)
        cluster.call(lambda api: api.pause.resume())
    else:
        for name in cluster.nodes:
            cluster.crash(name, 45)
        cluster.run(45)
    assert agreed(cluster, 8) == {("outage", None), ("started_late", None)}
    outage, late = cluster.wait_for(cluster.nodes["n1"].node.service.diagnosis.get()).findings
    assert cause in outage.message and late.caused_by == outage.key


async def test_a_node_reports_a_retention_that_is_not_the_default(tmp_path: Path) -> None:
    async with open_node(tmp_path, replace(CONFIG, runs_keep_days=400)) as node:
        assert node.node.runtime.conditions.settings == {"--keep-days": "400"}
