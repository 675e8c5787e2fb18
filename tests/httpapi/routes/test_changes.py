"""POST /v1/changes makes many writes, each with its own conditions, role and result."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from httpapi.middleware.authorization import Access
from node.interface.errors import Unavailable
from tests.support.httpapi.backend import JOB, Backend
from tests.support.httpapi.fixtures import serve
from tests.support.planted_bugs import plant_bug
from tests.support.statemachine.driver import set_version


def create(name: str, **fields: Any) -> dict[str, Any]:
    return {"operation": "create_job", "body": JOB | {"name": name} | fields}


def change(operation: str, name: str, **fields: Any) -> dict[str, Any]:
    return {"operation": f"{operation}_job", "name": name} | fields


async def statuses(api: TestClient, *changes: Any, path: str = "/v1/changes", **options: Any) -> list[int]:
    response = await api.post(path, json={"changes": changes}, **options)
    assert response.status == 200, await response.text()
    return [result.get("problem", {}).get("status", 200) for result in (await response.json())["results"]]


def states(backend: Backend) -> dict[str, bool]:
    return {job.name: job.paused_ms is not None for job in backend.jobs()}


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/v1/changes", "/v1/changes:validate"])
async def test_each_change_sees_the_earlier_ones_and_fails_alone(api: TestClient, backend: Backend, path: str) -> None:
    changes = [
        *(create("a"), create("b", schedule="never"), create("c"), create("a")),
        *(change("pause", "a"), change("pause", "b"), change("pause", "c", version=7)),
        *(change("patch", "c", body={"priority": 3}, version=1), change("delete", "c", version=1)),
    ]
    assert await statuses(api, *changes, path=path) == [200, 422, 200, 409, 200, 404, 412, 200, 412]
    assert states(backend) == ({"a": True, "c": False} if path == "/v1/changes" else {})


async def test_a_job_that_took_over_the_name_is_left_alone(api: TestClient, backend: Backend) -> None:
    first = await backend.create_job(name="a")
    await statuses(api, change("delete", "a"), create("a"))
    assert await statuses(api, change("delete", "a", job_id=first, version=1)) == [412]
    assert states(backend) == {"a": False}


async def test_nothing_is_tried_after_an_outage(api: TestClient, backend: Backend) -> None:
    async def fail(*_: Any) -> None:
        raise Unavailable

    backend.intercept("jobs.change_many", fail)
    assert await statuses(api, create("a"), change("pause", "a"), create("b")) == [200, 503, 503]
    assert states(backend) == {"a": False}


async def test_each_change_needs_its_own_role_and_is_audited(backend: Backend) -> None:
    await backend.create_job(name="a", team="blue")
    await backend.create_job(name="b", team="red")
    async with serve(backend, access=Access(requires_tokens=True)) as api:
        changes = [change("pause", "a"), change("pause", "b", team="red"), change("delete", "a"), create("c")]
        changes.append({"operation": "put_team", "name": "blue", "body": {"max_jobs": 9}})
        assert await statuses(api, *changes, headers=await backend.auth("operator", "blue")) == [200, *[403] * 4]
        audit = await (await api.get("/v1/audit", headers=await backend.auth())).json()
    assert states(backend) == {"a": True, "b": False}
    assert [entry["outcome"] for entry in audit["items"] if "pause" in entry["verb"]] == ["ok"]


def by_id(operation: str, job_ids: list[str]) -> list[dict[str, Any]]:
    return [{"operation": f"{operation}_job", "job_id": job_id} for job_id in job_ids]


@pytest.mark.parametrize(("version", "commands"), [(7, 5), (8, 2)])
async def test_selected_jobs_share_commands_if_the_version_allows(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch, version: int, commands: int
) -> None:
    set_version(backend.log.shared.machine, version)
    monkeypatch.setattr("node.service.jobs.commits.CHANGED_JOBS_MAX", 3)
    for name in "abcdef":
        await backend.create_job(name=name, labels={} if name == "f" else {"db": "orders"})
    for operation, state in (("pause", "active"), ("resume", "paused"), ("delete", "active")):
        selected = (await (await api.get("/v1/job-summaries?label=db")).json())["items"]
        assert [(job["name"], job["state"]) for job in selected] == [(name, state) for name in "abcde"]
        backend.log.shared.commands.clear()
        assert await statuses(api, *by_id(operation, [job["job_id"] for job in selected])) == [200] * 5
        assert len(backend.log.shared.commands) == commands
    assert states(backend) == {"f": False}
    audit = (await (await api.get("/v1/audit?about=c")).json())["items"]
    assert [entry["verb"] for entry in audit] == ["delete_job", "resume_job", "pause_job"]


async def test_another_teams_job_is_not_found_by_its_id(backend: Backend) -> None:
    job_ids = [await backend.create_job(name=team, team=team) for team in ("blue", "red")]
    async with serve(backend, access=Access(requires_tokens=True)) as api:
        headers = await backend.auth("editor", "blue")
        for path in ("/v1/changes:validate", "/v1/changes"):
            changes = [*by_id("pause", [*job_ids, "", "~"]), by_id("delete", job_ids)[1] | {"version": 7}]
            assert await statuses(api, *changes, path=path, headers=headers) == [200, 404, 404, 404, 404]
    assert states(backend) == {"blue": True, "red": False}


async def test_a_team_is_a_condition_for_an_id(api: TestClient, backend: Backend) -> None:
    job_ids = [await backend.create_job(name=team, team=team) for team in ("blue", "red")]
    assert await statuses(api, *(one | {"team": "blue"} for one in by_id("delete", job_ids))) == [200, 412]
    assert states(backend) == {"red": False}


@pytest.mark.plants_bug
async def test_a_job_that_fails_its_command_does_not_fail_the_others(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    job_ids = [await backend.create_job(name=name) for name in ("a", "broken", "z")]
    plant_bug(monkeypatch, "statemachine.jobs.delete.remove_job", "broken")
    assert await statuses(api, *by_id("delete", job_ids)) == [200, 500, 200]
    assert list(states(backend)) == ["broken"]
