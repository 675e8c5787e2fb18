"""Secrets as attempts are given them: opened at their beginning, masked in what is told of them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from executor import build_executors
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from node.base.encryption import SecretCipher
from node.interface import (
    CommandTarget,
    Completion,
    ContainerTarget,
    HttpTarget,
    JobRequest,
    Run,
    RunState,
    SecretRequest,
    Target,
)
from node.worker.target_secrets import SecretMissing, TargetSecrets
from statemachine.model.records import Secret
from tests.support.node.fixtures import CONFIG, LiveNode, made_node
from tests.support.node.kept_secrets import KeptSecrets

CLUSTER_SECRET = b"s" * 32
SEALER = SecretCipher(CLUSTER_SECRET)
VALUE = 'hunter2 "&/?'
URL = {"type": "http", "url": "https://a.example/x"}


def kept(*places: tuple[str, str]) -> KeptSecrets:
    secrets = [Secret(team=team, name=name, sealed=b"") for team, name in places]
    nonce = b"n" * 12
    return KeptSecrets(
        *(msgspec.structs.replace(one, sealed=SEALER.encrypt(one, VALUE, lambda size: nonce)) for one in secrets)
    )


def test_a_target_is_given_the_secrets_of_its_own_team() -> None:
    secrets = TargetSecrets(kept(("red", "key")), SEALER)
    given = secrets.resolve("red", URL | {"body": "${secret:key} ${secret:key}"})
    assert (given.target["body"], given.values) == (f"{VALUE} {VALUE}", (VALUE,))
    assert "hunter2" not in repr(given)
    with pytest.raises(
        SecretMissing, match=r"team blue has no secret key: set it \(`horae secret set key --team blue`\)"
    ):
        secrets.resolve("blue", URL | {"body": "${secret:key}"})


async def test_a_target_without_references_is_the_same() -> None:
    given = TargetSecrets(kept(), SecretCipher(b"")).resolve("red", URL)
    assert given.target is URL and given.values == ()
    outcome = Outcome(kind=OutcomeKind.FAILED, detail="hunter2")
    assert (await given.mask_outcome(outcome)) is outcome


@pytest.mark.parametrize(
    ("secret", "message"), [(b"t" * 32, "a cluster with another secret"), (b"", "no cluster secret")]
)
def test_what_does_not_open_says_why(secret: bytes, message: str) -> None:
    secrets = TargetSecrets(kept(("red", "key")), SecretCipher(secret))
    with pytest.raises(SecretMissing, match=f"key of team red.*{message}|{message}.*key of team red"):
        secrets.resolve("red", URL | {"body": "${secret:key}"})


def test_what_is_moved_to_another_name_does_not_open() -> None:
    source = kept(("red", "key"), ("red", "other"))
    moved = msgspec.structs.replace(source.kept["red", "other"], sealed=source.kept["red", "key"].sealed)
    source.kept["red", "other"] = moved
    with pytest.raises(SecretMissing):
        TargetSecrets(source, SEALER).resolve("red", URL | {"body": "${secret:other}"})


async def test_what_is_said_of_an_outcome_holds_no_value() -> None:
    given = TargetSecrets(kept(("red", "key")), SEALER).resolve("red", URL | {"body": "${secret:key}"})
    told = await given.mask_outcome(Outcome(kind=OutcomeKind.FAILED, status=500, detail=f"it said {VALUE}"))
    assert (told.status, told.detail) == (500, "it said ***")
    assert (await given.mask_outcome(Outcome(kind=OutcomeKind.SUCCEEDED))).detail is None


# --- on a whole node


class Sink:
    """A target that answers what it is told to, and remembers what it got."""

    def __init__(self) -> None:
        self.seen: list[tuple[web.Request, bytes]] = []
        self.answer: dict[str, Any] = {"status": 200}
        self.url = ""

    async def handle(self, request: web.Request) -> web.Response:
        self.seen.append((request, await request.read()))
        return web.Response(**self.answer)


@asynccontextmanager
async def serving_sink() -> AsyncIterator[Sink]:
    made = Sink()
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", made.handle)
    async with TestServer(app) as server:
        made.url = str(server.make_url("/"))
        yield made


@pytest.fixture
async def sink() -> AsyncIterator[Sink]:
    async with serving_sink() as made:
        yield made


@pytest.fixture
async def other_host() -> AsyncIterator[Sink]:
    async with serving_sink() as made:
        yield made


class Broken:
    """An executor that raises, with all that it was given in its words."""

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        raise RuntimeError(f"{assignment} {dict(assignment.target)}")

    async def close(self) -> None:
        """There is nothing to release."""


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LiveNode]:
    config = replace(CONFIG, cluster_secret=CLUSTER_SECRET)
    executors = build_executors(allow_commands=True) | {"container": Broken()}
    async with made_node(tmp_path, config, executors) as made:
        task = asyncio.create_task(made.node.runtime.run())
        yield made
        made.node.runtime.stop()
        await task


async def begun(node: LiveNode, target: Target, **fields: Any) -> Run:
    draft = JobRequest(name="a", schedule="@every 1h", target=target, max_retries=0, **fields)
    created = await node.service.create_job(draft)
    return await node.service.run_now(created.job_id)


async def test_an_http_target_gets_the_values_and_the_job_shows_the_references(node: LiveNode, sink: Sink) -> None:
    await node.service.put_secret("key", SecretRequest(value=VALUE))
    await node.service.put_secret("sign", SecretRequest(value="whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"))
    target = HttpTarget(
        url=sink.url + "${secret:key}?k=${secret:key}",
        headers={"X-Key": "Bearer ${secret:key}"},
        body="${secret:key} and $${secret:key}",
        signing_secret="${secret:sign}",
    )
    run = await node.wait_for_run(await begun(node, target), RunState.SUCCEEDED)
    [(request, body)] = sink.seen
    assert request.match_info["path"] == VALUE
    assert request.query["k"] == VALUE
    assert request.headers["X-Key"] == f"Bearer {VALUE}"
    assert body.decode() == VALUE + " and ${secret:key}"
    assert request.headers["webhook-signature"].startswith("v1,")
    view, _ = await node.service.job(run.job_id)
    assert view.job.target == target
    assert b"hunter2" not in b"".join(node.log.commands)


async def test_a_command_gets_the_value_in_its_environment(node: LiveNode) -> None:
    await node.service.put_secret("key", SecretRequest(value=VALUE))
    target = CommandTarget(argv=("/bin/sh", "-c", 'test "$KEY" = "$0"', VALUE), env={"KEY": "${secret:key}"})
    await node.wait_for_run(await begun(node, target), RunState.SUCCEEDED)


async def test_an_attempt_whose_secret_is_not_there_fails_and_the_next_may_have_it(node: LiveNode, sink: Sink) -> None:
    target = HttpTarget(url=sink.url, headers={"X-Key": "${secret:key}"})
    run = await node.wait_for_run(await begun(node, target, team="red"), RunState.DEAD)
    [attempt] = run.attempts
    assert attempt.detail == "team red has no secret key: set it (`horae secret set key --team red`)"
    assert sink.seen == []
    await node.service.put_secret("key", SecretRequest(value=VALUE, team="red"))
    await node.wait_for_run(await node.service.redrive_run(run.run_id), RunState.SUCCEEDED)
    assert sink.seen[0][0].headers["X-Key"] == VALUE


async def test_each_attempt_gets_the_value_of_its_moment(node: LiveNode, sink: Sink) -> None:
    for value in (VALUE, "another one"):
        await node.service.put_secret("key", SecretRequest(value=value))
        run = await begun(node, HttpTarget(url=sink.url, body="${secret:key}"), idempotency_key="k")
        await node.wait_for_run(run, RunState.SUCCEEDED)
    assert [body.decode() for _, body in sink.seen] == [VALUE, "another one"]


@pytest.mark.parametrize(
    "answer",
    [
        {"status": 302, "headers": {"Location": "next"}},
        {"status": 302, "headers": {"Location": f"/{VALUE}"}},
        {"status": 500, "reason": f"no {VALUE} here"},
    ],
    ids=["relative redirect", "redirect", "reason"],
)
async def test_what_is_told_of_a_failure_holds_no_value(node: LiveNode, sink: Sink, answer: dict[str, Any]) -> None:
    await node.service.put_secret("key", SecretRequest(value=VALUE))
    sink.answer = answer
    run = await node.wait_for_run(await begun(node, HttpTarget(url=sink.url + "${secret:key}/x")), RunState.DEAD)
    detail = run.attempts[0].detail or ""
    assert "***" in detail and "hunter2" not in detail
    assert b"hunter2" not in b"".join(node.log.commands)


SENT_WITH_SECRETS = [
    {"body": '{"key": "${secret:key}"}'},
    {"body": "a", "headers": {"Content-Type": "text/x; key=${secret:key}"}},
    {"method": "GET", "headers": {"content-type": "${secret:key}"}},
]


@pytest.mark.parametrize("sent", SENT_WITH_SECRETS, ids=["body", "content type", "no body"])
@pytest.mark.parametrize("status", [307, 308])
async def test_a_body_with_a_secret_follows_no_redirect_to_another_host(
    node: LiveNode, sink: Sink, other_host: Sink, sent: dict[str, Any], status: int
) -> None:
    await node.service.put_secret("key", SecretRequest(value="hunter2-hunter2"))
    sink.answer = {"status": status, "headers": {"Location": other_host.url}}
    run = await node.wait_for_run(
        await begun(node, HttpTarget(url=sink.url, follow_redirects=True, **sent)), RunState.DEAD
    )
    assert (len(sink.seen), other_host.seen) == (1, [])
    assert run.attempts[0].detail == (
        f"redirected to {other_host.url}, another host: not followed with a secret in the body or Content-Type; "
        f"set the job's url to the final address"
    )


@pytest.mark.parametrize(
    ("status", "body", "then"),
    [(303, "${secret:key}", b""), (307, "$${secret:key}", b"${secret:key}")],
    ids=["the body stays behind", "an escape is no secret"],
)
async def test_a_redirect_that_takes_no_secret_along_is_followed(
    node: LiveNode, sink: Sink, other_host: Sink, status: int, body: str, then: bytes
) -> None:
    await node.service.put_secret("key", SecretRequest(value=VALUE))
    sink.answer = {"status": status, "headers": {"Location": other_host.url}}
    target = HttpTarget(url=sink.url, body=body, headers={"X-Key": "${secret:key}"}, follow_redirects=True)
    await node.wait_for_run(await begun(node, target), RunState.SUCCEEDED)
    [(request, received)] = other_host.seen
    assert (received, "X-Key" in request.headers) == (then, False)


async def test_a_value_that_no_header_can_have_is_not_told(node: LiveNode, sink: Sink) -> None:
    await node.service.put_secret("key", SecretRequest(value="hunter2\nX-Evil: 1"))
    run = await node.wait_for_run(
        await begun(node, HttpTarget(url=sink.url, headers={"X-Key": "${secret:key}"})), RunState.DEAD
    )
    detail = run.attempts[0].detail or ""
    assert "header 'X-Key' has a line break" in detail and "hunter2" not in detail
    assert sink.seen == []


@pytest.mark.plants_bug
async def test_what_breaks_inside_is_logged_without_a_value(node: LiveNode, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    await node.service.put_secret("key", SecretRequest(value=VALUE))
    target = ContainerTarget(image="a", env={"KEY": "${secret:key}"})
    run = await node.wait_for_run(await begun(node, target), RunState.DEAD)
    assert "internal error" in (run.attempts[0].detail or "")
    assert "RuntimeError" in caplog.text
    assert "hunter2" not in caplog.text


async def test_reports_of_an_async_target_are_masked(node: LiveNode, sink: Sink) -> None:
    await node.service.put_secret("key", SecretRequest(value=VALUE))
    sink.answer = {"status": 202, "headers": {"Horae-Completion": "async"}}
    run = await node.wait_for_run(await begun(node, HttpTarget(url=sink.url, body="${secret:key}")), RunState.RUNNING)
    await node.service.heartbeat_run(run.run_id, token=run.token, progress=VALUE)
    completion = Completion(outcome="failed", detail=VALUE, output=f"<{VALUE}>".encode())
    await node.service.complete_run(run.run_id, token=run.token, completion=completion)
    assert (await node.service.run_log(run.run_id)).output == b"<***>"
    assert b"hunter2" not in b"".join(node.log.commands)
