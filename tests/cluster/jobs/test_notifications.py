"""A pending notification survives the failure of the leader that was sending it."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from aiohttp import web

from bench.harness.api import Api
from bench.harness.local_cluster import LocalCluster
from tests.support.cluster.conditions import api_time, create, http_target, leader_of, until
from tests.support.cluster.sink import RecordedRequest, Sink


class AlertReceiver:
    """A webhook receiver that delays its responses until `released` is set."""

    def __init__(self) -> None:
        self.messages: list[tuple[str, Any]] = []
        self.received = asyncio.Event()
        self.released = asyncio.Event()
        self.url = ""

    async def open(self) -> web.AppRunner:
        app = web.Application()
        app.router.add_post("/hook", self._handle)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        self.url = f"http://127.0.0.1:{runner.addresses[0][1]}/hook"
        return runner

    async def _handle(self, request: web.Request) -> web.Response:
        self.messages.append((request.headers["webhook-id"], await request.json()))
        self.received.set()
        await self.released.wait()
        return web.Response()


async def fail(request: RecordedRequest) -> int:
    return 500


async def test_notification_is_resent_when_the_leader_dies_while_sending_it(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    alerts = AlertReceiver()
    runner = await alerts.open()
    sink.respond = fail
    job = await create(
        api,
        "doomed",
        run_at=api_time(time.time() + 1),
        target=http_target(sink.url),
        max_retries=0,
        notify={"url": alerts.url, "on": ["dead"]},
    )
    async with asyncio.timeout(30):
        await alerts.received.wait()
    leader = await leader_of(api)
    await cluster.kill(leader)
    alerts.released.set()
    successor = await leader_of(api, other_than=leader)

    async def resent() -> bool:
        return len(alerts.messages) > 1

    await until("the new leader resends the notification", resent, 30)
    assert len({message_id for message_id, _ in alerts.messages}) == 1
    assert all(message["type"] == "run.dead" for _, message in alerts.messages)
    assert alerts.messages[0][1]["data"]["job_id"] == job["job_id"]

    async def none_pending() -> bool:
        return "horae_notifications_pending 0.0" in (await api.text("/metrics", node=successor))[1]

    await until("no notification is pending", none_pending, 30)
    await runner.cleanup()
