"""Authentication, roles and team isolation."""

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest
from aiohttp import ClientPayloadError
from aiohttp.test_utils import TestClient

from horae.cli.cluster import rotation
from horae_sdk import AsyncClient, Refused
from httpapi.framework import event_stream
from httpapi.middleware import authorization
from httpapi.middleware.authorization import Access
from node.base.access_keys import completion_token
from node.base.keyring import Keyring
from node.interface.errors import Unauthorized, Unavailable
from statemachine.model.records import ROLES, Run
from statemachine.protocol.commands import DeleteJob, RevokeToken
from tests.support.httpapi.backend import CLUSTER_SECRET, NOW_MS, Backend
from tests.support.httpapi.fixtures import serve
from tests.support.httpapi.route_roles import ROUTE_ROLES

TOKENS_REQUIRED = Access(requires_tokens=True)


@pytest.fixture
async def api(backend: Backend) -> AsyncIterator[TestClient]:
    """A client of a node that requires tokens."""
    async with serve(backend, access=TOKENS_REQUIRED) as client:
        yield client


async def run_of(backend: Backend, team: str) -> Run:
    return backend.run(backend.fire(await backend.create_job(team=team)))


def token_id_of(headers: dict[str, str]) -> str:
    return headers["Authorization"].split("_")[1]


def revoke(backend: Backend, headers: dict[str, str]) -> None:
    backend.apply(RevokeToken(now_ms=NOW_MS, token_id=token_id_of(headers)))


# Authentication


@pytest.mark.slow
@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"Authorization": "Bearer"},
        {"Authorization": "Bearer hor_x_y"},
        {"Authorization": "Basic YTpi"},
        {"Horae-Forwarded-By": "n2"},
        {"X-Forwarded-User": "admin"},
    ],
    ids=["nothing", "no token", "wrong token", "password", "as a node", "as a proxy"],
)
async def test_every_endpoint_rejects_requests_without_a_valid_token(api: TestClient, headers: dict[str, str]) -> None:
    for call, need in ROUTE_ROLES.items():
        method, path = call.split(" ")
        if need in ("public", "probe"):
            continue
        response = await api.request(method, re.sub(r"\{\w+\}", "x", path), headers=headers)
        assert response.status == 401, call
        assert response.headers["WWW-Authenticate"] == 'Bearer realm="horae"'
        assert (await response.json())["type"] == "urn:horae:error:unauthorized"


async def test_unknown_path_returns_401_without_a_token(api: TestClient, backend: Backend) -> None:
    assert (await api.get("/v1/nothing")).status == 401
    assert (await api.get("/v1/nothing", headers=await backend.auth("viewer"))).status == 404


@pytest.mark.slow
async def test_probes_and_docs_need_no_token_but_metrics_do(api: TestClient, backend: Backend) -> None:
    for path in ("/healthz", "/readyz", "/openapi.json", "/docs"):
        assert (await api.get(path)).status == 200, path
    assert (await api.get("/metrics")).status == 401
    assert (await api.get("/metrics", headers=await backend.auth("viewer"))).status == 200


async def test_open_probes_are_configurable(backend: Backend) -> None:
    access = Access(requires_tokens=True, open_probes=("metrics",))
    async with serve(backend, access=access) as api:
        statuses = [(await api.get(f"/{name}")).status for name in ("metrics", "healthz", "readyz")]
    assert statuses == [200, 401, 401]


async def test_revoked_token_is_rejected(api: TestClient, backend: Backend) -> None:
    headers = await backend.auth("viewer")
    assert (await api.get("/v1/jobs", headers=headers)).status == 200
    revoke(backend, headers)
    assert (await api.get("/v1/jobs", headers=headers)).status == 401


async def test_node_without_authentication_allows_everything(backend: Backend) -> None:
    async with serve(backend) as api:
        assert (await api.put("/v1/teams/red", json={"weight": 2})).status == 200


async def test_requests_on_one_connection_are_authenticated_separately(api: TestClient, backend: Backend) -> None:
    """The requests of a connection share a task, and with it the context variables."""
    headers = await backend.auth("admin")
    for _ in range(2):
        assert (await api.get("/v1/jobs", headers=headers)).status == 200
        assert (await api.get("/v1/jobs")).status == 401


async def test_stream_ends_when_its_token_is_revoked(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(authorization, "RECHECK_S", 0.001)
    monkeypatch.setattr(event_stream, "HEARTBEAT_S", 0.01)
    monkeypatch.setattr(event_stream, "FIRST_EVENT_S", 0.01)
    headers = await backend.auth("viewer")
    async with api.get("/v1/events", headers=headers) as response:
        assert await response.content.readany()
        backend.fail_with(Unavailable())
        assert await response.content.readany(), "a failed recheck must not end the stream"
        backend.fail_with(None)
        revoke(backend, headers)
        async with asyncio.timeout(10):
            with pytest.raises(ClientPayloadError):
                await response.content.read()


# Roles


@pytest.mark.slow
@pytest.mark.parametrize("role", [*ROLES, "worker", "join"])
async def test_each_role_has_exactly_its_permissions(api: TestClient, backend: Backend, role: Any) -> None:
    headers = await backend.auth(role)
    for call, need in ROUTE_ROLES.items():
        method, path = call.split(" ")
        if need in ("public", "probe") or path == "/v1/events":
            continue
        required = "operator" if need == "attempt" else need
        response = await api.request(method, re.sub(r"\{\w+\}", "x", path), headers=headers)
        is_ordered = role in ROLES and required in ROLES
        allowed = ROLES.index(role) >= ROLES.index(required) if is_ordered else role == required
        assert (response.status != 403) is allowed, (call, response.status)
        if not allowed:
            assert required in (await response.json())["detail"]


# Teams


async def test_objects_of_another_team_return_404(api: TestClient, backend: Backend) -> None:
    headers = await backend.auth("admin", team="blue")
    run = await run_of(backend, "red")
    job = f"/v1/jobs/{run.job_id}"
    spec = {"name": "a", "team": "blue", "schedule": "@every 5s", "target": {"type": "noop"}}
    calls: list[tuple[str, str, Any]] = [
        ("GET", job, None),
        ("GET", f"{job}/runs", None),
        ("GET", f"{job}/backfills", None),
        ("GET", f"/v1/runs/{run.run_id}", None),
        ("GET", f"/v1/runs/{run.run_id}/log", None),
        ("GET", f"/v1/runs/{run.run_id}/log?follow=1", None),
        ("GET", f"/v1/schedules:preview?job_id={run.job_id}", None),
        ("GET", "/v1/teams/red", None),
        ("PUT", job, spec),
        ("PATCH", job, {"priority": 1}),
        ("DELETE", job, None),
        ("POST", f"{job}:pause", {}),
        ("POST", f"{job}:resume", {}),
        ("POST", f"{job}:run", {}),
        ("POST", f"{job}:backfill", {"from": "2026-11-29T00:00:00Z", "to": "2026-11-29T00:01:00Z"}),
        ("POST", f"{job}:backfill", {"from": "2026-11-29T00:00:00Z", "to": "2026-11-29T00:01:00Z", "dry_run": True}),
        ("POST", f"/v1/runs/{run.run_id}:cancel", {}),
        ("POST", f"/v1/runs/{run.run_id}:redrive", {}),
        ("POST", f"/v1/runs/{run.run_id}:complete", {"fence_token": 1, "outcome": "succeeded"}),
        ("POST", f"/v1/runs/{run.run_id}:heartbeat", {"fence_token": 1}),
    ]
    for method, path, body in calls:
        response = await api.request(method, path, headers=headers, json=body)
        assert response.status == 404, (method, path, await response.text())
        assert "red" not in (await response.json())["detail"].replace("/v1/teams/red", "").replace("team red", "")
    assert [job.version for job in backend.jobs()] == [1]


async def test_history_of_a_deleted_job_is_visible_only_to_its_team(api: TestClient, backend: Backend) -> None:
    run = await run_of(backend, "red")
    backend.apply(DeleteJob(now_ms=NOW_MS, job_id=run.job_id))
    for team, status in (("blue", 404), ("red", 200)):
        headers = await backend.auth("viewer", team=team)
        assert (await api.get(f"/v1/jobs/{run.job_id}/runs", headers=headers)).status == status


async def test_lists_contain_only_the_tokens_team(api: TestClient, backend: Backend) -> None:
    for team in ("red", "blue"):
        await backend.create_job(team=team)
        await backend.auth("viewer", team)
    headers = await backend.auth("admin", team="blue")
    for path, name in (("/v1/jobs", "team"), ("/v1/teams", "team"), ("/v1/tokens", "team")):
        items = (await (await api.get(path, headers=headers)).json())["items"]
        assert {item[name] for item in items} == {"blue"}, path
    for path in ("/v1/jobs?team=red", "/v1/runs?state=dead&team=red", "/v1/tokens?team=red"):
        response = await api.get(path, headers=headers)
        assert response.status == 403, path
        assert "blue" in (await response.json())["detail"]


async def test_team_list_is_empty_for_a_team_without_jobs_or_settings(api: TestClient, backend: Backend) -> None:
    response = await api.get("/v1/teams", headers=await backend.auth("viewer", "new"))
    assert (response.status, await response.json()) == (200, {"items": [], "next_cursor": None})


async def test_team_token_creates_objects_only_in_its_team(api: TestClient, backend: Backend) -> None:
    headers = await backend.auth("admin", team="blue")
    spec = {"name": "a", "schedule": "@every 5s", "target": {"type": "noop"}}
    statuses = [
        (await api.post("/v1/jobs", headers=headers, json=spec | fields)).status
        for fields in ({"team": "default"}, {"team": "red"}, {"team": "blue"})
    ]
    assert statuses == [403, 403, 201]
    job_id = backend.jobs()[0].job_id
    moved = await api.patch(f"/v1/jobs/{job_id}", headers=headers, json={"team": "red"})
    assert moved.status == 403
    for team, status in ((None, 403), ("red", 403), ("blue", 201)):
        body = {"name": f"t{team}", "role": "admin", "team": team}
        assert (await api.post("/v1/tokens", headers=headers, json=body)).status == status


async def test_batch_is_authorized_line_by_line(api: TestClient, backend: Backend) -> None:
    headers = await backend.auth("editor", team="blue") | {"Content-Type": "application/x-ndjson"}
    lines = [
        msgspec.json.encode({"name": "a", "team": team, "schedule": "@every 5s", "target": {"type": "noop"}})
        for team in ("red", "blue")
    ]
    response = await api.post("/v1/jobs:batch", headers=headers, data=b"\n".join(lines))
    verdicts = [msgspec.json.decode(line)["status"] for line in (await response.read()).splitlines()]
    assert verdicts == [403, 201]


async def test_cluster_wide_operations_need_a_token_without_a_team(api: TestClient, backend: Backend) -> None:
    backend.add_peer("n2")
    team_admin, cluster_admin = await backend.auth("admin", team="blue"), await backend.auth("admin")
    calls: list[tuple[str, str, Any]] = [
        ("PUT", "/v1/teams/blue", {"weight": 9}),
        ("DELETE", "/v1/teams/blue", None),
        ("PUT", "/v1/calendars/x", {"days": []}),
        ("DELETE", "/v1/calendars/x", None),
        ("POST", "/v1/cluster:transfer", {}),
        ("GET", "/v1/cluster/snapshot", None),
        ("POST", "/v1/cluster:drain", {"node": "n1"}),
        ("GET", "/metrics", None),
    ]
    for method, path, body in calls:
        rejected = await api.request(method, path, headers=team_admin, json=body)
        assert rejected.status == 403, path
        assert "team" in (await rejected.json())["detail"]
        assert (await api.request(method, path, headers=cluster_admin, json=body)).status < 300, path
    assert (await api.get("/v1/calendars", headers=team_admin)).status == 200


async def test_token_cannot_be_revoked_by_another_team(api: TestClient, backend: Backend) -> None:
    token_id = token_id_of(await backend.auth("viewer", team="red"))
    statuses = [
        (await api.delete(f"/v1/tokens/{token_id}", headers=await backend.auth("admin", team=team))).status
        for team in ("blue", "red")
    ]
    assert statuses == [404, 204]


async def test_secrets_are_isolated_by_team(api: TestClient, backend: Backend) -> None:
    """A team token's requests default to its own team."""
    red, blue = await backend.auth("editor", team="red"), await backend.auth("editor", team="blue")
    path, body = "/v1/secrets/key", {"value": "hunter2"}
    assert (await (await api.put(path, headers=red, json=body)).json())["team"] == "red"
    assert (await api.get(path, headers=red)).status == 200
    for call in (api.get(path, headers=blue), api.delete(path, headers=blue)):
        assert (await call).status == 404
    assert (await (await api.get("/v1/secrets", headers=blue)).json())["items"] == []
    for call in (
        api.put(path, headers=blue, json=body | {"team": "red"}),
        api.get(f"{path}?team=red", headers=blue),
        api.get("/v1/secrets?team=red", headers=blue),
        api.delete(f"{path}?team=red", headers=blue),
    ):
        assert (await call).status == 403
    viewer = await backend.auth("viewer", team="red")
    assert (await api.get(path, headers=viewer)).status == 200
    assert (await api.put(path, headers=viewer, json=body)).status == 403
    assert (await api.delete(path, headers=red)).status == 204


async def test_events_are_isolated_by_team(api: TestClient, backend: Backend) -> None:
    headers = await backend.auth("viewer", team="blue")
    async with api.get("/v1/events", headers=headers) as response:
        await response.content.readuntil(b"event: start")
        for team in ("red", "blue"):
            await run_of(backend, team)
        seen = await response.content.readuntil(b'"team":"blue"')
    assert b'"team":"blue"' in seen
    assert b'"team":"red"' not in seen


async def test_backfill_cannot_be_cancelled_by_another_team(api: TestClient, backend: Backend) -> None:
    job_id = await backend.create_job(team="red")
    span = {"from": "2026-11-30T00:59:00Z", "to": "2026-11-30T00:59:30Z"}
    started = await api.post(f"/v1/jobs/{job_id}:backfill", headers=await backend.auth(), json=span)
    path = f"/v1/backfills/{(await started.json())['backfill_id']}:cancel"
    assert (await api.post(path, headers=await backend.auth("admin", team="blue"), json={})).status == 404
    assert (await api.post(path, headers=await backend.auth("operator", team="red"), json={})).status == 200


# Completion tokens


async def test_completion_token_authorizes_only_reports_for_its_attempt(api: TestClient, backend: Backend) -> None:
    run = await run_of(backend, "red")
    backend.claim(backend.finish(run.run_id, outcome="failed"))
    path, body = f"/v1/runs/{run.run_id}:heartbeat", {"fence_token": 2}
    forged, outdated = completion_token(b"x" * 32, run.run_id, 2), completion_token(CLUSTER_SECRET, run.run_id, 1)
    for text, status in ((forged, 401), (outdated, 403)):
        response = await api.post(path, headers={"Authorization": f"Bearer {text}"}, json=body)
        assert response.status == status, text
    own = {"Authorization": f"Bearer {completion_token(CLUSTER_SECRET, run.run_id, 2)}"}
    assert (await api.post(path, headers=own, json=body)).status == 200
    for method, other in (("GET", f"/v1/runs/{run.run_id}"), ("POST", f"/v1/runs/{run.run_id}:cancel")):
        assert (await api.request(method, other, headers=own)).status == 401


async def test_removed_secret_signs_reports_only_for_earlier_runs(api: TestClient, backend: Backend) -> None:
    async def status_with_old_secret(run: Any) -> int:
        headers = {"Authorization": f"Bearer {completion_token(CLUSTER_SECRET, run.run_id, run.token)}"}
        return (
            await api.post(f"/v1/runs/{run.run_id}:heartbeat", headers=headers, json={"fence_token": run.token})
        ).status

    authenticated = (200, 409)  # 409: the attempt is not running
    earlier = await run_of(backend, "red")
    backend.clock.now_ms += 60_000
    later = await run_of(backend, "blue")
    promoted = rotation.promote(rotation.stage(Keyring.of_secret(CLUSTER_SECRET), rotation.KINDS))
    backend.use_keyring(promoted)
    assert await status_with_old_secret(later) in authenticated
    backend.use_keyring(rotation.remove(promoted, earlier.created_ms))
    assert await status_with_old_secret(earlier) in authenticated
    assert await status_with_old_secret(later) == 401


# Forwarding and the Python client


async def test_forwarded_request_is_authenticated_again(api: TestClient, backend: Backend) -> None:
    """A node forwards the caller's own token and does not trust another node's claim about the caller."""
    leader = backend.add_peer("n2")
    backend.log.leader = leader.log.leader = "n2"
    headers = await backend.auth("admin")
    async with serve(leader, access=TOKENS_REQUIRED):
        accepted = await api.post("/v1/cluster:transfer", headers=headers)
        leader.intercept("tokens.authenticate", AsyncMock(side_effect=Unauthorized))
        rejected = await api.post("/v1/cluster:transfer", headers=headers)
    assert (accepted.status, rejected.status) == (200, 401)


async def test_client_sends_its_token(api: TestClient, backend: Backend) -> None:
    text = await backend.create_token("editor")
    url = str(api.make_url("/"))
    async with AsyncClient(url, token=text, retry_s=0) as client:
        created = await client.create_job({"name": "a", "schedule": "@every 5s", "target": {"type": "noop"}})
        with pytest.raises(Refused) as rejected:
            await client.create_token("x", role="admin")
        assert rejected.value.status == 403
    async with AsyncClient(url, retry_s=0) as client:
        with pytest.raises(Refused) as rejected:
            await client.job(created["job_id"])
        assert rejected.value.status == 401
