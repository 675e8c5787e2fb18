"""Receivers of notifications may be told by secrets of the job's team: in the url's path, and to sign with."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from node.interface import SecretRequest
from tests.node.leader.test_delivery import Receiver, create_dead_runs, loop_of, outbox, run_step
from tests.support.node.fixtures import CONFIG, LiveNode, made_node

WITH_CLUSTER_SECRET = replace(CONFIG, cluster_secret=b"s" * 32)
VALUE = "hunter2/and more"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LiveNode]:
    async with made_node(tmp_path, WITH_CLUSTER_SECRET) as made:
        yield made


async def test_url_and_signing_secret_are_resolved_from_team_secrets(node: LiveNode) -> None:
    receiver = Receiver()
    await node.service.put_secret("path", SecretRequest(value=VALUE, team="t"))
    await node.service.put_secret("sign", SecretRequest(value="x" * 32, team="t"))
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
    await node.service.put_secret("path", SecretRequest(value=VALUE, team="t"))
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
        await node.service.put_secret("sign", SecretRequest(value=value, team="t"))
    create_dead_runs(node, "A", secret="${secret:sign}")
    loop = loop_of(node, receiver, WITH_CLUSTER_SECRET)
    await run_step(loop)
    assert receiver.messages == []
    [notification] = outbox(node)
    assert error in (notification.error or "")
    await node.service.put_secret("sign", SecretRequest(value="x" * 32, team="t"))
    node.clock.ahead_s += 60
    await run_step(loop)
    assert len(receiver.messages) == 1 and outbox(node) == []
