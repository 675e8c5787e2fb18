"""Quorum loss, the cluster status and leadership transfer."""

from __future__ import annotations

import asyncio
import time
from datetime import datetime

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import api_time, create, final_runs_of, leader_of, runs_of, until


async def test_minority_acknowledges_no_write_and_recovers(cluster: LocalCluster, api: Api) -> None:
    before = await create(api, "before", schedule="@every 1d", target={"type": "noop"})
    leader = await leader_of(api)
    survivor, *dead = (leader, *(name for name in cluster.places if name != leader))
    await cluster.kill(*dead)

    body = {"name": "during", "schedule": "@every 1s", "target": {"type": "noop"}, "idempotency_key": "during"}
    # Requests without a quorum wait for their timeouts, so they run concurrently.
    early_write = asyncio.create_task(api.once("POST", "/v1/jobs", node=survivor, json=body))
    await until("the node is not ready", lambda: responds_with(api, survivor, "/readyz", 503), 15)
    _, reason = await api.once("GET", "/readyz", node=survivor)
    assert reason["detail"]
    late_write = asyncio.create_task(
        api.once("POST", "/v1/jobs", node=survivor, json=body | {"name": "x", "idempotency_key": "x"})
    )
    assert await responds_with(api, survivor, "/healthz", 200)
    assert await responds_with(api, survivor, f"/v1/jobs/{before['job_id']}", 503), (
        "a linearizable read without a majority"
    )
    assert await responds_with(api, survivor, f"/v1/jobs/{before['job_id']}?consistency=local", 200)
    for status, problem in await asyncio.gather(early_write, late_write):
        assert (status, problem["status"]) == (503, 503)
        assert problem["outcome"] in ("definite", "indefinite")

    cluster.start(dead[0])
    await cluster.wait_ready(survivor, dead[0])
    during = await api.call("POST", "/v1/jobs", json=body)
    await until("the job runs", lambda: succeeded(api, during["job_id"]), 20)
    assert [job["name"] for job in await api.pages("/v1/jobs?limit=500")].count("during") == 1
    assert (await api.call("GET", f"/v1/jobs/{before['job_id']}"))["version"] == 1


async def responds_with(api: Api, node: str, path: str, status: int) -> bool:
    found, _ = await api.once("GET", path, node=node)
    return found == status


async def succeeded(api: Api, job_id: str) -> bool:
    return any(run["state"] == "succeeded" for run in await runs_of(api, job_id))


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
