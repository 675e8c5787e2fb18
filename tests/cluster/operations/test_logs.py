"""Following a run log from another node while the executing node is killed."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from bench.harness.api import Api, Json
from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, create, follower_of, http_target, until


class StreamingTarget:
    """A target that streams one line. The first attempt then hangs, and later attempts finish."""

    def __init__(self) -> None:
        self.url = ""

    async def handle(self, request: web.Request) -> web.StreamResponse:
        attempt = request.headers["Horae-Attempt"]
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(f"attempt {attempt} output\n".encode())
        if attempt == "1":
            await asyncio.Event().wait()
        return response


@pytest.fixture
async def target() -> AsyncIterator[StreamingTarget]:
    target = StreamingTarget()
    app = web.Application()
    app.router.add_post("/", target.handle)
    server = TestServer(app, shutdown_timeout=0.1)
    async with server:
        target.url = str(server.make_url("/"))
        yield target


@pytest.mark.long
async def test_run_log_can_be_followed_while_the_executing_node_is_killed(
    cluster: LocalCluster, api: Api, target: StreamingTarget
) -> None:
    """After the killed node restarts, its part of the log is readable from every node."""
    job = await create(
        api, "streams", schedule=RARE_SCHEDULE, target=http_target(target.url), backoff_base_s=1, lease_s=10
    )
    run = await api.call("POST", f"/v1/jobs/{job['job_id']}:run", json={})

    async def started() -> Json | None:
        found = await api.call("GET", f"/v1/runs/{run['run_id']}")
        return found if found["state"] == "running" else None

    holder = (await until("the run starts", started, 20))["node"]
    async with AsyncClient(cluster.urls[follower_of(cluster, holder)], retry_s=0) as client, asyncio.timeout(60):
        events = client.follow_log(run["run_id"])
        received = [await anext(events), await anext(events)]
        assert [(event.name, event.data["attempt"]) for event in received] == [("attempt", 1), ("log", 1)]
        await until("the log is on disk", lambda: has_live_log(cluster, holder), 20)
        await cluster.kill(holder)
        received += [event async for event in events]
    assert (
        "".join(event.data["text"] for event in received if event.name == "log")
        == "attempt 1 output\nattempt 2 output\n"
    )
    assert any(holder in event.data["detail"] for event in received if event.name == "notice")
    result = {"state": "succeeded", "attempt": 2, "outcome": "succeeded", "reason": None}
    assert received[-1].data == result | {"incomplete_attempts": [1]}
    cluster.start(holder)
    await cluster.wait_ready(holder)

    async def read() -> list[str] | None:
        texts = [await api.text(f"/v1/runs/{run['run_id']}/log?attempt=1", node=name) for name in cluster.places]
        return [text for _, text in texts] if {text for _, text in texts} == {"attempt 1 output\n"} else None

    await until("every node serves the first attempt's log", read, 20)


async def has_live_log(cluster: LocalCluster, name: str) -> bool:
    return any(file.stat().st_size for file in (cluster.places[name].data_dir / "logs" / "live").glob("*.head"))
