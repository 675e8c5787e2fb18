"""Receivers of notifications may be told by secrets of the job's team: in the url's path, and to sign with."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from node.interface import SecretRequest
from tests.node.leader.test_delivery import Receiver, die, loop_of, owed, run_step
from tests.support.node.fixtures import CONFIG, LiveNode, made_node

SEALING = replace(CONFIG, cluster_secret=b"s" * 32)
VALUE = "hunter2/and more"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LiveNode]:
    async with made_node(tmp_path, SEALING) as made:
        yield made


async def test_a_receiver_is_called_and_signed_for_with_the_secrets_of_the_team(node: LiveNode) -> None:
    receiver = Receiver()
    await node.service.put_secret("path", SecretRequest(value=VALUE, team="t"))
    await node.service.put_secret("sign", SecretRequest(value="x" * 32, team="t"))
    die(node, "A", url="http://alerts.example/${secret:path}", secret="${secret:sign}")
    await run_step(loop_of(node, receiver, SEALING))
    [(url, _, headers)] = receiver.messages
    assert url == "http://alerts.example/hunter2/and%20more"
    assert headers["webhook-signature"].startswith("v1,")
    assert owed(node) == []


async def test_what_is_said_of_a_failed_try_holds_no_value(node: LiveNode, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    receiver = Receiver()
    receiver.error = "HTTP 302 Found to http://alerts.example/hunter2/and%20more/x: not followed"
    await node.service.put_secret("path", SecretRequest(value=VALUE, team="t"))
    die(node, "A", url="http://alerts.example/${secret:path}")
    await run_step(loop_of(node, receiver, SEALING))
    [notification] = owed(node)
    assert notification.error == "HTTP 302 Found to http://alerts.example/***/x: not followed"
    assert notification.url == "http://alerts.example/${secret:path}"
    assert "hunter2" not in caplog.text
    assert b"hunter2" not in b"".join(node.log.commands)


@pytest.mark.parametrize(
    ("value", "error"), [(None, "team t has no secret sign: set it"), ("short", "the signing_secret must have 16 to")]
)
async def test_without_a_secret_that_will_do_it_is_tried_again_and_says_why(
    node: LiveNode, value: str | None, error: str
) -> None:
    receiver = Receiver()
    if value is not None:
        await node.service.put_secret("sign", SecretRequest(value=value, team="t"))
    die(node, "A", secret="${secret:sign}")
    loop = loop_of(node, receiver, SEALING)
    await run_step(loop)
    assert receiver.messages == []
    [notification] = owed(node)
    assert (notification.error or "").startswith(error)
    await node.service.put_secret("sign", SecretRequest(value="x" * 32, team="t"))
    node.clock.ahead_s += 60
    await run_step(loop)
    assert len(receiver.messages) == 1 and owed(node) == []
