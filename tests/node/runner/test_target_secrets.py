"""Secrets in targets: resolved when an attempt starts and masked in its results."""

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

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.base.owner import Owner
from executor.http.connector import Connector
from executor.registry import build_executors
from node.base.encryption import SecretCipher
from node.base.keyring import Keyring, KeyStore
from node.interface.runs import Completion
from node.runner.target_secrets import SecretMissing, TargetSecrets
from node.service.secrets import SecretRequest
from node.service.teams import TeamRequest
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Run, RunState, Secret
from statemachine.model.targets import CommandTarget, ContainerTarget, HttpTarget, Target
from tests.support.node.fake_secrets import FakeSecrets
from tests.support.node.fixtures import CONFIG, LiveNode, open_node

CLUSTER_SECRET = b"s" * 32
CIPHER = SecretCipher(KeyStore(Keyring.of_secret(CLUSTER_SECRET)))
VALUE = 'hunter2 "&/?'
URL = {"type": "http", "url": "https://a.example/x"}


def stored(*places: tuple[str, str]) -> FakeSecrets:
    secrets = [Secret(team=team, name=name, sealed=b"") for team, name in places]
    nonce = b"n" * 12
    return FakeSecrets(*(CIPHER.encrypt(secret, VALUE, lambda size: nonce) for secret in secrets))


def test_target_gets_only_its_own_teams_secrets() -> None:
    secrets = TargetSecrets(stored(("red", "key")), CIPHER)
    resolved = secrets.resolve("red", URL | {"body": "${secret:key} ${secret:key}"})
    assert (resolved.target["body"], resolved.values) == (f"{VALUE} {VALUE}", (VALUE,))
    assert "hunter2" not in repr(resolved)
    with pytest.raises(SecretMissing, match="horae secret set key --team blue"):
        secrets.resolve("blue", URL | {"body": "${secret:key}"})


async def test_target_without_references_is_unchanged() -> None:
    resolved = TargetSecrets(stored(), SecretCipher(KeyStore())).resolve("red", URL)
    assert resolved.target is URL and resolved.values == ()
    outcome = Outcome(kind=OutcomeKind.FAILED, detail="hunter2")
    assert (await resolved.mask_outcome(outcome)) is outcome


@pytest.mark.parametrize("keys", [KeyStore(Keyring.of_secret(b"t" * 32)), KeyStore()])
def test_decryption_failure_names_the_secret_and_the_cause(keys: KeyStore) -> None:
    secrets = TargetSecrets(stored(("red", "key")), SecretCipher(keys))
    with pytest.raises(SecretMissing, match=r"key of team red needs encryption key [0-9a-f]{12}"):
        secrets.resolve("red", URL | {"body": "${secret:key}"})


def test_ciphertext_copied_to_another_name_is_rejected() -> None:
    source = stored(("red", "key"), ("red", "other"))
    moved = msgspec.structs.replace(source.stored["red", "other"], sealed=source.stored["red", "key"].sealed)
    source.stored["red", "other"] = moved
    with pytest.raises(SecretMissing):
        TargetSecrets(source, CIPHER).resolve("red", URL | {"body": "${secret:other}"})


async def test_outcome_detail_is_masked() -> None:
    resolved = TargetSecrets(stored(("red", "key")), CIPHER).resolve("red", URL | {"body": "${secret:key}"})
    masked = await resolved.mask_outcome(Outcome(kind=OutcomeKind.FAILED, status=500, detail=f"it said {VALUE}"))
    assert (masked.status, masked.detail) == (500, "it said ***")
    assert (await resolved.mask_outcome(Outcome(kind=OutcomeKind.SUCCEEDED))).detail is None


# On a running node


class Sink:
    """An HTTP target that records requests and responds with `response_args`."""

    def __init__(self) -> None:
        self.seen: list[tuple[web.Request, bytes]] = []
        self.response_args: dict[str, Any] = {"status": 200}
        self.url = ""

    async def handle(self, request: web.Request) -> web.Response:
        self.seen.append((request, await request.read()))
        return web.Response(**self.response_args)


@asynccontextmanager
async def serving_sink() -> AsyncIterator[Sink]:
    created = Sink()
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", created.handle)
    async with TestServer(app) as server:
        created.url = str(server.make_url("/"))
        yield created


@pytest.fixture
async def sink() -> AsyncIterator[Sink]:
    async with serving_sink() as created:
        yield created


@pytest.fixture
async def other_host() -> AsyncIterator[Sink]:
    async with serving_sink() as created:
        yield created


class Broken:
    """An executor that raises an exception containing its whole assignment."""

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        raise RuntimeError(f"{assignment} {dict(assignment.target)}")

    async def close(self) -> None:
        """Do nothing."""


@pytest.fixture
def allow_commands() -> bool:
    """Off by default, because it starts a supervisor process."""
    return False


@pytest.fixture
async def node(tmp_path: Path, allow_commands: bool) -> AsyncIterator[LiveNode]:
    config = replace(CONFIG, keys=KeyStore(Keyring.of_secret(CLUSTER_SECRET)))
    executors = build_executors(allow_commands=allow_commands, owner=Owner.of(tmp_path, "n1"))
    async with open_node(tmp_path, config, executors | {"container": Broken()}) as created:
        task = asyncio.create_task(created.node.runtime.run())
        yield created
        created.node.runtime.stop()
        await task


async def start_run(node: LiveNode, target: Target, **fields: Any) -> Run:
    request = JobRequest(name="a", schedule="@every 1h", target=target, max_retries=0, **fields)
    created = await node.service.jobs.create(request)
    return await node.service.jobs.run_now(created.job_id)


async def test_http_target_gets_the_values_while_the_job_keeps_the_references(node: LiveNode, sink: Sink) -> None:
    await node.service.secrets.put("key", SecretRequest(value=VALUE))
    await node.service.secrets.put("sign", SecretRequest(value="whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"))
    target = HttpTarget(
        url=sink.url + "${secret:key}?k=${secret:key}",
        headers={"X-Key": "Bearer ${secret:key}"},
        body="${secret:key} and $${secret:key}",
        signing_secret="${secret:sign}",
    )
    run = await node.wait_for_run(await start_run(node, target), RunState.SUCCEEDED)
    [(request, body)] = sink.seen
    assert request.match_info["path"] == VALUE
    assert request.query["k"] == VALUE
    assert request.headers["X-Key"] == f"Bearer {VALUE}"
    assert body.decode() == VALUE + " and ${secret:key}"
    assert request.headers["webhook-signature"].startswith("v1,")
    view, _ = await node.service.jobs.get(run.job_id)
    assert view.job.target == msgspec.structs.replace(target, no_retry_codes="410")
    assert b"hunter2" not in b"".join(node.log.commands)


@pytest.mark.slow
@pytest.mark.parametrize("allow_commands", [True])
async def test_command_gets_the_value_in_its_environment(node: LiveNode) -> None:
    await node.service.secrets.put("key", SecretRequest(value=VALUE))
    target = CommandTarget(argv=("/bin/sh", "-c", 'test "$KEY" = "$0"', VALUE), env={"KEY": "${secret:key}"})
    await node.wait_for_run(await start_run(node, target), RunState.SUCCEEDED)


async def test_missing_secret_fails_the_attempt_until_it_is_set(node: LiveNode, sink: Sink) -> None:
    target = HttpTarget(url=sink.url, headers={"X-Key": "${secret:key}"})
    run = await node.wait_for_run(await start_run(node, target, team="red"), RunState.DEAD)
    [attempt] = run.attempts
    assert "horae secret set key --team red" in (attempt.detail or "")
    assert sink.seen == []
    await node.service.secrets.put("key", SecretRequest(value=VALUE, team="red"))
    await node.wait_for_run(await node.service.runs.redrive(run.run_id), RunState.SUCCEEDED)
    assert sink.seen[0][0].headers["X-Key"] == VALUE


async def test_each_attempt_gets_the_current_value(node: LiveNode, sink: Sink) -> None:
    for value in (VALUE, "another one"):
        await node.service.secrets.put("key", SecretRequest(value=value))
        run = await start_run(node, HttpTarget(url=sink.url, body="${secret:key}"), idempotency_key="k")
        await node.wait_for_run(run, RunState.SUCCEEDED)
    assert [body.decode() for _, body in sink.seen] == [VALUE, "another one"]


CHANGES = {
    "rotated": (lambda service: service.secrets.put("key", SecretRequest(value="new value")), ["new value"], ""),
    "deleted": (lambda service: service.secrets.delete("key", force=True), [], "has no secret key"),
    "revoked": (lambda service: service.teams.put("default", TeamRequest(target_types=("noop",))), [], "may not use"),
    "unrelated": (lambda service: service.secrets.put("other", SecretRequest(value="new value")), [VALUE], ""),
}


@pytest.mark.parametrize(("change", "bodies", "detail"), CHANGES.values(), ids=CHANGES)
async def test_a_call_that_waits_for_a_connection_follows_a_change(
    node: LiveNode, sink: Sink, monkeypatch: pytest.MonkeyPatch, change: Any, bodies: list[str], detail: str
) -> None:
    is_connecting, may_connect, connect = asyncio.Event(), asyncio.Event(), Connector.open

    async def connect_late(*arguments: Any) -> Any:
        is_connecting.set()
        await may_connect.wait()
        return await connect(*arguments)

    monkeypatch.setattr(Connector, "open", connect_late)
    await node.service.secrets.put("key", SecretRequest(value=VALUE))
    run = await start_run(node, HttpTarget(url=sink.url, body="${secret:key}"))
    await is_connecting.wait()
    await change(node.service)
    may_connect.set()
    [attempt] = (await node.wait_for_run(run, RunState.SUCCEEDED if bodies else RunState.DEAD)).attempts
    assert [body.decode() for _, body in sink.seen] == bodies
    assert detail in (attempt.detail or "")


@pytest.mark.parametrize(
    "response_args",
    [
        {"status": 302, "headers": {"Location": "next"}},
        {"status": 302, "headers": {"Location": f"/{VALUE}"}},
        {"status": 500, "reason": f"no {VALUE} here"},
    ],
    ids=["relative redirect", "redirect", "reason"],
)
async def test_http_failure_detail_is_masked(node: LiveNode, sink: Sink, response_args: dict[str, Any]) -> None:
    await node.service.secrets.put("key", SecretRequest(value=VALUE))
    sink.response_args = response_args
    run = await node.wait_for_run(await start_run(node, HttpTarget(url=sink.url + "${secret:key}/x")), RunState.DEAD)
    detail = run.attempts[0].detail or ""
    assert "***" in detail and "hunter2" not in detail
    assert b"hunter2" not in b"".join(node.log.commands)


@pytest.mark.parametrize("headers", [{"Authorization": "Bearer hunter2-pw"}, {"X-Api-Key": "hunter2-pw"}])
async def test_a_literal_credential_is_masked_too(node: LiveNode, sink: Sink, headers: dict[str, str]) -> None:
    sink.response_args = {"status": 500, "reason": "no hunter2-pw here"}
    run = await node.wait_for_run(await start_run(node, HttpTarget(url=sink.url, headers=headers)), RunState.DEAD)
    assert (run.attempts[0].detail or "").endswith("*** here")


SENT_WITH_SECRETS = [
    {"body": '{"key": "${secret:key}"}'},
    {"body": "a", "headers": {"Content-Type": "text/x; key=${secret:key}"}},
    {"method": "GET", "headers": {"content-type": "${secret:key}"}},
]


@pytest.mark.parametrize("sent", SENT_WITH_SECRETS, ids=["body", "content type", "no body"])
@pytest.mark.parametrize("status", [307, 308])
async def test_secret_in_body_is_not_redirected_to_another_host(
    node: LiveNode, sink: Sink, other_host: Sink, sent: dict[str, Any], status: int
) -> None:
    await node.service.secrets.put("key", SecretRequest(value="hunter2-hunter2"))
    sink.response_args = {"status": status, "headers": {"Location": other_host.url}}
    run = await node.wait_for_run(
        await start_run(node, HttpTarget(url=sink.url, follow_redirects=True, **sent)), RunState.DEAD
    )
    assert (len(sink.seen), other_host.seen) == (1, [])
    assert str(run.attempts[0].detail).endswith(f"would drop the body with its secret: {other_host.url}")


@pytest.mark.parametrize(
    ("status", "body", "then"),
    [(303, "${secret:key}", b""), (307, "$${secret:key}", b"${secret:key}")],
    ids=["body dropped", "escaped reference"],
)
async def test_redirect_that_carries_no_secret_is_followed(
    node: LiveNode, sink: Sink, other_host: Sink, status: int, body: str, then: bytes
) -> None:
    await node.service.secrets.put("key", SecretRequest(value=VALUE))
    sink.response_args = {"status": status, "headers": {"Location": other_host.url}}
    target = HttpTarget(url=sink.url, body=body, headers={"User-Agent": "${secret:key}"}, follow_redirects=True)
    await node.wait_for_run(await start_run(node, target), RunState.SUCCEEDED)
    [(request, received)] = other_host.seen
    assert (received, request.headers["User-Agent"]) == (then, "Horae")


async def test_invalid_header_value_is_not_leaked(node: LiveNode, sink: Sink) -> None:
    await node.service.secrets.put("key", SecretRequest(value="hunter2\nX-Evil: 1"))
    run = await node.wait_for_run(
        await start_run(node, HttpTarget(url=sink.url, headers={"X-Key": "${secret:key}"})), RunState.DEAD
    )
    detail = run.attempts[0].detail or ""
    assert "header 'X-Key' has a line break" in detail and "hunter2" not in detail
    assert sink.seen == []


@pytest.mark.plants_bug
async def test_internal_error_is_logged_without_the_value(node: LiveNode, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    await node.service.secrets.put("key", SecretRequest(value=VALUE))
    target = ContainerTarget(image="a", env={"KEY": "${secret:key}"})
    run = await node.wait_for_run(await start_run(node, target), RunState.DEAD)
    assert "internal error" in (run.attempts[0].detail or "")
    assert "RuntimeError" in caplog.text
    assert "hunter2" not in caplog.text


async def test_reports_of_an_async_target_are_masked(node: LiveNode, sink: Sink) -> None:
    await node.service.secrets.put("key", SecretRequest(value=VALUE))
    sink.response_args = {"status": 202, "headers": {"Horae-Completion": "async"}}
    run = await node.wait_for_run(
        await start_run(node, HttpTarget(url=sink.url, body="${secret:key}")), RunState.RUNNING
    )
    await node.service.runs.heartbeat(run.run_id, token=run.token, progress=VALUE)
    completion = Completion(outcome="failed", detail=VALUE, output=f"<{VALUE}>".encode())
    await node.service.runs.complete(run.run_id, token=run.token, completion=completion)
    assert (await node.service.logs.read(run.run_id)).output == b"<***>"
    assert b"hunter2" not in b"".join(node.log.commands)
