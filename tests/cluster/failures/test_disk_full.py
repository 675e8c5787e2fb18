"""A full disk on the leader affects only that node, until space is freed, and loses no acknowledged write."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, create, leader_of, runs_of, until
from tests.support.cluster.replicas import digests_at_one_index
from tests.support.raftlog.small_disk import SmallDisk

DISK_BYTES = 64 * 1024 * 1024
LOW_SPACE_BYTES = 1024 * 1024
"""Below the node's minimum free space, but enough for its commits until it notices."""
CREATORS = 6
RETRY_AFTER_S = 0.1
TAKEOVER_S = 40.0
"""Time allowed for the session to expire (6 s) and for other nodes to take over its work."""


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[dict[str, SmallDisk]]:
    mounted: dict[str, SmallDisk] = {}
    try:
        for name in ("n1", "n2", "n3"):
            mounted[name] = SmallDisk(tmp_path / name, DISK_BYTES)
        yield mounted
    finally:
        for disk in mounted.values():
            disk.close()


@pytest.fixture
async def cluster(tmp_path: Path, disks: dict[str, SmallDisk]) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path) as started:
        yield started


class Creators:
    """Clients that create jobs through each node and record the responses."""

    def __init__(self, api: Api, nodes: list[str]) -> None:
        self._api = api
        self.acknowledged: dict[str, set[str]] = {node: set() for node in nodes}
        self.rejected: dict[str, list[Json]] = {node: [] for node in nodes}
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.tasks = [asyncio.create_task(self._run(node, number)) for node in nodes for number in range(CREATORS)]

    async def _run(self, node: str, creator: int) -> None:
        number = 0
        while True:
            number += 1
            name = f"{node}-{creator}-{number}"
            body = {"name": name, "schedule": RARE_SCHEDULE, "target": {"type": "noop"}}
            status, response = await self._api.once("POST", "/v1/jobs", node=node, json=body)
            if status == 201:
                self.acknowledged[node].add(name)
            else:
                self.rejected[node].append(response)
                await asyncio.wait((self._ended,), timeout=RETRY_AFTER_S)

    async def wait_for_creates(self, nodes: list[str], count: int = 50) -> None:
        """Wait until each of `nodes` has acknowledged `count` more creates."""
        wanted = {node: len(self.acknowledged[node]) + count for node in nodes}

        async def poll() -> bool:
            return all(len(self.acknowledged[node]) >= least for node, least in wanted.items())

        await until(f"{count} more creates on each of {nodes}", poll, 30)

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)


@pytest.mark.long
async def test_full_disk_on_the_leader_loses_no_acknowledged_write(
    cluster: LocalCluster, api: Api, disks: dict[str, SmallDisk]
) -> None:
    ticking = (await create(api, "ticking", schedule="@every 1s", target={"type": "noop"}))["job_id"]
    full = await leader_of(api)
    others = [name for name in cluster.places if name != full]
    creators = Creators(api, list(cluster.places))
    await creators.wait_for_creates(list(cluster.places))
    disks[full].fill(leave_bytes=LOW_SPACE_BYTES)

    await until("a new leader is elected", lambda: leads_elsewhere(api, others), 15)
    await creators.wait_for_creates(others)
    body = {"name": "rejected", "schedule": RARE_SCHEDULE, "target": {"type": "noop"}}
    status, problem = await api.once("POST", "/v1/jobs", node=full, json=body)
    assert (status, problem["type"], problem["outcome"]) == (507, "urn:horae:error:disk-full", "definite")
    assert full in problem["detail"]
    status, text = await api.text("/readyz", node=full)
    assert status == 503
    assert "disk" in text
    before = len(await runs_of(api, ticking, "&state=succeeded"))
    await until("ticks continue", lambda: more_runs(api, ticking, before + 3), TAKEOVER_S)
    assert full in cluster.running, "the node exited"

    disks[full].free()
    await cluster.wait_ready(full)
    await creators.wait_for_creates(list(cluster.places))
    await creators.stop()
    assert {response["status"] for node in others for response in creators.rejected[node]} <= {503, 429}
    jobs = {job["name"] for job in await api.pages("/v1/jobs?limit=500")}
    assert set().union(*creators.acknowledged.values()) <= jobs
    assert "rejected" not in jobs
    digests = await digests_at_one_index(cluster, api)
    assert len(set(digests.values())) == 1


async def leads_elsewhere(api: Api, others: list[str]) -> bool:
    view = await api.call("GET", "/v1/cluster?consistency=local", node=others[0])
    return view["leader"] in others


async def more_runs(api: Api, job_id: str, count: int) -> bool:
    return len(await runs_of(api, job_id, "&state=succeeded")) >= count
