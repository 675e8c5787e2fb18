"""Alerts from a failing run to the receiver, on an in-process node with the real API and CLI."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from click.testing import CliRunner, Result

from horae.cli.main import main
from horae_sdk import AsyncClient
from httpapi.app import build_app
from node.alerts.sender import AlertSender
from node.base.keyring import Keyring, KeyStore
from tests.support.alerts import PAGERDUTY, SLACK, TEAMS, TEAMS_HOST, MailServer, Services
from tests.support.examples import example_file
from tests.support.node.fixtures import CONFIG, LiveNode, open_node

pytestmark = pytest.mark.slow

PAGERDUTY_HOST = "events.pagerduty.com"


@dataclass
class Setup:
    """A running node, and the target of its jobs, which responds with `status`."""

    live: LiveNode
    client: AsyncClient
    address: str
    target_url: str = ""
    status: int = 500
    reason: str | None = None

    async def horae(self, *arguments: str) -> Result:
        return await asyncio.to_thread(CliRunner().invoke, main, [*arguments, "--server", self.address])

    async def until(self, condition: Callable[[], Any]) -> None:
        async with asyncio.timeout(60):
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(0.02)

    def tries(self) -> list[int]:
        """Return the number of failed tries of each pending notification."""
        with self.live.read_view() as view:
            return [notification.tries for notification in view.notifications_until(2**47 - 1)]

    async def respond(self, request: web.Request) -> web.Response:
        return web.Response(
            status=self.status, reason=self.reason, text=f"disk full\ntoken {request.headers.get('X-Token')}"
        )


@pytest.fixture
async def setup(tmp_path: Path, services: Services, mail: MailServer) -> AsyncIterator[Setup]:
    config = replace(CONFIG, keys=KeyStore(Keyring.of_secret(b"s" * 32)), public_url="https://horae.example")
    async with (
        open_node(tmp_path, config, alerts=AlertSender(services, mail.url)) as live,
        TestServer(build_app(live.service, node="n1")) as api,
        AsyncClient(address := f"http://127.0.0.1:{api.port}", retry_s=0) as client,
    ):
        found, app = Setup(live, client, address), web.Application()
        app.router.add_route("*", "/", found.respond)
        runtime = asyncio.create_task(live.node.runtime.run())
        async with TestServer(app) as target:
            found.target_url = str(target.make_url("/"))
            await live.wait_for_session()
            yield found
        live.node.runtime.stop()
        await runtime


async def test_example_alerts_every_destination_and_resolves_the_incident(
    setup: Setup, services: Services, mail: MailServer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    target = f"{setup.target_url}\n  headers: {{X-Token: '${{secret:token}}'}}"
    file = example_file("notifications", tmp_path, {"https://billing.example/report": target})
    for name, value in {"slack": f"{SLACK}\n", "teams": TEAMS, "pagerduty": PAGERDUTY, "token": "hunter2!"}.items():
        await setup.client.put_secret(name, value, team="default")
    assert (await setup.horae("job", "apply", "-f", str(file))).exit_code == 0
    [job] = (await setup.client.jobs())["items"]
    services.responses["hooks.slack.com"] = 500, "", {}
    run = await setup.client.run_job(job["job_id"])
    await setup.until(lambda: len(setup.tries()) == 1 and setup.tries()[0])

    link = f"https://horae.example/ui/runs/{run['run_id']}"
    chats = [services.bodies(host)[0].decode() for host in ("hooks.slack.com", TEAMS_HOST, PAGERDUTY_HOST)]
    for text in (mail.messages[0].get_content(), *chats):
        for part in ("notifications-example", "default", "HTTP 500", "n1", "disk full", "token ***", link):
            assert part in text
    shown = (await setup.horae("job", "show", "notifications-example", "-o", "table")).output
    assert "${secret:slack}: HTTP 500" in shown
    assert "SlackToken" not in caplog.text + shown

    services.responses.clear()
    setup.status = 200
    await setup.client.run_job(job["job_id"])
    await setup.until(
        lambda: len(mail.messages) == len(services.bodies(PAGERDUTY_HOST)) == 2 and 0 not in setup.tries()
    )
    assert [message["Subject"].split()[-1] for message in mail.messages] == ["failed", "recovered"]
    trigger, resolve = map(json.loads, services.bodies(PAGERDUTY_HOST))
    assert (trigger["event_action"], resolve["event_action"]) == ("trigger", "resolve")
    assert trigger["dedup_key"] == resolve["dedup_key"] and trigger["routing_key"] == "PagerDutyKey0123"
    assert (await setup.client.job(job["job_id"]))["notification_failures"] == []


async def test_error_page_is_not_quoted_by_default(setup: Setup, services: Services) -> None:
    setup.reason = "password hunter2"
    target = {"type": "http", "url": setup.target_url}
    job = {"name": "a", "schedule": "@every 9h", "target": target, "max_retries": 0, "notify": {"to": [SLACK]}}
    await setup.client.run_job((await setup.client.create_job(job))["job_id"])
    await setup.until(lambda: services.bodies("hooks.slack.com"))
    text = services.bodies("hooks.slack.com")[0].decode()
    assert "HTTP 500" in text and "disk full" not in text and "hunter2" not in text


@pytest.mark.long
async def test_retried_page_does_not_reopen_a_resolved_incident(setup: Setup, services: Services) -> None:
    await setup.client.put_team("default", {"notify": {"to": [PAGERDUTY]}})
    target = {"type": "http", "url": setup.target_url}
    job = await setup.client.create_job({"name": "a", "schedule": "@every 9h", "target": target, "max_retries": 0})
    services.responses[PAGERDUTY_HOST] = 503, "", {}
    await setup.client.run_job(job["job_id"])
    await setup.until(lambda: any(setup.tries()))
    setup.status = 200
    await setup.client.run_job(job["job_id"])
    await setup.until(lambda: len(setup.tries()) == 2 and all(setup.tries()))
    services.requests.clear()
    services.responses.clear()
    await setup.until(lambda: not setup.tries())
    assert [json.loads(body)["event_action"] for body in services.bodies(PAGERDUTY_HOST)] == ["resolve"]


async def test_notify_test_reports_each_destination(setup: Setup, services: Services, mail: MailServer) -> None:
    flags = ["--notify-to", "ops@example.com", "--notify-to", SLACK, "--notify-url", setup.target_url]
    assert (
        await setup.horae("job", "create", "--name", "a", "--schedule", "@every 9h", "--noop", *flags)
    ).exit_code == 0
    result = await setup.horae("notify", "test", "a", "-o", "table")
    webhook, address, slack = result.output.splitlines()
    assert result.exit_code == 1 and "failed: HTTP 500" in webhook and address == "ops@example.com: sent"
    assert slack.startswith("https://********") and slack.endswith(": sent")
    assert (len(mail.messages), len(services.requests)) == (1, 1)

    await setup.client.put_secret("local", "syslog://hunter2", team="default")
    result = await setup.horae("notify", "test", "--to", "${secret:local}")
    assert "is not a supported service" in result.output and "hunter2" not in result.output


async def test_apply_keeps_and_changes_urls(setup: Setup, tmp_path: Path) -> None:
    async def apply(*to: str) -> tuple[str, ...]:
        job = {"name": "a", "schedule": "@every 9h", "target": {"type": "noop"}, "notify": {"to": to}}
        (tmp_path / "a.json").write_text(json.dumps(job))
        result = await setup.horae("job", "apply", "-f", str(tmp_path / "a.json"))
        assert result.exit_code == 0 and "Token" not in result.output, result.output
        jobs = setup.live.service.jobs
        notify = jobs.with_credentials((await jobs.list()).items[0].job).notify
        return () if notify is None else notify.to

    await apply(SLACK, "mailtos://u:TokenOne@example.com")
    [job] = (await setup.client.jobs())["items"]
    to = job["notify"]["to"][0], "mailtos://u:TokenTwo@example.com"
    assert await apply(*to) == (SLACK, to[1])
