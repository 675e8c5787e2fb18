"""Operations that stop no node. The tests share one cluster, and each leaves it healthy."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator
from datetime import datetime

import pytest
import pytest_asyncio

from bench.harness.api import Api
from horae_sdk import AsyncClient, Refused
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import (
    RARE_SCHEDULE,
    api_time,
    create,
    final_runs_of,
    leader_of,
    runs_of,
    until,
    wait_balanced,
)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(root := tmp_path_factory.mktemp("healthy")) as started:
        async with Api(started.urls) as client:
            await wait_balanced(client)
        yield started
    assert [log for log in root.glob("*.log") if b"internal error in" in log.read_bytes()] == []


@pytest.mark.long
async def test_idle_cluster_keeps_its_leader_and_reports_one_status(cluster: LocalCluster, api: Api) -> None:
    before = await api.call("GET", "/v1/cluster")
    deadline = time.monotonic() + 8

    async def observed_long_enough() -> bool:
        view = await api.call("GET", "/v1/cluster")
        assert (view["leader"], view["term"]) == (before["leader"], before["term"])
        return time.monotonic() > deadline

    await until("eight seconds without an election", observed_long_enough, 15)
    views = [await api.call("GET", "/v1/cluster", node=name) for name in cluster.places]
    assert {view["node"] for view in views} == set(cluster.places)
    assert len({(view["cluster_id"], view["leader"], view["term"]) for view in views}) == 1
    for view in views:
        assert view["quorum"]
        assert {node["node"]: node["http"] for node in view["nodes"]} == {
            name: place.http for name, place in cluster.places.items()
        }
        assert sum(node["buckets"] for node in view["nodes"]) == 1024
        assert all(node["live"] for node in view["nodes"])
        assert [node["node"] for node in view["nodes"] if node["role"] == "leader"] == [view["leader"]]


@pytest.mark.long
async def test_leadership_transfer_loses_no_tick(cluster: LocalCluster, api: Api) -> None:
    """Send the request to a node that is neither the old nor the new leader."""
    leader = await leader_of(api)
    successor, third = (name for name in sorted(cluster.places) if name != leader)
    job = await create(api, "beat", schedule="@every 1s", target={"type": "noop"})
    await until("a first run", lambda: runs_of(api, job["job_id"], "&state=succeeded"), 10)
    status, response = await api.once("POST", "/v1/cluster:transfer", node=third, json={"to": successor})
    assert (status, response) == (200, {"leader": successor})
    assert await leader_of(api, other_than=leader) == successor
    transferred_at = api_time(time.time())

    async def later_runs() -> bool:
        return len(await runs_of(api, job["job_id"], f"&state=succeeded&from={transferred_at}")) >= 3

    await until("ticks after the transfer", later_runs, 15)
    runs = await final_runs_of(api, job["job_id"], f"&to={api_time(time.time())}")
    assert {run["state"] for run in runs} == {"succeeded"}
    dues_s = sorted(datetime.fromisoformat(run["due_at"]).timestamp() for run in runs)
    assert dues_s == [dues_s[0] + number for number in range(len(dues_s))], "a tick is missing or duplicated"


async def test_concurrent_creates_with_one_idempotency_key_create_one_job(cluster: LocalCluster, api: Api) -> None:
    job = {"name": "same", "schedule": RARE_SCHEDULE, "target": {"type": "noop"}, "idempotency_key": "same"}
    before = await api.pages("/v1/jobs")
    nodes = [name for name in cluster.places for _ in range(7)][:20]
    responses = await asyncio.gather(*(api.once("POST", "/v1/jobs", node=node, json=job) for node in nodes))
    assert Counter(status for status, _ in responses) == {201: 1, 200: 19}
    assert len({body["job_id"] for _, body in responses}) == 1
    assert [one["name"] for one in (await api.pages("/v1/jobs"))[len(before) :]] == ["same"]
    status, problem = await api.once("POST", "/v1/jobs", json=job | {"timeout_s": 5})
    assert (status, problem["status"], problem["outcome"]) == (409, 409, "definite")


async def test_leader_can_be_drained_and_undrained(cluster: LocalCluster, api: Api) -> None:
    async with AsyncClient(",".join(cluster.urls.values()), retry_s=0) as client:
        leader = (await client.cluster())["leader"]
        node = await client.drain(node=leader)
        assert (node["draining"], node["buckets"]) == (True, 0)
        assert (await client.cluster())["leader"] != leader
        job = await client.create_job({"name": "a", "schedule": "@every 1s", "target": {"type": "noop"}})
        await until("other nodes run the job", lambda: has_runs(client, job["job_id"]), 30)
        runs = (await client.runs(job["job_id"]))["items"]
        assert leader not in {run["node"] for run in runs}
        others = [name for name in cluster.places if name != leader]
        await client.drain(node=others[0])
        try:
            await client.drain(node=others[1])
        except Refused as error:
            assert error.status == 409
        else:
            raise AssertionError("the last working node was drained")
        for name in (leader, others[0]):
            assert not (await client.drain(node=name, undo=True))["draining"]
        await wait_balanced(api)


async def has_runs(client: AsyncClient, job_id: str) -> bool:
    runs = (await client.runs(job_id))["items"]
    return sum(run["state"] == "succeeded" for run in runs) >= 3
