"""Literal credentials are sealed when they are saved, and reach only their receivers."""

import asyncio
import os
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from executor.http.signing import signature_headers
from horae.cli.cluster.rotation import promote, remove, stage
from node.base.keyring import Keyring, KeyStore
from node.base.proposals import commit
from node.interface.edits import changed_fields
from node.interface.errors import Conflict, Invalid, Unavailable
from node.interface.jobs import JobPut
from node.interface.runs import Completion
from node.leader.sealing import SealingLoop
from node.service.jobs.creates import digest_of
from node.service.secrets import SecretRequest
from node.service.teams import TeamRequest
from raftlog.base.config import COMMAND_BYTES_MAX
from statemachine.model.job_spec import JobRequest, Notify
from statemachine.model.limits import SECRETS_TEAM_MAX
from statemachine.model.records import Job, Run, RunState, SealedTable
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import SealRows
from statemachine.store.tables import TABLE_NAMES
from tests.support.node.fixtures import CONFIG, LiveNode, open_node
from tests.support.node.remote_workers import eventually
from tests.support.statemachine.driver import open_session, set_version

OLD = Keyring.generate(os.urandom)
PROMOTED = promote(stage(OLD, ["encryption_key"]))
NEW = remove(PROMOTED, 0)
SIGNING_KEY = "hunter2 signs the requests"


class Receiver:
    """A server that echoes the header `Authorization`, redirects under /fail, and accepts work under /later."""

    def __init__(self) -> None:
        self.seen: list[tuple[web.Request, bytes]] = []
        self.url = ""

    async def handle(self, request: web.Request) -> web.Response:
        self.seen.append((request, await request.read()))
        status = {"fail": 302, "later": 202}.get(request.url.parts[1], 200)
        headers = {"Location": "?again"} | ({"Horae-Completion": "async"} if status == 202 else {})
        return web.Response(status=status, headers=headers, text=request.headers.get("Authorization"))

    def job(self, token: str = "hunter2", path: str = "run", **fields: Any) -> JobRequest:
        target = HttpTarget(url=self.url + path, headers={"Authorization": token}, signing_secret=SIGNING_KEY)
        return JobRequest(**{"name": "a", "schedule": "@every 9h", "target": target, "max_retries": 0} | fields)


@pytest.fixture
async def receiver() -> AsyncIterator[Receiver]:
    created, app = Receiver(), web.Application()
    app.router.add_route("*", "/{path:.*}", created.handle)
    async with TestServer(app) as server:
        created.url = str(server.make_url("/"))
        yield created


@pytest.fixture
def keys() -> KeyStore:
    return KeyStore(OLD)


@pytest.fixture
async def node(tmp_path: Path, keys: KeyStore) -> AsyncIterator[LiveNode]:
    async with open_node(tmp_path, replace(CONFIG, keys=keys)) as created:
        task = asyncio.create_task(created.node.runtime.run())
        yield created
        created.node.runtime.stop()
        await task


async def run(node: LiveNode, job_id: str) -> Run:
    return await node.wait_for_run(await node.service.jobs.run_now(job_id), RunState.SUCCEEDED, RunState.DEAD)


async def stored(node: LiveNode, job_id: str) -> Job:
    return (await node.service.jobs.get(job_id))[0].job


def assert_no_leak(node: LiveNode) -> None:
    assert b"hunter" not in b"".join(node.log.commands) + Path(node.log.environment.path(), "data.mdb").read_bytes()


def lose_keys(keys: KeyStore) -> None:
    keys.decryption_keys.clear()
    keys.use(Keyring.generate(os.urandom))


@pytest.mark.parametrize("owner", ["job", "team"])
async def test_target_and_webhook_get_the_values(node: LiveNode, receiver: Receiver, owner: str) -> None:
    notify = Notify(url=f"{receiver.url}hook/hunter3", signing_secret="hunter4 signs the alerts", on=("dead",))
    await node.service.teams.put("default", TeamRequest(notify=notify if owner == "team" else None))
    created = await node.service.jobs.create(receiver.job(path="fail", notify=notify if owner == "job" else None))
    await run(node, created.job_id)
    await eventually(lambda: receiver.seen[1:])
    assert [result.error for result in await node.service.notifications.test_job(created.job_id)] == [None]
    assert [call.path for call, _ in receiver.seen] == ["/fail", "/hook/hunter3", "/hook/hunter3"]
    assert receiver.seen[0][0].headers["Authorization"] == "hunter2"
    for (call, body), key in zip(receiver.seen, [SIGNING_KEY, *[notify.signing_secret] * 2], strict=True):
        number, timestamp_s = call.headers["webhook-id"], int(call.headers["webhook-timestamp"])
        signed = signature_headers(key.encode(), message_id=number, timestamp_s=timestamp_s, body=body)
        assert call.headers["webhook-signature"] == signed["webhook-signature"]
    assert_no_leak(node)


async def test_explain_names_the_credentials_that_a_restore_gave_up(node: LiveNode, receiver: Receiver) -> None:
    job_id = (await node.service.jobs.create(receiver.job())).job_id
    assert "missing_secret" not in str(await node.service.explanations.explain(job_id))
    with node.read_view() as view:
        data_keys = list(view.secrets_and_data_keys(None, None))
    with node.log.environment.begin(write=True) as transaction:
        node.log.machine.forget_secrets(transaction, data_keys)
    found, _ = await node.service.explanations.explain(job_id)
    [message] = [one.message for one in found.findings if one.code == "missing_secret"]
    assert "target.headers.Authorization" in message and "target.signing_secret" in message


async def test_a_batch_is_sealed_and_takes_none_of_the_secrets(node: LiveNode, receiver: Receiver) -> None:
    jobs = node.service.jobs
    requests = [receiver.job(f"hunter{number}", name=f"j{number}") for number in range(SECRETS_TEAM_MAX + 1)]
    results = await jobs.create_many([*map(jobs.prepare, requests)])
    await run(node, results[-1].job_id)
    assert receiver.seen[0][0].headers["Authorization"] == f"hunter{SECRETS_TEAM_MAX}"
    assert (await node.service.secrets.list()).items == []
    assert_no_leak(node)


async def test_a_rotation_rewrites_no_job_and_later_credentials_get_another_data_key(
    node: LiveNode, receiver: Receiver, keys: KeyStore
) -> None:
    job_id = (await node.service.jobs.create(receiver.job())).job_id
    before = await stored(node, job_id)
    keys.use(PROMOTED)
    await node.node.runtime._reencryption.step()
    keys.decryption_keys.clear()
    keys.use(NEW)
    assert await stored(node, job_id) == before
    assert (await run(node, job_id)).state is RunState.SUCCEEDED
    assert (await node.service.jobs.update(job_id, receiver.job())).view.job == before
    described = (await node.service.jobs.update(job_id, receiver.job(description="x"))).view.job
    assert (described.change, described.sealed) == ("describe", before.sealed)
    header, signing_key = (await node.service.jobs.update(job_id, receiver.job("hunter3"))).view.job.sealed
    assert header.data_key != signing_key.data_key
    await run(node, job_id)
    assert [call.headers["Authorization"] for call, _ in receiver.seen] == ["hunter2", "hunter3"]


async def test_a_repeated_request_is_recognized_although_its_digest_is_sealed(
    node: LiveNode, receiver: Receiver, keys: KeyStore
) -> None:
    jobs = node.service.jobs
    first = await jobs.create(receiver.job(), idempotency_key="create")
    put = JobPut(job=first.job_id, request=receiver.job("hunter3"), idempotency_key="put")
    await jobs.put(put)
    assert digest_of(receiver.job()) not in b"".join(node.log.commands)
    for keyring in (OLD, PROMOTED):
        keys.use(keyring)
        assert (await jobs.create(receiver.job(), idempotency_key="create")).job_id == first.job_id
        assert (await jobs.put(put)).view.job.version == 2
        with pytest.raises(Conflict, match="idempotency key"):
            await jobs.create(receiver.job("hunter4"), idempotency_key="create")


async def test_a_corrected_credential_ends_the_backoff(node: LiveNode, receiver: Receiver) -> None:
    settings = {"path": "fail", "max_retries": 1, "backoff_base_s": 3600}
    job_id = (await node.service.jobs.create(receiver.job(**settings))).job_id
    waiting = await node.wait_for_run(await node.service.jobs.run_now(job_id), RunState.RETRYING)
    await node.service.jobs.update(job_id, receiver.job("hunter3", **settings))
    await node.wait_for_run(waiting, RunState.DEAD)
    assert [call.headers["Authorization"] for call, _ in receiver.seen] == ["hunter2", "hunter3"]


async def test_an_asynchronous_completion_is_masked(node: LiveNode, receiver: Receiver) -> None:
    job_id = (await node.service.jobs.create(receiver.job(path="later"))).job_id
    started = await node.wait_for_run(await node.service.jobs.run_now(job_id), RunState.RUNNING)
    await node.service.runs.complete(
        started.run_id, token=started.token, completion=Completion(outcome="failed", detail="bad hunter2")
    )
    assert (await node.wait_for_run(started, RunState.DEAD)).attempts[0].detail == "bad ***"


async def test_a_reference_inside_a_credential_is_expanded_and_in_use(node: LiveNode, receiver: Receiver) -> None:
    await node.service.secrets.put("key", SecretRequest(value="hunter3"))
    await run(node, (await node.service.jobs.create(receiver.job("hunter2 ${secret:key}"))).job_id)
    assert receiver.seen[0][0].headers["Authorization"] == "hunter2 hunter3"
    with pytest.raises(Conflict, match="job a"):
        await node.service.secrets.delete("key")


async def test_without_its_key_a_credential_is_never_sent_as_its_placeholder(
    node: LiveNode, receiver: Receiver, keys: KeyStore
) -> None:
    notify = Notify(url=f"{receiver.url}hook/hunter3")
    job_id = (await node.service.jobs.create(receiver.job(notify=notify))).job_id
    lose_keys(keys)
    assert "target.headers.Authorization" in (await run(node, job_id)).attempts[0].detail
    [failure] = await node.wait_until(lambda: failures(node, job_id) or None)
    assert "notify.url" in failure.error
    with pytest.raises(Conflict, match=r"notify\.url"):
        await node.service.notifications.test_job(job_id)
    with pytest.raises(Invalid) as refused:
        await node.service.jobs.update(job_id, receiver.job("********"))
    assert ([error.path for error in refused.value.errors], receiver.seen) == (["target.headers.Authorization"], [])
    await node.service.jobs.update(job_id, receiver.job())
    assert (await run(node, job_id)).state is RunState.SUCCEEDED


def failures(node: LiveNode, job_id: str) -> list[Any]:
    with node.read_view() as view:
        return view.notification_failures(job_id)


async def test_a_ciphertext_is_of_no_use_to_another_team(node: LiveNode, receiver: Receiver) -> None:
    job = await stored(node, (await node.service.jobs.create(receiver.job())).job_id)
    assert node.service.jobs.with_credentials(msgspec.structs.replace(job, team="red")).sealed == job.sealed


async def test_a_node_that_missed_a_rotation_seals_nothing(node: LiveNode, receiver: Receiver) -> None:
    peer = open_session("peer", 1, now_ms=node.clock.wall_ms(), slots=0, ahead=0)
    node.log.apply([encode_command(msgspec.structs.replace(peer, keys=NEW.report()))])
    with pytest.raises(Unavailable):
        await node.service.jobs.create(receiver.job())


# After an upgrade


@pytest.fixture
def version_7(node: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.service.core.proposer.STARTUP_WAIT_S", 0)
    monkeypatch.setattr(node.node.runtime._leader, "_raise_version", lambda _: asyncio.sleep(0))
    set_version(node.log.machine, 7)


def plain_tables(node: LiveNode) -> set[str]:
    with node.log.machine.begin() as state:
        rows = {name: list(state.rows(b"", db=getattr(state.tables, name))) for name in TABLE_NAMES}
    return {name for name in rows if "hunter" in str(rows[name])}


async def seal_stored(node: LiveNode) -> int:
    """Run the scan to its end, with another leader for each step. Return the number of steps."""
    set_version(node.log.machine, 8)
    for steps in range(100):
        with node.read_view() as view:
            if view.sealing_scan().place().table is None:
                return steps
        await SealingLoop(node.node.runtime._sealing._context, random_bytes=os.urandom).step()
    pytest.fail("the scan does not end")


@pytest.mark.usefixtures("version_7")
async def test_stored_credentials_are_sealed_after_the_upgrade(
    node: LiveNode, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.leader.sealing.SEALED_ROWS_MAX", 2)
    monkeypatch.setattr("node.leader.delivery.masked_error", lambda error, _: error)  # as in 0.7.0
    jobs, notify = node.service.jobs, Notify(url=f"{receiver.url}fail/hunter3", signing_secret=SIGNING_KEY)
    await node.service.teams.put("default", TeamRequest(notify=notify))
    await jobs.delete((await jobs.create(receiver.job(name="deleted"))).job_id)
    job_id = (await jobs.create(receiver.job(path="fail"))).job_id
    await run(node, job_id)
    await node.wait_until(lambda: failures(node, job_id) or None)
    before = (await jobs.update(job_id, receiver.job(path="fail", priority=1))).view
    assert plain_tables(node) == set(get_args(SealedTable))
    assert await seal_stored(node) > 5
    assert plain_tables(node) == set()
    after = (await jobs.get(job_id))[0]
    assert jobs.with_credentials(after.job) == before.job
    [failure] = after.notification_failures
    assert failure.destination == before.notification_failures[0].destination and "/***: not followed" in failure.error
    assert changed_fields(*(await jobs.version_pair(job_id, 1, 2))[:2]) == ["priority"]
    with node.read_view() as view:
        [pending] = view.notifications_until(2**47 - 1)
    await node.service.notifications._delivery.send(pending)
    assert receiver.seen[-1][0].path == "/fail/hunter3"


@pytest.mark.usefixtures("version_7")
async def test_a_job_that_changes_during_the_scan_is_sealed_by_the_next_pass(
    node: LiveNode, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    job_id = (await node.service.jobs.create(receiver.job())).job_id

    async def commit_after_a_pause(log: Any, command: Any, timeout_s: float) -> Any:
        if type(command) is SealRows:
            await node.service.jobs.pause(job_id)
        return await commit(log, command, timeout_s)

    monkeypatch.setattr("node.leader.sealing.commit", commit_after_a_pause)
    await seal_stored(node)
    assert plain_tables(node) == set()


@pytest.mark.usefixtures("version_7")
async def test_the_loop_seals_large_jobs_in_commands_that_fit_and_then_ends(
    node: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.leader.sealing.SETTLE_S", 0)
    for name in "abcd":
        target = HttpTarget(url="http://127.0.0.1:9/", body="password=hunter2&" + "x" * 60_000)
        await node.service.jobs.create(JobRequest(name=name, schedule="@every 9h", target=target))
    set_version(node.log.machine, 8)
    await asyncio.wait_for(node.node.runtime._sealing.run(), 30)
    assert plain_tables(node) == set() and max(map(len, node.log.commands)) <= COMMAND_BYTES_MAX


async def test_a_new_cluster_waits_for_the_version_that_seals(node: LiveNode, receiver: Receiver) -> None:
    set_version(node.log.machine, 7)
    await node.service.jobs.create(receiver.job())
    assert_no_leak(node)
