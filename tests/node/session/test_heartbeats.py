"""Heartbeats of members, in the in-memory cluster on virtual time."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from chaos.fuzz.cluster import MemoryNode
from node.runner.attempts import Attempts
from raftlog.base.load import Load
from statemachine.model.records import Session
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import RenewSession, SuspectSession
from statemachine.queries.read_view import ReadView
from statemachine.queries.renewals import Renewals
from tests.support.node.memory_cluster import MemoryCluster

ENTRIES_PER_MINUTE_MAX = 10
"""An entry makes each member write about 90 KB, so this is 1.3 GB a day."""
_COUNTS = count()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[MemoryCluster]:
    with closing(MemoryCluster(tmp_path)) as started:
        started.run(6)
        yield started


def session(cluster: MemoryCluster, node: str = "n2") -> Session:
    found = cluster.read(lambda view: view.session(node))
    assert found is not None
    return found


@pytest.mark.slow
def test_an_idle_cluster_logs_few_entries_and_still_compares_its_replicas(cluster: MemoryCluster) -> None:
    index = cluster.index
    cluster.run(120)
    assert cluster.index - index <= 2 * ENTRIES_PER_MINUTE_MAX
    assert [(one.incarnation, one.live) for one in cluster.read(ReadView.sessions)] == [(1, True)] * 3
    assert all(check.matches and check.report.index > index for check in cluster.read(ReadView.replica_checks).values())


def test_a_suspect_member_recovers_through_a_log_that_takes_seconds(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = MemoryNode.propose

    async def propose(node: MemoryNode, data: bytes, **options: Any) -> bytes:
        await asyncio.sleep(4)
        return await original(node, data, **options)

    monkeypatch.setattr(MemoryNode, "propose", propose)
    suspect = SuspectSession(now_ms=cluster.now_ms, node="n2", incarnation=1, renewal=session(cluster).renewal)
    cluster.apply(cluster.nodes["n1"], encode_command(suspect))
    cluster.run(5)
    for _ in range(15):
        assert not session(cluster).suspect
        cluster.run(1)
    assert (session(cluster).incarnation, session(cluster).live) == (1, True)


def test_all_members_report_a_checkpoint_that_one_busy_member_starts(cluster: MemoryCluster) -> None:
    cluster.run(30)
    index = cluster.index
    for renewal in range(10_000, 10_008):
        fields: dict[str, Any] = {"applied_index": cluster.index, "digest": cluster.read(ReadView.digest_report)}
        command = RenewSession(now_ms=cluster.now_ms, node="n2", incarnation=1, renewal=renewal, **fields)
        cluster.apply(cluster.nodes["n2"], encode_command(command))
    cluster.run(1)
    checks = cluster.read(ReadView.replica_checks)
    assert checks["n1"].report.index == checks["n3"].report.index > index


@pytest.mark.parametrize(
    ("owner", "name", "busy"),
    [(Renewals, "has_maintenance", lambda *_: True), (Attempts, "__len__", lambda _: next(_COUNTS))],
)
def test_maintenance_runs_less_often_under_load_unless_results_pile_up(
    owner: type, name: str, busy: Any, cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def entries() -> int:
        index = cluster.index
        cluster.run(3)
        return cluster.index - index

    monkeypatch.setattr(owner, name, busy)
    assert entries() >= 15
    monkeypatch.setattr(MemoryNode, "load", Load(apply_lag_s=1))
    assert 3 <= entries() <= 6
    monkeypatch.setattr(ReadView, "rollup_backlog", lambda _: 10_000)
    assert entries() >= 15
