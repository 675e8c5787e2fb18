"""The errors of failed writes."""

from contextlib import closing, suppress
from hashlib import sha256
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from node.interface.errors import DiskFull, OutcomeUnknown, Overloaded, TooLarge, Unavailable
from node.interface.shared_limit import TENANT, Tenant
from node.service.core.proposer import SLICE, in_slices
from raftlog.base import errors as log_errors
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request
from tests.support.node.memory_cluster import MemoryCluster


@pytest.fixture
async def started(idle: LiveNode) -> None:
    """Let the idle node confirm the quorum and learn the cluster's time, as opening a session does."""
    await idle.node.runtime.probe.barrier(1.0)
    skews = idle.node.runtime._skews
    skews.lead(skews.time_ms())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ahead_s", "is_accepted"), [(0, True), (-1, True), (-5, False), (8, False), (11, False), (7200, False)]
)
def test_write_to_a_starting_node_does_not_move_the_cluster_clock(
    tmp_path: Path, ahead_s: int, is_accepted: bool
) -> None:
    with closing(MemoryCluster(tmp_path)) as cluster:
        cluster.run(11)
        cluster.crash("n2", 1)
        cluster.nodes["n2"].clock.offset_s = ahead_s
        while (node := cluster.nodes["n2"].node) is None:
            cluster.run(0.0005)
        created = cluster.call(lambda _: node.service.jobs.create(job_request()))
        assert cluster.read(lambda view: view.clock_ms() or 0) < cluster.now_ms + 2000
        assert (created is not None) is is_accepted


@pytest.mark.slow
@pytest.mark.parametrize("downtime_s", [4, 9, 18])
def test_no_write_after_an_outage_is_dated_in_the_past(tmp_path: Path, downtime_s: int) -> None:
    """A job of a new team takes several steps, so the node can learn the time after it has stamped the request."""
    errors_ms = []

    async def create(number: int) -> None:
        node = cluster.nodes["n2"].node
        assert node is not None
        sent_ms, team = cluster.now_ms, sha256(bytes([number])).hexdigest()[:12]
        with suppress(Unavailable):
            job = await node.service.jobs.create(job_request(team=team))
            errors_ms.append(cluster.read(lambda view: view.job(job.job_id)).created_ms - sent_ms)

    with closing(MemoryCluster(tmp_path)) as cluster:
        cluster.run(6)
        cluster.latency_s = 0.02
        for name in cluster.nodes:
            cluster.crash(name, downtime_s)
        cluster.run(downtime_s + 0.01)
        for number in range(100):
            cluster.loop.create_task(create(number), context=cluster.nodes["n2"].process.context)
            cluster.run(0.02)
        cluster.run(3)
    assert len(errors_ms) >= 30 and min(errors_ms) >= 0, errors_ms


@pytest.mark.usefixtures("started")
@pytest.mark.parametrize(
    ("raised", "expected", "definite"),
    [
        (log_errors.OutcomeUnknown(), OutcomeUnknown, False),
        (log_errors.CommandTooLarge(), TooLarge, True),
        (log_errors.LogOverloaded(), Overloaded, True),
        (log_errors.DiskFull("the disks of n1 are nearly full"), DiskFull, True),
        (log_errors.LogClosed(), Unavailable, True),
    ],
)
async def test_failed_write_reports_whether_it_is_definite(
    idle: LiveNode, raised: log_errors.LogError, expected: type[Exception], definite: bool
) -> None:
    idle.log.cut = raised
    with pytest.raises(expected) as caught:
        await idle.service.jobs.create(job_request())
    assert getattr(caught.value, "definite", None) is definite


@pytest.mark.usefixtures("started")
async def test_oversized_job_gets_the_limit(idle: LiveNode) -> None:
    idle.log.cut = log_errors.CommandTooLarge()
    with pytest.raises(TooLarge, match="240 KiB"):
        await idle.service.jobs.create(job_request())


@pytest.mark.usefixtures("started")
@pytest.mark.parametrize("change", ["delete", "run now"])
async def test_failed_read_after_commit_is_an_unknown_outcome(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    """The quorum is lost between the commit and the read of its result."""
    job_id = (await idle.service.jobs.create(job_request())).job_id

    async def no_majority(*, timeout_s: float = 5.0) -> int:
        raise log_errors.NoQuorum

    monkeypatch.setattr(idle.log, "read_index", no_majority)
    with pytest.raises(OutcomeUnknown) as raised:
        await (idle.service.jobs.delete(job_id) if change == "delete" else idle.service.jobs.run_now(job_id))
    assert not raised.value.definite


async def test_each_tenant_has_its_own_flow_in_the_log(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idle.log, "propose", propose := AsyncMock(wraps=idle.log.propose))
    for name in "av":
        TENANT.set(Tenant(name))
        await idle.service.jobs.run_now((await idle.service.jobs.create(job_request(name=name))).job_id)
    assert {"a", "v"} <= {call.kwargs.get("flow") for call in propose.call_args_list}


@pytest.mark.usefixtures("started")
async def test_write_is_not_proposed_while_the_quorum_is_lost(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.session.quorum_probe.QUORUM_LOST_S", 0.0)
    idle.log.cut = log_errors.OutcomeUnknown()
    with pytest.raises(Unavailable, match="nothing was changed"):
        await idle.service.jobs.create(job_request())
    idle.log.cut = None
    await idle.service.jobs.create(job_request())


@pytest.mark.parametrize(("failing", "expected"), [(0, Unavailable), (SLICE, OutcomeUnknown)])
async def test_failure_after_an_applied_slice_is_not_definite(failing: int, expected: type[Exception]) -> None:
    async def propose(number: int) -> None:
        if number == failing:
            raise Unavailable

    with pytest.raises(expected):
        await in_slices(propose, range(SLICE + 1))
