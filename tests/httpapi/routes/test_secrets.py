"""The secret endpoints."""

from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import Backend
from tests.support.httpapi.problems import problem_of

VALUE = "hunter2-and-more"


async def put(api: TestClient, name: str = "key", *, match: str | None = None, **body: Any) -> Any:
    headers = {} if match is None else {"If-Match": f'"{match}"'}
    return await api.put(f"/v1/secrets/{name}", json={"value": VALUE} | body, headers=headers)


async def test_secret_is_set_read_and_deleted_without_exposing_its_value(api: TestClient) -> None:
    responses = [await put(api), await put(api, value=f"{VALUE}!", team="default")]
    assert [(response.status, response.headers["ETag"]) for response in responses] == [(200, '"1"'), (200, '"2"')]
    responses += [await api.get("/v1/secrets/key"), await api.get("/v1/secrets"), await api.get("/v1/secrets?team=red")]
    bodies = [await response.json() for response in responses]
    fields = {"name": "key", "team": "default"}
    assert bodies[0] == fields | {key: bodies[0][key] for key in ("created_at", "updated_at")} | {"version": 1}
    assert bodies[1] == bodies[2] == bodies[0] | {"version": 2}
    assert bodies[3] == {"items": [bodies[2]], "next_cursor": None}
    assert bodies[4]["items"] == []
    assert (await api.delete("/v1/secrets/key")).status == 204
    gone = [await api.get("/v1/secrets/key"), await api.delete("/v1/secrets/key")]
    assert [response.status for response in gone] == [404, 404]
    assert not [text for text in [await response.text() for response in (*responses, *gone)] if "hunter2" in text]


@pytest.mark.slow
async def test_secrets_are_scoped_to_their_team(api: TestClient) -> None:
    assert (await put(api, team="red")).status == 200
    assert (await api.get("/v1/secrets/key")).status == 404
    assert (await (await api.get("/v1/secrets/key?team=red")).json())["team"] == "red"
    assert (await api.delete("/v1/secrets/key?team=blue")).status == 404
    assert (await api.delete("/v1/secrets/key?team=red")).status == 204


async def test_secret_changes_honour_if_match(api: TestClient) -> None:
    statuses = [(await put(api, match=match)).status for match in ("1", "0", "0", "1", "1")]
    assert statuses == [412, 200, 412, 200, 412]
    assert (await api.delete("/v1/secrets/key", headers={"If-Match": '"1"'})).status == 412
    assert (await api.delete("/v1/secrets/key", headers={"If-Match": '"2"'})).status == 204


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "body", "path"),
    [
        ("Key", {}, "name"),
        ("-key", {}, "name"),
        ("x" * 64, {}, "name"),
        ("key", {"team": "a b"}, "team"),
        ("key", {"team": ""}, "team"),
        ("key", {"value": "abc"}, "value"),
        ("key", {"value": "hunter2" + "\u00e9" * 8192}, "value"),
        ("key", {"value": ["hunter2"]}, "value"),
        ("key", {"value": None}, "value"),
        ("key", {"valeu": "hunter2"}, "valeu"),
    ],
)
async def test_invalid_secret_names_the_field_without_echoing_the_value(
    empty_api: ClientSession, name: str, body: dict[str, Any], path: str
) -> None:
    response = await put(empty_api, name, **body)
    assert response.status == 422
    assert [error["path"] for error in (await response.json())["errors"]] == [path]
    assert "hunter2" not in await response.text()


async def test_name_and_value_of_maximum_length_are_accepted(api: TestClient) -> None:
    assert (await put(api, "x" * 63, value="\u00e9" * 8192)).status == 200


async def test_invalid_secret_name_returns_404(api: TestClient) -> None:
    for name in ("x" * 300, "Key"):
        statuses = [(await api.request(method, f"/v1/secrets/{name}")).status for method in ("GET", "DELETE")]
        assert statuses == [404, 404]


async def test_signing_secret_that_is_a_reference_is_not_masked(api: TestClient) -> None:
    """A reference reveals nothing, and showing it lets a client write back what it read."""
    target = {"type": "http", "url": "https://a.example", "signing_secret": "${secret:key}"}
    spec = {"name": "a", "schedule": "@every 5s", "target": target}
    created = await api.post("/v1/jobs", json=spec)
    assert created.status == 201, await created.text()
    path = f"/v1/jobs/{(await created.json())['job_id']}"
    fetched = await (await api.get(path)).json()
    assert fetched["target"]["signing_secret"] == "${secret:key}"
    patched = await api.patch(path, json={"target": {"url": "https://b.example/${secret:key}"}})
    assert (await patched.json())["target"] == fetched["target"] | {"url": "https://b.example/${secret:key}"}


async def test_malformed_reference_names_its_field(api: TestClient) -> None:
    target = {"type": "http", "url": "https://a.example", "headers": {"X-Key": "${secrets:key}"}}
    response = await api.post("/v1/jobs", json={"name": "a", "schedule": "@every 5s", "target": target})
    assert response.status == 422
    [error] = (await response.json())["errors"]
    assert error["path"] == "target.headers.X-Key"
    assert "${secret:NAME}" in error["message"]


async def test_deleting_a_secret_in_use_names_its_users(api: TestClient, backend: Backend) -> None:
    await api.put("/v1/secrets/pw", json={"value": VALUE})
    http = {"type": "http", "url": "http://127.0.0.1:9000/form"}
    await backend.create_job(name="in-args", target=http, args={"key": "${secret:pw}"})
    await backend.create_job(name="escaped", target=http | {"body": "$${secret:pw} ${secret:pw2}"})
    await backend.create_job(name="foreign", team="red", target=http | {"body": "${secret:pw}"})
    await backend.create_job(name="form", target=http | {"body": "user=a&password=${secret:pw}"})
    await backend.create_job(name="env", target={"type": "command", "argv": ["a"], "env": {"A": "${secret:pw}"}})
    await backend.create_job(name="hook", notify={"url": "https://a.example/${secret:pw}"})
    await api.put("/v1/teams/default", json={"notify": {"to": ["${secret:pw}"]}})
    problem = await problem_of(await api.delete("/v1/secrets/pw"), 409)
    assert "by job env, job form, job hook, the default notifications of team default." in problem["detail"]
    assert (await api.delete("/v1/secrets/pw?force=true")).status == 204


async def test_secret_is_not_taken_for_unused_if_the_search_was_cut_short(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.secret_users.JOBS_SEARCHED_MAX", 1)
    await api.put("/v1/secrets/pw", json={"value": VALUE})
    for name in "abc":
        await backend.create_job(name=name)
    assert "possibly 2 jobs" in (await problem_of(await api.delete("/v1/secrets/pw"), 409))["detail"]
