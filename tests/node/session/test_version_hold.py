"""`--hold-cluster-version` on three in-memory members, in virtual time."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from chaos.fuzz.cluster import MemoryNode
from node.interface.errors import UpgradeRequired
from scripts.next_build import NEXT_VERSION
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN
from statemachine.protocol.codec import decode_command
from statemachine.protocol.commands import OpenSession
from tests.support.next_version import NEWER_NOTIFY
from tests.support.node.jobs import job_request
from tests.support.node.leader import open_session
from tests.support.node.memory_cluster import NAMES, MemoryCluster
from tests.support.statemachine.driver import set_version

SETTLE_S = 15


@pytest.fixture
def cluster(tmp_path: Path, next_version: None) -> Iterator[MemoryCluster]:
    """Members that start with the hold when time first passes."""
    with closing(MemoryCluster(tmp_path)) as created:
        created.settings["hold_cluster_version"] = True
        yield created


@pytest.fixture
def held(cluster: MemoryCluster) -> MemoryCluster:
    set_version(cluster.machine, VERSION_MAX)
    cluster.run(SETTLE_S)
    return cluster


def restart(cluster: MemoryCluster, name: str, *, hold: bool) -> None:
    cluster.settings["hold_cluster_version"] = hold
    cluster.crash(name, 3)
    cluster.run(SETTLE_S)


def version_and_holders(cluster: MemoryCluster) -> tuple[int, list[str]]:
    status = cluster.call(lambda api: api.cluster.status())
    assert status is not None and {node.version for node in status.nodes} == {"0"}
    return status.cluster_version, status.cluster_version_held_by


@pytest.mark.slow
def test_version_rises_when_the_last_hold_is_released(held: MemoryCluster) -> None:
    for number, name in enumerate(NAMES):
        assert version_and_holders(held) == (VERSION_MAX, list(NAMES[number:]))
        restart(held, name, hold=False)
    assert version_and_holders(held) == (NEXT_VERSION, [])


@pytest.mark.slow
def test_member_that_is_down_keeps_its_hold(held: MemoryCluster) -> None:
    *others, last = NAMES
    for name in others:
        restart(held, name, hold=False)
    held.crash(last, 1000)
    held.run(60)
    assert held.read(lambda view: [one.node for one in view.sessions() if one.live]) == others
    assert version_and_holders(held) == (VERSION_MAX, [last])


def test_error_and_metric_show_the_hold(held: MemoryCluster) -> None:
    service = held.serving[0].node.service
    with pytest.raises(UpgradeRequired, match=f"held at {VERSION_MAX} by {', '.join(NAMES)}.*HORAE_HOLD_CLUSTER"):
        held.wait_for(service.jobs.create(job_request("new", notify=NEWER_NOTIFY)))
    assert b"\nhorae_cluster_version_holds 3.0" in service.cluster.metrics_text()[0]


def test_new_cluster_starts_at_the_newest_version(cluster: MemoryCluster) -> None:
    cluster.run(SETTLE_S)
    assert version_and_holders(cluster) == (NEXT_VERSION, [])
    nodes = cluster.call(lambda api: api.cluster.status()).nodes
    assert {(node.cluster_version_min, node.cluster_version_max) for node in nodes} == {(VERSION_MIN, NEXT_VERSION)}


def test_leader_holds_the_version_before_it_has_a_session(cluster: MemoryCluster) -> None:
    """A restored backup can have sessions without the hold."""
    set_version(cluster.machine, VERSION_MAX)
    for name, node in cluster.nodes.items():
        cluster.apply(node, open_session(name, version_max=NEXT_VERSION))
    cluster.run(SETTLE_S)
    assert version_and_holders(cluster) == (VERSION_MAX, list(NAMES))


def test_hold_that_loses_a_race_with_the_rise_is_dropped(held: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def raise_first(node: MemoryNode, command: bytes) -> bytes:
        if isinstance(decode_command(command), OpenSession):
            set_version(held.machine, NEXT_VERSION)
        return MemoryCluster.apply(held, node, command)

    monkeypatch.setattr(held, "apply", raise_first)
    restart(held, NAMES[1], hold=True)
    assert held.read(lambda view: view.session(NAMES[1])).version_max == NEXT_VERSION
