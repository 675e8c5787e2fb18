"""The cluster service. Multi-node cases are in tests/cluster."""

from pathlib import Path

import pytest

from node.base.clock import SystemClock
from node.interface.errors import Conflict, DiskFull, Invalid, NotFound, Unavailable
from node.session.alarms import alarm_of, record_alarm
from raftlog.base import errors as log_errors
from raftlog.base.interface import Damage
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request
from tests.support.node.remote_workers import open_member


async def test_only_node_cannot_be_drained(live: LiveNode) -> None:
    await live.wait_for_session()
    with pytest.raises(Conflict):
        await live.service.cluster.drain()
    assert not (await live.service.cluster.drain(undo=True)).draining


async def test_removing_a_worker_as_a_member_is_rejected(tmp_path: Path) -> None:
    async with open_member(tmp_path) as member:
        await member.start_worker("w1")
        with pytest.raises(NotFound, match=f"is a worker.*horae token revoke {member.token_id}"):
            await member.api.cluster.remove_member("w1")


async def test_status_includes_members_without_a_session(idle: LiveNode) -> None:
    view = await idle.service.cluster.status()
    (node,) = view.nodes
    assert (node.node, node.live, node.raft, node.role) == ("n1", False, "127.0.0.1:7101", "leader")
    assert node.applied_index == view.applied_index == 0
    assert idle.service.cluster.node_addresses() == {}


async def test_waiting_claims_are_exported(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.runner.attempts.Attempts.waiting", 3)
    assert b"horae_claims_waiting 3.0" in idle.service.cluster.metrics_text()[0]


async def test_metrics_have_their_documented_names(idle: LiveNode) -> None:
    await idle.service.jobs.create(job_request())
    body, content_type = idle.service.cluster.metrics_text()
    assert content_type.startswith("text/plain")
    text = body.decode()
    for name in (
        'horae_runs_total{outcome="succeeded"} 0.0',
        'horae_queue_depth{priority="5"} 0.0',
        "horae_jobs 1.0",
        'horae_jobs_by_health{health="new"} 1.0',
        'horae_jobs_by_health{health="failing"} 0.0',
        "horae_notifications_pending 0.0",
        "horae_notifications_sent_total 0.0",
        "horae_notifications_failed_total 0.0",
        "horae_due_not_queued 0.0",
        "horae_fenced_writes_total 0.0",
        "horae_lease_expired_total 0.0",
        "horae_raft_leader 1.0",
        "horae_lmdb_map_bytes 6.8719476736e+10",
        "horae_raft_applied_index 1.0",
        "# TYPE horae_run_start_delay_seconds histogram",
        'horae_running{kind="noop"} 0.0',
        'horae_executor_up{kind="http"} 1.0',
    ):
        assert name in text


async def test_node_is_not_ready_without_a_quorum_and_session(idle: LiveNode) -> None:
    assert "majority" in (idle.service.cluster.ready() or "")
    await idle.service.jobs.list()
    assert "session" in (idle.service.cluster.ready() or "")


@pytest.mark.slow
async def test_node_that_is_catching_up_says_so(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    errors = [log_errors.LogClosed(), *[log_errors.LogOverloaded("catching up")] * 2]

    async def read_index(*, timeout_s: float) -> int:
        raise errors.pop()

    monkeypatch.setattr(idle.log, "read_index", read_index)
    with pytest.raises(Unavailable, match="catching up"):
        await idle.service.jobs.list()
    await idle.node.runtime.probe.run()
    assert idle.service.cluster.ready() == "catching up"


async def test_leadership_transfer_reports_each_failure(idle: LiveNode) -> None:
    assert await idle.service.cluster.transfer_leadership(to="n1") == "n1"
    assert idle.log.transfers == [], "naming the leader changes nothing"
    with pytest.raises(Conflict, match="only member"):
        await idle.service.cluster.transfer_leadership()
    idle.log.members = ("n1", "n2")
    with pytest.raises(Unavailable):
        await idle.service.cluster.transfer_leadership()
    assert idle.log.transfers == [0]
    with pytest.raises(Invalid) as rejected:
        await idle.service.cluster.transfer_leadership(to="n9")
    assert [error.path for error in rejected.value.errors] == ["to"]
    idle.log.cut = log_errors.LogClosed()
    with pytest.raises(Unavailable):
        await idle.service.cluster.transfer_leadership()


async def test_low_disk_rejects_writes_except_deletes(idle: LiveNode) -> None:
    kept = (await idle.service.jobs.create(job_request("kept"))).job_id
    idle.log.disk_low = True
    with pytest.raises(DiskFull):
        await idle.service.jobs.create(job_request("new"))
    with pytest.raises(DiskFull):
        await idle.service.jobs.run_now(kept)
    await idle.service.jobs.delete(kept)
    assert (await idle.service.cluster.status()).nodes[0].disk_low
    assert b"horae_disk_low 1.0" in idle.service.cluster.metrics_text()[0]
    idle.log.disk_low = False
    await idle.service.jobs.create(job_request("new"))
    assert not (await idle.service.cluster.status()).nodes[0].disk_low
    text = idle.service.cluster.metrics_text()[0]
    assert b"horae_disk_low 0.0" in text
    assert b"horae_disk_free_bytes 5.36870912e+09" in text


async def test_node_with_low_disk_is_not_ready(live: LiveNode) -> None:
    await live.wait_for_session()
    assert live.service.cluster.ready() is None
    live.log.disk_low = True
    assert "too little disk space (5120 MiB" in (live.service.cluster.ready() or "")


async def test_alarm_is_cleared_only_after_the_rebuild(idle: LiveNode) -> None:
    cluster, damage = idle.service.cluster, Damage(5, "state table jobs: checksum mismatch")
    with pytest.raises(NotFound):
        await cluster.clear_alarm("n2")
    idle.log.damaged_peers["n2"] = damage
    assert (await cluster.status()).alarms == [alarm_of("n2", damage, rebuilt=False)]
    with pytest.raises(Conflict):
        await cluster.clear_alarm("n2")
    assert await record_alarm(idle.log, SystemClock(), alarm_of("n2", damage, rebuilt=True))
    idle.log.damaged_peers.clear()
    assert (await cluster.status()).alarms == [alarm_of("n2", damage, rebuilt=True)]
    await cluster.clear_alarm("n2")
    assert (await cluster.status()).alarms == []
