"""Literal credentials are shown as placeholders, which can be written back only to where the credentials were."""

from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from httpapi.middleware.authorization import Access
from node.interface.placeholders import parts_of
from node.policy.resources import TeamRequest
from tests.support.httpapi.backend import JOB, Backend
from tests.support.httpapi.fixtures import serve
from tests.support.httpapi.problems import problem_of

Json = dict[str, Any]

NOTIFY = {"to": ["ntfy://127.0.0.1:9000/hunter2"], "url": "http://127.0.0.1:9000/hook/hunter2"}
BASIC = {"type": "http", "url": "http://bob:hunter2@127.0.0.1:9000/leak"}
BEARER = {"type": "http", "url": "https://a.example/run", "headers": {"Authorization": "Bearer hunter2"}}
GRPC = {"type": "grpc", "address": "a.example:443", "rpc": "a.B/C", "metadata": {"token-bin": "hunter2A"}}
COMMAND = {"type": "command", "argv": ["dump", "--token", "hunter2"], "env": {"PGHOST": "a", "PGPASSWORD": "hunter2"}}
PATH = "/v1/jobs/beat"


@pytest.fixture
async def secured(backend: Backend) -> AsyncIterator[TestClient]:
    async with serve(backend, access=Access(requires_tokens=True)) as client:
        yield client


async def fetched(api: TestClient, backend: Backend, target: Json) -> Json:
    await backend.create_job(target=target, notify=NOTIFY)
    return await (await api.get(PATH)).json()


async def refused_paths(response: Any) -> list[str]:
    problem = await problem_of(response, 422)
    assert "hunter2" not in str(problem)
    return [error["path"] for error in problem["errors"]]


@pytest.mark.slow
@pytest.mark.parametrize("target", [BASIC, BEARER, GRPC, COMMAND], ids=["basic", "bearer", "grpc", "command"])
async def test_credentials_are_never_shown_and_survive_every_edit(
    api: TestClient, backend: Backend, target: Json
) -> None:
    job = await fetched(api, backend, target)
    stored = parts_of(backend.jobs()[0])
    responses = [
        await api.put(PATH, json=job | {"priority": 1}),
        await api.patch(PATH, json={"priority": 2}),
        await api.post(f"{PATH}:rollback"),
        *[await api.get(path) for path in ("/v1/jobs", f"{PATH}/versions", f"{PATH}/diff", "/v1/audit")],
    ]
    assert {response.status for response in responses} == {200}
    assert "hunter2" not in str([job, *[await response.text() for response in responses]])
    assert (parts_of(backend.jobs()[0]), backend.jobs()[0].version) == (stored, 4)


async def test_placeholders_cannot_create_a_job(api: TestClient, backend: Backend) -> None:
    copy = await fetched(api, backend, BASIC) | {"name": "copy"}
    for send, path in ((api.post, "/v1/jobs"), (api.put, "/v1/jobs/copy"), (api.post, "/v1/jobs:validate")):
        assert await refused_paths(await send(path, json=copy)) == ["target.url", "notify.url", "notify.to[0]"]
    assert len(backend.jobs()) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "edit", "path"),
    [
        (BASIC, {"url": "http://bob:********@127.0.0.2:9000/leak"}, "target.url"),
        (BEARER, {"url": "https://b.example/run"}, "target.headers.Authorization"),
        (BEARER, {"url": "http://a.example/run"}, "target.headers.Authorization"),
        (BEARER, {"url": "https://a.example:8443/run"}, "target.headers.Authorization"),
        (BEARER, {"headers": {"X-Echo": "********"}}, "target.headers.X-Echo"),
        (GRPC, {"address": "b.example:443"}, "target.metadata.token-bin"),
        (COMMAND, {"argv": ["dump"], "env": {"PGHOST": "b", "PGPASSWORD": "********"}}, "target.env.PGPASSWORD"),
    ],
)
async def test_placeholder_does_not_follow_an_edit_elsewhere(
    api: TestClient, backend: Backend, target: Json, edit: Json, path: str
) -> None:
    job = await fetched(api, backend, target)
    assert await refused_paths(await api.put(PATH, json=job | {"target": job["target"] | edit})) == [path]
    assert await refused_paths(await api.patch(PATH, json={"target": edit})) == [path]


async def test_webhook_placeholder_belongs_to_its_host(api: TestClient, backend: Backend) -> None:
    url = (await fetched(api, backend, BEARER))["notify"]["url"].replace("127.0.0.1", "127.0.0.2")
    assert await refused_paths(await api.patch(PATH, json={"notify": {"url": url}})) == ["notify.url"]


async def test_path_can_change_and_host_can_with_the_credential(api: TestClient, backend: Backend) -> None:
    await fetched(api, backend, BEARER)
    assert (await api.patch(PATH, json={"target": {"url": "https://a.example/other"}})).status == 200
    assert parts_of(backend.jobs()[0])["target"]["headers"] == BEARER["headers"]
    moved = {"url": "https://b.example", "headers": {"Authorization": "Bearer other"}}
    assert (await api.patch(PATH, json={"target": moved})).status == 200
    changes = (await (await api.get(f"{PATH}/diff")).json())["changes"]
    assert changes[-1] == {"path": "target.headers.Authorization", "old": "********", "new": "(another secret)"}
    assert (await api.post(f"{PATH}:rollback")).status == 200
    assert parts_of(backend.jobs()[0])["target"]["headers"] == BEARER["headers"]


async def test_entries_of_a_list_keep_their_own_credentials_when_they_move(api: TestClient, backend: Backend) -> None:
    argv = ["dump", "--token", "first", "--password", "second"]
    await fetched(api, backend, {"type": "command", "argv": argv})
    moved = ["dump", "-v", "--password", "********", "--token", "********"]
    assert (await api.patch(PATH, json={"target": {"argv": moved}})).status == 200
    assert list(parts_of(backend.jobs()[0])["target"]["argv"]) == ["dump", "-v", *argv[3:], *argv[1:3]]


async def test_saving_gives_no_warning_and_asterisks_are_ordinary_text(api: TestClient) -> None:
    created = await api.post("/v1/jobs", json=JOB | {"target": BEARER | {"body": "******** report ********"}})
    assert created.status == 201 and "warnings" not in await created.json()


@pytest.mark.parametrize(("role", "can_tell"), [("viewer", False), ("operator", False), ("editor", True)])
async def test_only_an_editor_learns_from_a_dry_run_whether_a_guess_is_right(
    secured: TestClient, backend: Backend, role: str, can_tell: bool
) -> None:
    job_id = await backend.create_job(target=BEARER, idempotency_key="k")
    headers, answers = await backend.auth(role), []
    for guess in ("Bearer hunter2", "Bearer hunter3"):
        body = JOB | {"target": BEARER | {"headers": {"Authorization": guess}}}
        post = partial(secured.post, headers=headers)
        await backend.service.teams.put("default", TeamRequest())
        change = {"operation": "update_job", "name": JOB["name"], "body": body}
        [tried] = (await (await post("/v1/changes:validate", json={"changes": [change]})).json())["results"]
        repeated = await post("/v1/jobs:validate", json=body | {"idempotency_key": "k"})
        await backend.service.teams.put("default", TeamRequest(target_types=("noop",)))  # Only a change is refused.
        replaced = await post("/v1/jobs:validate", params={"job_id": job_id}, json=body)
        answers.append([tried.get("changed_credentials"), repeated.status, replaced.status])
    assert answers[1] == [["target.headers.Authorization"] if can_tell else None, 409, 403]
    assert answers[0] == ([None, 200, 200] if can_tell else answers[1])


async def test_team_webhook_is_masked_and_kept(api: TestClient, backend: Backend) -> None:
    team = await (await api.put("/v1/teams/red", json={"notify": NOTIFY})).json()
    assert "hunter2" not in str(team) + await (await api.get("/v1/teams")).text()
    assert (await api.put("/v1/teams/red", json={"notify": team["notify"], "weight": 2})).status == 200
    assert backend.team("red").notify.destinations == (NOTIFY["url"], *NOTIFY["to"])
    copied = await api.put("/v1/teams/blue", json={"notify": team["notify"]})
    assert await refused_paths(copied) == ["notify.url", "notify.to[0]"]
