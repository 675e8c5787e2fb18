"""The notifier: at-least-once delivery, signing, secrets and concurrency limits."""

import asyncio
import base64
import hmac
import logging
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from node.alerts.message import Message
from node.alerts.sender import AlertSender
from node.base.isolation import error_counts
from node.base.keyring import Keyring, KeyStore
from node.leader.notifier import ALERTS_MAX, DELIVERIES_MAX, RECEIVER_MAX
from node.service.secrets import SecretRequest
from raftlog.base.errors import NoQuorum, OutcomeUnknown
from raftlog.base.interface import Role
from tests.support.marks import long_cases
from tests.support.node.fixtures import CONFIG, LiveNode, open_node
from tests.support.node.leader import URL, create_dead_runs, open_session
from tests.support.node.notifier import Receiver, loop_of, outbox, run_step

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"


async def test_notification_is_signed_on_every_try(idle: LiveNode) -> None:
    """The signature follows the Standard Webhooks specification."""
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    create_dead_runs(idle, "A", secret=SECRET)
    receiver.error = "not now"
    await run_step(loop)
    idle.clock.ahead_s += 60
    await run_step(loop)
    (_, _, first), (_, _, second) = receiver.messages
    for (_, raw), headers in zip(receiver.raw, (first, second), strict=True):
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + raw
        expected = base64.b64encode(hmac.digest(base64.b64decode(SECRET[6:]), signed, "sha256")).decode()
        assert headers["webhook-signature"] == f"v1,{expected}"
    assert first["webhook-timestamp"] != second["webhook-timestamp"]
    assert first["webhook-id"] == second["webhook-id"]
    assert SECRET not in repr(outbox(idle))


async def test_notification_is_unsigned_without_a_signing_secret(idle: LiveNode) -> None:
    receiver = Receiver()
    create_dead_runs(idle, "A")
    await run_step(loop_of(idle, receiver))
    assert "webhook-signature" not in receiver.messages[0][2]


async def test_dead_run_is_notified_once_and_leaves_the_outbox(idle: LiveNode) -> None:
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    create_dead_runs(idle, "A")
    await run_step(loop)
    await run_step(loop)
    [(url, body, headers)] = receiver.messages
    assert url == URL
    assert body["type"] == "run.dead"
    data = body["data"]
    assert isinstance(data, dict)
    assert (data["job_name"], data["team"], data["reason"], data["consecutive_failures"]) == ("job A", "t", "failed", 1)
    assert data["run_url"] is None
    assert headers["webhook-id"].startswith(str(data["run_id"]))
    assert abs(int(headers["webhook-timestamp"]) - idle.clock.wall_ms() / 1000) < 60
    assert outbox(idle) == []


async def test_notification_links_to_the_run_under_the_public_url(idle: LiveNode) -> None:
    receiver = Receiver()
    loop = loop_of(idle, receiver, replace(CONFIG, public_url="https://example.com/horae"))
    create_dead_runs(idle, "A")
    await run_step(loop)
    data = receiver.messages[0][1]["data"]
    assert isinstance(data, dict)
    assert data["run_url"] == f"https://example.com/horae/ui/runs/{data['run_id']}"


async def test_failed_delivery_is_retried_with_the_same_id(idle: LiveNode) -> None:
    receiver = Receiver()
    receiver.error = "HTTP 503"
    loop = loop_of(idle, receiver)
    create_dead_runs(idle, "A")
    await run_step(loop)
    await run_step(loop)
    assert len(receiver.messages) == 1
    [notification] = outbox(idle)
    assert (notification.tries, notification.error) == (1, "HTTP 503")
    idle.clock.ahead_s = 6.0
    receiver.error = None
    await run_step(loop)
    assert len(receiver.messages) == 2 and len(set(receiver.ids())) == 1
    assert outbox(idle) == []


async def test_delivery_is_repeated_if_its_result_is_not_committed(idle: LiveNode) -> None:
    """The same happens if the leader dies between sending and committing."""
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    create_dead_runs(idle, "A")
    idle.log.cut = NoQuorum()
    await run_step(loop)
    assert len(outbox(idle)) == 1
    idle.log.cut = None
    await run_step(loop_of(idle, receiver))
    assert len(receiver.messages) == 2 and len(set(receiver.ids())) == 1
    assert outbox(idle) == []


async def test_follower_sends_no_notifications(idle: LiveNode) -> None:
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    create_dead_runs(idle, "A")
    idle.log.role = Role.FOLLOWER
    await run_step(loop)
    assert receiver.messages == []


async def test_hanging_receiver_does_not_block_others(idle: LiveNode) -> None:
    receiver = Receiver()
    loop = loop_of(idle, receiver)
    create_dead_runs(idle, *(f"S{number}" for number in range(RECEIVER_MAX + 3)), url="http://slow.example/")
    create_dead_runs(idle, "Q")
    receiver.open.clear()
    loop.step()
    loop.step()
    await asyncio.sleep(0)
    urls = [url for url, _, _ in receiver.messages]
    assert (urls.count("http://slow.example/"), urls.count(URL)) == (RECEIVER_MAX, 1)
    receiver.open.set()
    await loop._tasks.wait_idle()
    await run_step(loop)
    assert len(receiver.messages) == RECEIVER_MAX + 4
    assert outbox(idle) == []


@pytest.mark.slow
async def test_concurrent_deliveries_are_bounded(idle: LiveNode) -> None:
    receiver = Receiver()
    receiver.open.clear()
    loop = loop_of(idle, receiver)
    for number in range(DELIVERIES_MAX + 2):
        create_dead_runs(idle, f"J{number}", url=f"http://{number}.example/", team=f"t{number}")
    loop.step()
    await asyncio.sleep(0)
    assert len(receiver.messages) == DELIVERIES_MAX
    receiver.open.set()
    await loop._tasks.wait_idle()
    await run_step(loop)
    assert outbox(idle) == []


async def test_delivery_interrupted_by_shutdown_stays_in_the_outbox(idle: LiveNode) -> None:
    receiver = Receiver()
    receiver.open.clear()
    loop = loop_of(idle, receiver)
    create_dead_runs(idle, "A")
    work = asyncio.create_task(loop.run())
    await receiver.received.wait()
    work.cancel()
    await asyncio.wait([work])
    await loop._tasks.wait_idle()
    assert len(outbox(idle)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, *long_cases(2, 3, 4)])
async def test_no_notification_is_lost_across_crashes_and_lost_responses(idle: LiveNode, seed: int) -> None:
    """Each notification is delivered at least once, always with the same id, and the outbox ends up empty."""
    rng, receiver = Random(seed), Receiver()
    names = [f"J{number}" for number in range(12)]
    create_dead_runs(idle, *names)
    loop = loop_of(idle, receiver)
    taken: set[str] = set()
    for _ in range(40):
        seen = len(receiver.messages)
        receiver.error = rng.choice((None, "HTTP 503"))
        idle.log.cut = rng.choice((None, None, NoQuorum()))
        idle.log.error_after_apply = rng.choice((None, OutcomeUnknown()))
        idle.clock.ahead_s += rng.choice((0.0, 1.0, 3600.0))
        await run_step(loop)
        if receiver.error is None:
            taken.update(receiver.ids()[seen:])
        if rng.random() < 0.3:
            loop = loop_of(idle, receiver)  # A new leader takes over.
    idle.log.cut = idle.log.error_after_apply = receiver.error = None
    idle.clock.ahead_s += 7200.0
    while outbox(idle):
        seen = len(receiver.messages)
        await run_step(loop_of(idle, receiver))
        taken.update(receiver.ids()[seen:])
    assert {message_id.split("-")[1].split(".")[0] for message_id in taken} == set(names)
    assert len(taken) == len(names)


@pytest.mark.slow
async def test_hanging_receivers_of_one_team_leave_capacity_for_others(idle: LiveNode) -> None:
    receiver = Receiver()
    for number in range(DELIVERIES_MAX):
        create_dead_runs(idle, f"A{number}", url=f"http://hang{number}.example/")
    create_dead_runs(idle, "B", team="other")
    await run_step(loop_of(idle, receiver))
    assert (len(receiver.messages), receiver.messages[-1][0]) == (DELIVERIES_MAX // 2 + 1, URL)


async def test_internal_error_affects_only_one_notification(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    class Buggy(Receiver):
        async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
            assert url == URL
            return None

    monkeypatch.setitem(error_counts, "notification", 0)
    create_dead_runs(idle, "A", url="http://u:p[@[::1]:9/")
    create_dead_runs(idle, "B")
    await run_step(loop_of(idle, Buggy()))
    assert [(notification.job_id, notification.tries) for notification in outbox(idle)] == [("A", 1)]
    assert error_counts["notification"] == 1


WITH_CLUSTER_SECRET = replace(CONFIG, keys=KeyStore(Keyring.of_secret(b"s" * 32)))
VALUE = "hunter2/and more"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LiveNode]:
    async with open_node(tmp_path, WITH_CLUSTER_SECRET) as created:
        yield created


async def test_url_and_signing_secret_are_resolved_from_team_secrets(node: LiveNode) -> None:
    receiver = Receiver()
    await node.service.secrets.put("path", SecretRequest(value=VALUE, team="t"))
    await node.service.secrets.put("sign", SecretRequest(value="x" * 32, team="t"))
    create_dead_runs(node, "A", url="http://alerts.example/${secret:path}", secret="${secret:sign}")
    await run_step(loop_of(node, receiver, WITH_CLUSTER_SECRET))
    [(url, _, headers)] = receiver.messages
    assert url == "http://alerts.example/hunter2/and%20more"
    assert headers["webhook-signature"].startswith("v1,")
    assert outbox(node) == []


async def test_delivery_error_is_masked(node: LiveNode, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    receiver = Receiver()
    receiver.error = "HTTP 302 Found to http://alerts.example/hunter2/and%20more/x: not followed"
    await node.service.secrets.put("path", SecretRequest(value=VALUE, team="t"))
    create_dead_runs(node, "A", url="http://alerts.example/${secret:path}")
    await run_step(loop_of(node, receiver, WITH_CLUSTER_SECRET))
    [notification] = outbox(node)
    assert notification.error == "HTTP 302 Found to http://alerts.example/***/x: not followed"
    assert notification.url == "http://alerts.example/${secret:path}"
    assert "hunter2" not in caplog.text
    assert b"hunter2" not in b"".join(node.log.commands)


@pytest.mark.parametrize(("value", "error"), [(None, "secret set sign --team t"), ("short", "signing_secret")])
async def test_missing_or_invalid_secret_fails_the_try_and_is_retried(
    node: LiveNode, value: str | None, error: str
) -> None:
    receiver = Receiver()
    if value is not None:
        await node.service.secrets.put("sign", SecretRequest(value=value, team="t"))
    create_dead_runs(node, "A", secret="${secret:sign}")
    loop = loop_of(node, receiver, WITH_CLUSTER_SECRET)
    await run_step(loop)
    assert receiver.messages == []
    [notification] = outbox(node)
    assert error in (notification.error or "")
    await node.service.secrets.put("sign", SecretRequest(value="x" * 32, team="t"))
    node.clock.ahead_s += 60
    await run_step(loop)
    assert len(receiver.messages) == 1 and outbox(node) == []


class StuckAlerts(AlertSender):
    """A sender that never finishes for Slack, and succeeds at once for anything else."""

    def __init__(self) -> None:
        super().__init__()
        self.started: list[tuple[str, str]] = []

    async def send(self, destination: str, message: Message) -> str | None:
        self.started.append((message.facts["Team"], destination))
        if destination.startswith("slack"):
            await asyncio.Event().wait()
        return None


async def test_stuck_destinations_delay_neither_other_destinations_nor_other_teams(idle: LiveNode) -> None:
    idle.log.apply([open_session("n1", now_ms=idle.clock.wall_ms())])
    create_dead_runs(idle, *"ABCDE", url="", to=tuple(f"slack://a/b/{number}" for number in range(10)), team="hostile")
    create_dead_runs(idle, *"GHIJK", to=("slack://a/b/stuck", "ops@example.com"))
    receiver, alerts = Receiver(), StuckAlerts()
    loop = loop_of(idle, receiver, alerts=alerts)
    running = asyncio.create_task(loop.run())
    await idle.wait_until(
        lambda: (len(receiver.messages), alerts.started.count(("t", "ops@example.com"))) == (5, 5) or None
    )
    assert [team for team, _ in alerts.started].count("hostile") == ALERTS_MAX // 2
    running.cancel()
    await asyncio.wait([running])
    await loop._tasks.wait_idle()


async def test_notification_from_a_false_future_is_delivered(idle: LiveNode) -> None:
    create_dead_runs(idle, "A")
    idle.clock.ahead_s -= 86_400
    receiver = Receiver()
    await run_step(loop_of(idle, receiver))
    assert len(receiver.messages) == 1
