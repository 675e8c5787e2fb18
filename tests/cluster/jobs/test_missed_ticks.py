"""A tick that a cluster pause skips is reported, and the reported command runs it once. On a real node."""

import json
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import api_time, create, http_target, runs_of, sleep_until, until
from tests.support.cluster.sink import Sink


async def open_webhook(stack: AsyncExitStack, events: list[Any]) -> str:
    """Start a receiver that appends to `events`, and return its URL."""

    async def handle(request: web.Request) -> web.Response:
        events.append(await request.json())
        return web.Response()

    app = web.Application()
    app.router.add_post("/hook", handle)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return f"http://127.0.0.1:{runner.addresses[0][1]}/hook"


@pytest.mark.long
async def test_a_tick_in_a_cluster_pause_is_reported_until_it_is_backfilled(tmp_path: Path, sink: Sink) -> None:
    async with LocalCluster(tmp_path, size=1) as cluster, Api(cluster.urls) as api, AsyncExitStack() as stack:
        events: list[Any] = []

        async def shell(script: str) -> str:
            return await docs_shell.run(script, tmp_path, cluster.urls["n1"])

        async def received() -> list[Any]:
            return events

        await api.call("POST", "/v1/cluster:pause", json={})
        notify, due_s = {"url": await open_webhook(stack, events)}, int(time.time()) + 4
        fields = {"schedule": "@every 1d", "starts_at": api_time(due_s), "misfire_grace_s": 1, "notify": notify}
        job = await create(api, "nightly report", target=http_target(sink.url), interval_mode="anchored", **fields)
        await sleep_until(due_s + 2)

        command = (await shell("horae cluster resume -o table")).splitlines()[-1].strip()
        assert command.startswith("horae job backfill 'nightly report' ")
        [event] = await until("a notification", received, 30)
        assert (event["type"], event["data"]["missed"]["commands"]) == ("job.unhealthy", [command])
        shown = await shell("horae job show 'nightly report' -o table")
        assert "late" in shown.split() and command in shown

        await shell(f"{command} --wait")
        [run] = await runs_of(api, job["job_id"], "&state=succeeded")
        assert [request.run_id for request in sink.requests] == [run["run_id"]]
        findings = json.loads(await shell("horae job explain 'nightly report' -o json"))["findings"]
        assert [finding["run_id"] for finding in findings if finding["code"] == "made_up"] == [run["run_id"]]
        assert not any(finding["commands"] for finding in findings)
        assert "1 backfilled" in await shell("horae verify --require-success -o table")
