"""The gRPC API, served for the real service and state machine."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest
from aiohttp.test_utils import TestClient, TestServer
from google.protobuf import json_format
from google.rpc import error_details_pb2, status_pb2
from grpc_health.v1 import health_pb2, health_pb2_grpc

from executor.http.egress import parse_networks
from httpapi.framework.proxy import ReverseProxy
from httpapi.grpc import messages
from httpapi.grpc.methods import METHODS
from httpapi.grpc.server import CALLS_PER_CONNECTION_MAX, serving_grpc
from httpapi.middleware.authorization import Access
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.overview import add_activity

Code = grpc.StatusCode
BY_NAME = {method.name: method for method in METHODS}
JOB = {"name": "report", "schedule": ["@every 5s"], "target": {"noop": {}}}
TOKENS = Access(requires_tokens=True)


class Api:
    """A gRPC client that takes requests as JSON values, and an HTTP client of the same node."""

    def __init__(self, channel: grpc.aio.Channel, http: Any) -> None:
        self.channel, self.http = channel, http

    def start(self, rpc: str, request: bytes, token: str | None = None, **metadata: str) -> Any:
        method = BY_NAME[rpc]
        stub = self.channel.unary_stream if method.is_streaming else self.channel.unary_unary
        pairs = [(key.replace("_", "-"), value) for key, value in metadata.items()]
        pairs += [] if token is None else [("authorization", f"Bearer {token}")]
        parse = type(messages.new(method.response)).FromString
        return stub(f"/horae.v1.Horae/{rpc}", response_deserializer=parse)(request, metadata=pairs, timeout=60)

    def __call__(self, rpc: str, token: str | None = None, **fields: Any) -> Any:
        request = json_format.ParseDict(fields, messages.new(BY_NAME[rpc].request))
        return self.start(rpc, request.SerializeToString(), token)


@asynccontextmanager
async def served(backend: Backend, **options: Any) -> AsyncIterator[Api]:
    async with (
        TestClient(TestServer(backend.app(**options))) as http,
        serving_grpc(http.app, "127.0.0.1", 0, close_s=0) as port,
        grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel,
    ):
        backend.open_session(f"127.0.0.1:{http.port}")
        yield Api(channel, http)


@pytest.fixture
async def rpc(backend: Backend) -> AsyncIterator[Api]:
    async with served(backend) as api:
        yield api


async def failure(call: Any) -> tuple[grpc.StatusCode, list[str]]:
    """Return the status code of a call, and the fields that its details name."""
    violations = error_details_pb2.BadRequest()
    if details := dict(tuple(await call.trailing_metadata())).get("grpc-status-details-bin"):
        for detail in status_pb2.Status.FromString(details).details:
            detail.Unpack(violations)
    return await call.code(), [violation.field for violation in violations.field_violations]


async def test_job_is_the_same_as_over_http(rpc: Api) -> None:
    http = {"url": "https://example.com/", "headers": {"A": "b"}, "verify_tls": False}
    common = {"name": "report", "tz": "UTC", "max_retries": 0, "labels": {"env": "prod"}, "timeout_s": 1.5}
    job = common | {"schedule": ["0 2 * * *"], "args_json": f'{{"id":{2**63 - 1},"v":1.10}}', "target": {"http": http}}
    created = await rpc("CreateJob", job=job, idempotency_key="once")
    assert (await rpc("CreateJob", job=job, idempotency_key="once")).job_id == created.job_id
    stored = await (await rpc.http.get(f"/v1/jobs/{created.job_id}")).json()
    assert stored.items() >= (common | {"schedule": "0 2 * * *", "args": {"id": 2**63 - 1, "v": 1.1}}).items()
    assert stored["target"].items() >= (http | {"type": "http"}).items()

    call = rpc("GetJob", job_id=created.job_id)
    found = await call
    assert "horae-applied-index" in await call.trailing_metadata()
    assert (found.definition.args_json, found.next_run_at.ToJsonString()) == (job["args_json"], "2026-11-30T02:00:00Z")
    replaced = await rpc("ReplaceJob", job_id=created.job_id, job=json_format.MessageToDict(found.definition))
    assert replaced.job.definition == found.definition


async def test_update_changes_only_the_given_fields(rpc: Api) -> None:
    target = {"http": {"url": "https://example.com/", "headers": {"A": "1"}, "signing_secret": "x" * 16}}
    job = JOB | {"timeout_s": 5, "priority": 1, "labels": {"a.b/c": "1", "d": "2"}, "target": target}
    job_id = (await rpc("CreateJob", job=job)).job_id
    resets = ["timeout_s", "labels.a.b/c", "target.http.headers"]
    changed = (await rpc("UpdateJob", job_id=job_id, job={"max_retries": 0}, reset_fields=resets)).job.definition
    assert (changed.max_retries, changed.timeout_s, changed.priority, dict(changed.labels)) == (0, 60, 1, {"d": "2"})
    assert (changed.target.http.url, dict(changed.target.http.headers)) == ("https://example.com/", {})
    assert changed.target.http.signing_secret not in ("", "x" * 16)
    assert await failure(rpc("UpdateJob", job_id=job_id, expected_version=1)) == (Code.ABORTED, [])
    for path in ("timeout", "name.a", "priority", "target.noop.a", "target.command.cwd"):
        call = rpc("UpdateJob", job_id=job_id, job={"priority": 2, "target": {"http": {}}}, reset_fields=[path])
        assert await failure(call) == (Code.INVALID_ARGUMENT, ["reset_fields"])


async def test_pause_resume_trigger_cancel_and_delete(rpc: Api) -> None:
    job_id = (await rpc("CreateJob", job=JOB)).job_id
    assert (await rpc("PauseJob", job_id=job_id, reason="migration")).job.pause_reason == "migration"
    assert (await rpc("ResumeJob", job_id=job_id, **{"from": "now"})).job.state == "active"
    run = await rpc("TriggerJob", job_id=job_id, args_json="[1]")
    assert (await rpc("CancelRun", run_id=run.run_id)).effective
    assert (await rpc("GetRun", run_id=run.run_id)).state == "cancelled"
    assert [each.run_id for each in (await rpc("ListRuns", job_id=job_id, state=["cancelled"])).items] == [run.run_id]
    assert not (await rpc("ListDeadRuns")).items
    assert await failure(rpc("CreateJob", job=JOB)) == (Code.ALREADY_EXISTS, ["job.name"])
    await rpc("DeleteJob", job_id=job_id)
    assert await failure(rpc("GetJob", job_id=job_id)) == (Code.NOT_FOUND, [])


async def test_pages_and_large_messages(rpc: Api) -> None:
    args = f'"{"x" * 60_000}"'
    for name in "abc":
        await rpc("CreateJob", job=JOB | {"name": name, "args_json": args, "labels": {"a": "x" * 60}})
    first = await rpc("ListJobs", limit=2, cursor="", label=["a"], sort="name")
    last = await rpc("ListJobs", limit=2, cursor=first.next_cursor, label=["a"], sort="name")
    assert [job.definition.name for job in (*first.items, *last.items)] == ["a", "b", "c"]
    assert (first.items[1].definition.args_json, last.HasField("next_cursor")) == (args, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "fields", "paths"),
    [
        ("CreateJob", {}, ["job.name", "job.target"]),
        ("CreateJob", {"job": JOB | {"target": {"http": {"url": "ftp://a"}}}}, ["job.target.http.url"]),
        ("CreateJob", {"job": JOB | {"target": {}}}, ["job.target"]),
        ("CreateJob", {"job": JOB | {"args_json": "{"}}, ["job.args_json"]),
        ("CreateJob", {"job": JOB | {"args_json": f'"{"x" * 70_000}"'}}, ["job.args_json"]),
        ("CreateJob", {"job": JOB | {"keep_days": "NaN"}}, ["job.keep_days"]),
        ("CreateJob", {"job": JOB, "idempotency_key": "a\nb"}, ["idempotency_key"]),
        ("GetJob", {}, ["job_id"]),
        ("ListJobs", {"limit": -1, "state": "é" * 900}, ["state", "limit"]),
        ("ListJobs", {"label": ["a"] * 2000}, ["label"]),
    ],
)
async def test_invalid_request_names_its_fields(rpc: Api, name: str, fields: dict[str, Any], paths: list[str]) -> None:
    assert await failure(rpc(name, **fields)) == (Code.INVALID_ARGUMENT, paths)


async def test_unknown_corrupt_and_oversized_messages_are_rejected(rpc: Api) -> None:
    request = json_format.ParseDict({"job": JOB}, messages.new(BY_NAME["CreateJob"].request))
    request.job.MergeFromString(b"\xf8\x7f\x01")  # field 2047 of a later release
    assert await failure(rpc.start("CreateJob", request.SerializeToString())) == (Code.INVALID_ARGUMENT, ["job"])
    assert await rpc.start("CreateJob", b"\xff").code() == Code.INVALID_ARGUMENT
    assert await rpc.start("CreateJob", bytes(2_000_000)).code() == Code.RESOURCE_EXHAUSTED


@pytest.mark.slow
async def test_calls_beyond_the_limit_of_a_connection_wait(rpc: Api) -> None:
    await rpc("ListJobs")
    calls = [rpc("GetJob", job_id="missing") for _ in range(3 * CALLS_PER_CONNECTION_MAX)]
    assert {await call.code() for call in calls} == {Code.NOT_FOUND}


@pytest.mark.slow
async def test_received_request_keeps_its_memory_while_other_calls_wait_for_some(rpc: Api) -> None:
    start = rpc.channel.stream_unary("/horae.v1.Horae/ListJobs")
    calls: list[Any] = [start() for _ in range(CALLS_PER_CONNECTION_MAX // 2)]
    await asyncio.gather(*(call.wait_for_connection() for call in calls))
    await rpc.channel.unary_unary("/unknown/Method")(b"").code()  # The server accepts calls in order.
    await asyncio.gather(*(call.write(b"") for call in calls))
    assert {await call.code() for call in calls} == {Code.OK}


@pytest.mark.slow
async def test_long_log_fits_in_the_default_message_size(rpc: Api, backend: Backend) -> None:
    run_id = backend.finish(backend.fire(await backend.create_job()), bytes(5_000_000))
    assert (await rpc("GetRunLog", run_id=run_id)).cut_bytes == 1_000_000
    assert sum([len(event.output) async for event in rpc("FollowRunLog", run_id=run_id)]) == 5_000_000


async def test_log_is_read_and_followed(rpc: Api, backend: Backend) -> None:
    run_id = backend.fire(await backend.create_job())
    backend.finish(run_id, b"done \xff")
    log = await rpc("GetRunLog", run_id=run_id)
    assert (log.attempt, log.output, log.cut_bytes) == (1, b"done \xff", 0)
    events = [event async for event in rpc("FollowRunLog", run_id=run_id, last_event_id="1:2")]
    assert b"".join(event.output for event in events) == b"ne \xff"
    assert (events[-1].event, events[-1].state) == ("end", "succeeded")


@pytest.mark.slow
async def test_every_method_needs_a_token_and_hides_other_teams(backend: Backend) -> None:
    job_id = await backend.create_job(team="billing")
    known = {"job_id": job_id, "run_id": backend.fire(job_id), "group": "mail"}
    viewer, stranger = await backend.create_token("viewer"), await backend.create_token("admin", "shop")
    async with served(backend, access=TOKENS) as rpc:
        for method in METHODS:
            fields: dict[str, Any] = {name: known[name] for name in method.variables}
            fields |= {"job": JOB | {"team": "billing"}} if method.name in ("CreateJob", "ReplaceJob") else {}
            names_team = not fields or "group" in fields
            fields |= {"team": "billing"} if names_team else {}
            fields |= {"name": "beat"} if method.name == "ListDeletedJobs" else {}
            fields |= {"as_of": 1} if method.name == "DismissRuns" else {}
            fields |= {"names": ["beat"]} if method.name.startswith("Batch") else {}
            assert await rpc.start(method.name, b"\xff").code() == Code.UNAUTHENTICATED
            hidden = Code.PERMISSION_DENIED if names_team or not method.variables else Code.NOT_FOUND
            assert await rpc(method.name, stranger, **fields).code() == hidden, method.name
            if not method.name.startswith(
                ("Get", "BatchGet", "List", "Search", "Follow", "Diff", "Explain", "Describe", "Verify")
            ):
                assert await rpc(method.name, viewer, **fields).code() == Code.PERMISSION_DENIED, method.name
        assert (await rpc("GetJob", viewer, job_id=job_id)).version == 1


async def test_denied_calls_are_audited(backend: Backend) -> None:
    viewer, admin = await backend.create_token("viewer"), await backend.auth()
    async with served(backend, access=TOKENS) as rpc:
        for token in ("hor_wrong", viewer):
            await rpc("ReplaceGroup", token, group="mail").code()
        found = (await (await rpc.http.get("/v1/audit?verb=deny_request", headers=admin)).json())["items"]
    assert [(one["outcome"], one["about"], one["address"]) for one in found] == [
        (outcome, "PUT /v1/groups/{group}", "127.0.0.1") for outcome in ("forbidden", "unauthorized")
    ]


@pytest.mark.slow
async def test_new_limits_keep_a_group_paused(rpc: Api) -> None:
    await rpc("ReplaceGroup", group="mail", max_concurrent=1)
    await rpc("PauseGroup", group="mail")
    group = await rpc("ReplaceGroup", group="mail", max_per_s=0.5)
    assert (group.paused, group.max_per_s) == (True, 0.5)
    await rpc("DeleteGroup", group="mail")
    assert not (await rpc("ListGroups")).items


@pytest.mark.slow
async def test_job_by_name(backend: Backend) -> None:
    token, name = await backend.create_token("editor", "shop"), "remind/42:pause"
    job = {field: value for field, value in JOB.items() if field != "name"}
    async with served(backend, access=TOKENS) as rpc:
        created = await rpc("ReplaceJob", token, job_id=name, job=job, if_none_match="*")
        assert (created.job.definition.team, created.job.definition.name) == ("shop", name)
        assert await rpc("ReplaceJob", token, job_id=name, job=job, if_none_match="*").code() == Code.ABORTED
        assert (await rpc("PauseJob", token, job_id=name, team="shop")).job.job_id == created.job.job_id
        assert (await rpc("CreateJob", token, job=JOB)).version == 1
        found = await rpc("BatchGetJobs", token, names=[name, "report", "none"])
        assert ([item.definition.team for item in found.items], found.missing) == (["shop", "shop"], ["none"])
        deleted = await rpc("BatchDeleteJobs", token, names=[name, "none"])
        assert [(item.status, item.problem.status) for item in deleted.results] == [(200, 0), (404, 404)]


async def test_write_is_audited(backend: Backend) -> None:
    token = await backend.create_token()
    async with served(backend, access=TOKENS) as rpc:
        job_id = (await rpc("CreateJob", token, job=JOB)).job_id
        audit = await (await rpc.http.get("/v1/audit", headers={"Authorization": f"Bearer {token}"})).json()
    [entry] = [entry for entry in audit["items"] if job_id in entry.values()]
    assert entry["address"] == "127.0.0.1" and entry["caller"] in token


@pytest.mark.slow
async def test_revoking_a_token_ends_its_stream(backend: Backend) -> None:
    run_id = backend.fire(await backend.create_job())
    backend.start(run_id, b"running")
    token, admin = await backend.create_token("viewer"), await backend.auth()
    async with served(backend, access=TOKENS) as rpc:
        stream = rpc("FollowRunLog", token, run_id=run_id)
        await stream.read()
        assert (await rpc.http.delete(f"/v1/tokens/{token.split('_')[1]}", headers=admin)).ok
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            while await stream.read():
                pass
        assert raised.value.code() == Code.UNAUTHENTICATED


async def test_rate_limit_is_shared_with_http(backend: Backend) -> None:
    async with served(backend, requests_per_s=0.001, proxy=ReverseProxy(trusted=parse_networks("127.0.0.1"))) as rpc:
        assert (await rpc.http.get("/v1/jobs", headers={"X-Forwarded-For": "192.0.2.1"})).ok
        assert await rpc.start("ListJobs", b"", x_forwarded_for="192.0.2.1").code() == Code.RESOURCE_EXHAUSTED
        assert await rpc.start("ListJobs", b"", x_forwarded_for="192.0.2.2").code() == Code.OK


async def test_health_follows_readiness(backend: Backend) -> None:
    answers = health_pb2.HealthCheckResponse
    async with served(backend, access=TOKENS) as rpc:
        check = health_pb2_grpc.HealthStub(rpc.channel).Check
        for reason, status in ((None, answers.SERVING), ("no quorum", answers.NOT_SERVING)):
            backend.intercept("cluster.ready", lambda *_, reason=reason: reason)
            assert (await check(health_pb2.HealthCheckRequest())).status == status
        assert await check(health_pb2.HealthCheckRequest(service="other")).code() == Code.NOT_FOUND


@pytest.mark.slow
async def test_the_overview_tells_a_gap_from_zero(rpc: Api, backend: Backend) -> None:
    await add_activity(backend)
    overview = await rpc("GetOverview", team="red")
    assert [job.definition.name for job in overview.unhealthy_jobs] == ["broken"]
    assert (overview.intervals[0].HasField("succeeded"), overview.total.HasField("succeeded")) == (False, True)
    assert (await rpc("GetForecast")).peak_1h.runs == 48
    assert (await rpc("VerifyTicks")).progress == 1


async def test_run_in_is_a_duration(rpc: Api, backend: Backend) -> None:
    created = await rpc("CreateJob", job={"name": "once", "run_in": "3d", "target": {"noop": {}}})
    assert created.next_run_at.ToMilliseconds() == backend.clock.wall_ms() + 3 * 86_400_000
