"""Asynchronous completion does not depend on the node that called the target."""

from typing import Any

import pytest

from bench.harness.api import Api, Json
from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, create, http_target, until
from tests.support.cluster.sink import RecordedRequest, Sink


async def accept(request: RecordedRequest) -> int:
    return 202


@pytest.mark.long
async def test_async_run_completes_after_the_calling_node_is_killed(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    sink.respond, sink.headers = accept, {"Horae-Completion": "async"}
    job = await create(
        api, "long", schedule=RARE_SCHEDULE, timeout_s=600, target=http_target(f"{sink.url}/long", heartbeat_s=120)
    )
    run_id = (await api.call("POST", f"/v1/jobs/{job['job_id']}:run", json={}))["run_id"]

    async def show(node: str | None = None) -> Json:
        return await api.call("GET", f"/v1/runs/{run_id}", node=node)

    async def leased() -> Json | None:
        run = await show()
        return run if "lease_until" in run else None

    sender = (await until("the target holds the lease", leased, 15))["node"]
    await cluster.kill(sender)
    others = [name for name in cluster.places if name != sender]

    async def expired() -> bool:
        nodes = (await api.call("GET", "/v1/cluster", node=others[0]))["nodes"]
        return any(node["node"] == sender and not node["live"] for node in nodes)

    await until("the sender's session expires", expired, 30)
    run = await show(others[0])
    assert (run["state"], run["attempt"], run["fence_token"]) == ("running", 1, 1)

    async def report(call: str, node: str, **body: Any) -> tuple[int, Json]:
        return await api.once("POST", f"/v1/runs/{run_id}:{call}", node=node, json=body)

    [request] = sink.requests
    assert request.callback_url == f"{cluster.urls[sender]}/v1/runs/{run_id}"
    assert sorted(request.headers["Horae-Callback-Urls"].split()) == sorted(
        f"{url}/v1/runs/{run_id}" for url in cluster.urls.values()
    )
    async with AsyncClient.for_callback(request.headers) as target:
        await target.heartbeat_run(run_id, fence_token=request.token, progress="half")
    assert (await report("complete", others[1], fence_token=0, outcome="failed"))[0] == 409
    assert (await show(others[1]))["progress"] == "half"
    async with AsyncClient.for_callback(request.headers) as target:
        await target.complete_run(run_id, fence_token=request.token, outcome="succeeded", output="312 rows\n")
    for node in others:
        status, run = await report("complete", node, fence_token=1, outcome="succeeded", output="312 rows\n")
        assert (status, run["state"]) == (200, "succeeded")
        assert await api.text(f"/v1/runs/{run_id}/log", node=node) == (200, "312 rows\n")
    assert [(one["attempt"], one["node"], one["outcome"]) for one in run["attempts"]] == [(1, sender, "succeeded")]
    assert len(sink.requests) == 1
