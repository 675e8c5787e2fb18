"""A pending notification survives the failure of the leader that was sending it."""

import asyncio
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from bench.harness.api import Api
from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from tests.support.alerts import mail_server
from tests.support.cluster.conditions import api_time, create, http_target, leader_of, until, wait_balanced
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


@pytest.mark.long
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


@pytest.mark.long
async def test_mail_has_the_output_of_members_and_workers_and_survives_a_failover(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        mail = await stack.enter_async_context(mail_server())
        cluster = await stack.enter_async_context(
            LocalCluster(tmp_path, flags=["--allow-commands"], environment={"HORAE_SMTP_URL": mail.url})
        )
        api = await stack.enter_async_context(Api(cluster.urls))
        client = await stack.enter_async_context(AsyncClient(",".join(cluster.urls.values()), retry_s=0))
        await wait_balanced(api)
        leader = await leader_of(api)
        follower = next(name for name in cluster.places if name != leader)
        await cluster.kill(follower)
        cluster.start(follower, flags=["--tag", f"at={follower}"])
        await cluster.wait_ready(follower)
        (tmp_path / "token").write_text((await client.create_token("w", role="worker"))["token"])
        cluster.start_worker("w1", tmp_path / "token", join=[follower], flags=["--allow-commands", "--tag", "at=w1"])
        await client.put_secret("word", "hunter2!", team="default")
        mail.is_refusing = True
        for node in (follower, "w1"):
            env = {"W": "${secret:word}"}
            target = {"type": "command", "argv": ["sh", "-c", f"seq 2000; echo from {node} $W"], "env": env}
            job = {"name": node, "schedule": "@every 9h", "target": target, "run_on": {"at": node}}
            notify = {"on": ["output"], "to": ["ops@example.com"]}
            await client.run_job((await client.create_job(job | {"notify": notify}))["job_id"])

        async def both_failed() -> bool:
            return all(job["notification_failures"] for job in (await client.jobs())["items"])

        async def both_arrived() -> bool:
            return len(mail.messages) == 2

        await until("both deliveries fail", both_failed, 60)
        await cluster.kill(await leader_of(api))
        mail.is_refusing = False
        await until("the new leader sends both messages", both_arrived, 60)
        for message in mail.messages:
            node = message["Subject"].split()[1].removeprefix("default/")
            lines = message.get_content().splitlines()
            assert f"Node: {node}" in lines and "1" in lines and lines[-1] == f"from {node} ***"
        assert not [name for name in cluster.places if "Traceback" in cluster.log_tail(name, lines=500)]
