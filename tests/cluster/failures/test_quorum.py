"""Loss of the quorum, and recovery from it."""

import asyncio

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import create, leader_of, runs_of, until


@pytest.mark.long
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
