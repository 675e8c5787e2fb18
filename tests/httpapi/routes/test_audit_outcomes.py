"""The audit log has the action that was asked for, the outcome that the caller got, and who the caller was."""

import json
from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from httpapi.app import ROUTE_TABLES
from httpapi.middleware.authorization import Access
from node.interface.access import AUDIT_VERBS
from raftlog.base.errors import MembershipChangeRejected
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_command
from tests.support.httpapi.backend import JOB, NOW_MS, Backend
from tests.support.httpapi.fixtures import serve
from tests.support.statemachine.driver import put_job

ONLY_NEW = {"If-Match": '"0"'}
STALE = {"If-Match": '"9"'}


async def logged(api: TestClient, *fields: str, query: str = "", headers: Any = None) -> list[tuple[Any, ...]]:
    """Return these fields of each entry, oldest first. They default to the action and the outcome."""
    items = (await (await api.get(f"/v1/audit?{query}", headers=headers)).json())["items"]
    return [tuple(item[field] for field in fields or ("action", "outcome")) for item in reversed(items)]


async def created(api: TestClient, headers: Any = None, **fields: Any) -> str:
    return str((await (await api.post("/v1/jobs", json=JOB | fields, headers=headers)).json())["job_id"])


def race(backend: Backend, monkeypatch: pytest.MonkeyPatch, rival: Any) -> None:
    """Apply the command that `rival` makes of the next audited one just before it."""
    propose = backend.log.propose

    async def overtaken(data: bytes, **options: Any) -> bytes:
        monkeypatch.undo()
        backend.apply(rival(decode_command(decode_command(data).command)))
        return await propose(data, **options)

    monkeypatch.setattr(backend.log, "propose", overtaken)


async def test_repeated_create_of_a_deleted_job_is_a_refusal(api: TestClient) -> None:
    key = {"Idempotency-Key": "k"}
    job_id = await created(api, key)
    assert (await api.post("/v1/jobs", json=JOB, headers=key)).status < 300
    await api.delete(f"/v1/jobs/{job_id}")
    assert (await api.post("/v1/jobs", json=JOB, headers=key)).status == 409
    assert await logged(api, "outcome", query="verb=create_job") == [("ok",), ("existing",), ("already_deleted",)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "body", "action", "team"),
    [
        ("teams/x", {}, "put_team", "x"),
        ("calendars/x", {"days": ["2099-01-01"]}, "put_calendar", None),
        ("groups/x", {"team": "red"}, "put_group", "red"),
        ("secrets/x", {"value": "a long value"}, "put_secret", "default"),
    ],
)
async def test_create_of_an_existing_resource_is_refused_once(
    api: TestClient, path: str, body: Any, action: str, team: str | None
) -> None:
    assert (await api.put(f"/v1/{path}", json=body, headers=ONLY_NEW)).status < 300
    assert (await api.put(f"/v1/{path}", json=body, headers=ONLY_NEW)).status == 412
    assert await logged(api, "action", "about", "team", "version_after", "outcome") == [
        (action, "x", team, 1, "ok"),
        (action, "x", team, None, "version_conflict"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "suffix", "body", "headers", "action"),
    [
        ("PUT", "", JOB, {"If-None-Match": "*"}, "create_job"),
        ("PUT", "", JOB, STALE, "update_job"),
        ("PATCH", "", {"max_retries": 1}, STALE, "update_job"),
        ("POST", ":rollback", {}, STALE, "rollback_job"),
        ("POST", ":pause", {}, STALE, "pause_job"),
        ("POST", ":resume", {}, STALE, "resume_job"),
        ("DELETE", "", None, STALE, "delete_job"),
    ],
)
async def test_failed_condition_on_a_job_is_recorded_once(
    api: TestClient, method: str, suffix: str, body: Any, headers: Any, action: str
) -> None:
    job_id = await created(api)
    for path in (f"{job_id}{suffix}", f"beat{suffix}?team=default"):
        assert (await api.request(method, f"/v1/jobs/{path}", json=body, headers=headers)).status == 412
    expected = (action, job_id, "beat", "default", "version_conflict")
    assert (await logged(api, "action", "about", "name", "team", "outcome"))[1:] == [expected] * 2


def test_every_conditional_route_names_its_action() -> None:
    for table in ROUTE_TABLES:
        for handler, endpoint in table.endpoints.items():
            if any(parameter.name == "If-Match" for parameter in endpoint._operation.parameters):
                assert endpoint.audit, handler
            assert not isinstance(endpoint.audit, str) or endpoint.audit in AUDIT_VERBS


async def test_refusal_is_recorded_once_whoever_decides_it(api: TestClient) -> None:
    await api.put("/v1/teams/default", json={"max_jobs": 1})
    await api.put("/v1/secrets/key", json={"value": "a long value"})
    await created(api, target={"type": "http", "url": "https://a.example", "headers": {"X-Key": "${secret:key}"}})
    assert (await api.put("/v1/jobs/other?team=default", json=JOB | {"name": "other"})).status == 409
    assert (await api.delete("/v1/secrets/key")).status == 409
    assert (await logged(api))[3:] == [("create_job", "jobs_limit"), ("delete_secret", "conflict")]


async def test_bulk_changes_record_each_conflict_once(api: TestClient) -> None:
    await created(api)
    changes = [
        {"operation": "patch_job", "name": "beat", "version": 9, "body": {"max_retries": 1}},
        {"operation": "pause_job", "name": "beat", "version": 9},
        {"operation": "put_group", "name": "g", "version": 9},
        {"operation": "create_job", "body": JOB},
        {"operation": "pause_job", "name": "beat"},
    ]
    await api.post("/v1/changes:validate", json={"changes": changes})
    results = (await (await api.post("/v1/changes", json={"changes": changes})).json())["results"]
    assert [one.get("problem", {}).get("status") for one in results] == [412, 412, 412, 409, None]
    assert (await logged(api))[1:] == [
        ("update_job", "version_conflict"),
        ("pause_job", "version_conflict"),
        ("put_group", "version_conflict"),
        ("create_job", "name_taken"),
        ("pause_job", "ok"),
    ]


async def test_batch_records_each_conflict_once(api: TestClient) -> None:
    await api.put("/v1/teams/default", json={"max_jobs": 1})
    await created(api, {"Idempotency-Key": "k"})
    lines = [JOB | {"idempotency_key": "k", "max_retries": 1}, JOB | {"name": "a"}, JOB | {"name": "b"}]
    headers = {"Content-Type": "application/x-ndjson"}
    await (await api.put("/v1/jobs:batch", data="\n".join(map(json.dumps, lines)), headers=headers)).read()
    entries = (await logged(api, "name", "outcome"))[2:]
    assert sorted(entries) == [("a", "jobs_limit"), ("b", "jobs_limit"), ("beat", "conflict")]


async def test_edit_that_is_retried_has_one_entry(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    job_id = await created(api)
    race(backend, monkeypatch, lambda _: c.PauseJob(now_ms=NOW_MS, job_id=job_id))
    assert (await api.patch(f"/v1/jobs/{job_id}", json={"max_retries": 1})).status == 200
    assert (await logged(api, "action", "version_before", "outcome"))[1:] == [("update_job", 2, "ok")]


async def test_put_that_loses_the_name_is_recorded_as_its_update(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    race(backend, monkeypatch, lambda _: put_job("A", name="beat", team="default", now_ms=NOW_MS, first_due_ms=None))
    assert (await api.put("/v1/jobs/beat?team=default", json=JOB)).status == 200
    assert await logged(api) == [("update_job", "ok")]


@pytest.mark.slow
async def test_actions_are_named_and_keep_their_verbs(api: TestClient) -> None:
    job_id = await created(api)
    await api.patch(f"/v1/jobs/{job_id}", json={"max_retries": 1})
    await api.post(f"/v1/jobs/{job_id}:rollback", json={})
    await api.put("/v1/teams/red", json={})
    await api.delete("/v1/teams/red")
    await api.put("/v1/groups/g", json={})
    await api.post("/v1/groups/g:pause")
    await api.put("/v1/groups/g", json={"max_concurrent": 2, "paused": False})
    assert await logged(api, "action", "verb") == [
        ("create_job", "put_job"),
        ("update_job", "put_job"),
        ("rollback_job", "put_job"),
        ("put_team", "put_team"),
        ("reset_team", "delete_team"),
        ("put_group", "put_group"),
        ("pause_group", "put_group"),
        ("put_group", "put_group"),
        ("resume_group", "put_group"),
    ]
    counts = {"put_job": 3, "rollback_job": 1, "delete_team": 1, "reset_team": 1, "put_group": 4, "pause_group": 1}
    assert {verb: len(await logged(api, query=f"verb={verb}")) for verb in counts} == counts


async def test_action_outside_the_log_records_how_it_ended(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def rejected(*_: Any) -> None:
        raise MembershipChangeRejected("too few members would be live")

    assert (await api.post("/v1/cluster:drain", json={})).status == 409
    await (await api.get("/v1/cluster/snapshot")).read()
    backend.add_peer()
    monkeypatch.setattr(backend.log, "change_member", rejected)
    assert (await api.delete("/v1/cluster/members?node=n2")).status == 409
    assert await logged(api) == [
        ("drain", "started"),
        ("drain", "conflict"),
        ("backup", "started"),
        ("backup", "ok"),
        ("remove_member", "started"),
        ("remove_member", "conflict"),
    ]


@pytest.mark.slow
async def test_token_cannot_pass_for_another_caller(backend: Backend) -> None:
    async with serve(backend, access=Access(requires_tokens=True)) as api:
        admin = {"Authorization": f"Bearer {await backend.create_token(name='admin')}"}
        job_id = await created(api, admin, team="red")
        for number, name in enumerate(("admin", "anonymous", "cluster-key", "token:*/admin")):
            editor = {"Authorization": f"Bearer {await backend.create_token('editor', 'red', name=name)}"}
            await api.patch(f"/v1/jobs/{job_id}", json={"max_retries": 10 + number}, headers=editor)
        paused = await (await api.post(f"/v1/jobs/{job_id}:pause", headers=editor)).json()
        actors = ["token:*/admin", "token:red/admin", "token:red/anonymous", "token:red/cluster-key"]
        actors += ["token:red/token:*/admin"] * 2
        assert [actor for (actor,) in await logged(api, "actor", headers=admin)] == actors
        versions = (await (await api.get(f"/v1/jobs/{job_id}/versions", headers=admin)).json())["items"]
        assert [version["updated_by"] for version in reversed(versions)] == actors
        assert paused["paused_by"] == actors[-1]
        counts = {"admin": 2, "token:*/admin": 1, "token:red/admin": 1, "anonymous": 0, "cluster-key": 0}
        assert {name: len(await logged(api, query=f"caller={name}", headers=admin)) for name in counts} == counts


async def test_session_is_recorded_as_a_sign_in_and_out(backend: Backend) -> None:
    async with serve(backend, access=Access(requires_tokens=True)) as api:
        await api.post("/v1/logout", headers=await backend.sign_in({"red": "editor"}))
        assert await logged(api, "actor", "action", "verb", headers=await backend.auth()) == [
            ("sso:alice", "sign_in", "create_token"),
            ("sso:alice", "sign_out", "revoke_token"),
        ]
