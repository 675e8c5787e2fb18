"""The dead list through the API: groups, their runs, dismissal and redrive, in both tiers and across an upgrade."""

from typing import Any
from unittest.mock import AsyncMock

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from node.interface.errors import Unavailable
from tests.support.httpapi.backend import Backend


def die(backend: Backend, job_id: str, detail: str = "HTTP 503 Busy") -> str:
    return backend.finish(backend.fire(job_id), outcome="failed", detail=detail)


async def get(api: TestClient, path: str, **query: Any) -> Any:
    response = await api.get(path, params=query)
    assert response.status == 200, await response.text()
    return await response.json()


async def post(api: TestClient, path: str, **body: Any) -> Any:
    response = await api.post(path, json=body)
    assert response.status == 200, await response.text()
    return await response.json()


async def listed(api: TestClient, **query: Any) -> list[str]:
    page = await get(api, "/v1/dead-runs", **query)
    rest = await listed(api, **query | {"cursor": page["next_cursor"]}) if page["next_cursor"] else []
    return [run["run_id"] for run in page["items"]] + rest


@pytest.mark.slow
async def test_groups_count_both_tiers_and_list_their_runs(backend: Backend, api: TestClient) -> None:
    rare = await backend.create_job(name="rare", team="billing", max_retries=0)
    busy = await backend.create_job(name="busy", max_retries=0)
    single = die(backend, rare, "exit code 2")
    many = [die(backend, busy, f"HTTP 503 request {number}") for number in range(3)]
    backend.set_time(backend.run(many[-1]).due_ms)
    backend.archive([single, *many[:2]])
    page = await get(api, "/v1/dead-run-groups", limit=1)
    [group] = page["items"]
    assert page["total_runs"] == 4
    assert (group["job_name"], group["cause"], group["count"]) == ("busy", "HTTP 503", 3)
    assert (group["sample_run_id"], group["sample_error"]) == (many[2], "HTTP 503 request 2")
    rest = await get(api, "/v1/dead-run-groups", cursor=page["next_cursor"])
    assert rest["items"] == (await get(api, "/v1/dead-run-groups", team="billing"))["items"] != []
    assert await listed(api, job_id=busy, cause="HTTP 503", limit=1) == many[::-1]
    assert await listed(api, job_id=busy, cause="timeout") == []
    assert sorted(await listed(api)) == sorted([single, *many])


@pytest.mark.slow
async def test_dismissed_run_leaves_the_list_and_bulk_redrive_but_not_the_history(
    backend: Backend, api: TestClient
) -> None:
    job_id = await backend.create_job(max_retries=0)
    runs = [die(backend, job_id), die(backend, job_id), die(backend, job_id, "exit code 1")]
    backend.set_time(backend.run(runs[-1]).due_ms)
    backend.archive(runs)
    for _ in range(2):
        assert (await post(api, f"/v1/runs/{runs[0]}:dismiss"))["dismissed"] is True
    history = (await get(api, "/v1/runs", state="dead"))["items"]
    assert [run.get("dismissed") for run in history] == [None, None, True]
    assert (await post(api, "/v1/runs:redrive", job_id=job_id, cause="HTTP 503"))["redriven"] == 1
    assert await listed(api) == [runs[2]]
    assert "dismissed" not in await post(api, f"/v1/runs/{runs[0]}:redrive")
    assert (await api.post(f"/v1/runs/{runs[0]}:dismiss")).status == 409
    assert (await get(api, "/v1/dead-run-groups"))["total_runs"] == 1


async def test_dismissal_is_audited_and_leaves_runs_that_died_later(backend: Backend, api: TestClient) -> None:
    job_id = await backend.create_job(name="report", max_retries=0)
    die(backend, job_id)
    as_of = (await get(api, "/v1/dead-run-groups"))["as_of"]
    later = die(backend, job_id)
    done = await post(api, "/v1/runs:dismiss", job_id=job_id, cause="HTTP 503", as_of=as_of)
    assert done == {"dismissed": 1, "next_cursor": None}
    assert (await api.post(f"/v1/runs/{later}:dismiss", json={"as_of": as_of})).status == 409
    assert await listed(api) == [later]
    refusal, entry = (await get(api, "/v1/audit"))["items"][:2]
    assert (refusal["action"], refusal["about"]) == ("dismiss_run", later) and refusal["outcome"] != "ok"
    assert {"dismiss_runs", job_id, "report: HTTP 503"} <= set(entry.values())


@pytest.mark.slow
async def test_bulk_dismissal_continues_from_its_cursor(
    backend: Backend, api: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("statemachine.dead.dismiss.DISMISS_COST_MAX", 2)
    monkeypatch.setattr("node.service.dead_runs.DISMISS_S", 0)
    job_id = await backend.create_job(max_retries=0)
    for _ in range(3):
        die(backend, job_id)
    body = {"team": "default", "as_of": (await get(api, "/v1/dead-run-groups"))["as_of"]}
    first = await post(api, "/v1/runs:dismiss", **body)
    second = await post(api, "/v1/runs:dismiss", **body, cursor=first["next_cursor"])
    assert (first["dismissed"], second["dismissed"], await listed(api)) == (2, 1, [])


@pytest.mark.parametrize(("applied", "left"), [(0, 3), (1, 1)])
async def test_failed_bulk_dismissal_says_whether_a_part_was_applied(
    backend: Backend, api: TestClient, monkeypatch: pytest.MonkeyPatch, applied: int, left: int
) -> None:
    monkeypatch.setattr("statemachine.dead.dismiss.DISMISS_COST_MAX", 2)
    monkeypatch.setattr("node.service.dead_runs.DISMISS_S", 3600)
    job_id = await backend.create_job(max_retries=0)
    for _ in range(3):
        die(backend, job_id)
    body = {"team": "default", "as_of": (await get(api, "/v1/dead-run-groups"))["as_of"]}
    quorum = AsyncMock(side_effect=[*[None] * applied, Unavailable])
    monkeypatch.setattr("node.session.quorum_probe.QuorumProbe.require_quorum", quorum)
    detail = (await (await api.post("/v1/runs:dismiss", json=body)).json())["detail"]
    assert detail.startswith("Part of the request was applied") == bool(applied), detail
    assert len(await listed(api)) == left


async def test_dismissing_a_parent_dismisses_its_node_runs(backend: Backend, api: TestClient) -> None:
    job_id = await backend.create_job(max_retries=0, all_nodes=True)
    parent_id = (await backend.service.jobs.run_now(job_id)).run_id
    node_run = backend.exhaust((await get(api, f"/v1/runs/{parent_id}/nodes"))["items"][0]["run_id"])
    assert (await get(api, f"/v1/runs/{parent_id}"))["state"] == "dead" and await listed(api) == [node_run]
    await post(api, f"/v1/runs/{parent_id}:dismiss")
    assert await listed(api) == []


@pytest.mark.parametrize(
    ("body", "path"),
    [
        ({"team": "a"}, "as_of"),
        ({"team": "a", "as_of": -1}, "as_of"),
        ({"as_of": 1}, "team"),
        ({"cause": "timeout", "as_of": 1}, "team"),
        ({"job_id": "a", "cause": "\0", "as_of": 1}, "cause"),
    ],
)
async def test_invalid_dismissal_names_the_field(empty_api: ClientSession, body: Any, path: str) -> None:
    response = await empty_api.post("/v1/runs:dismiss", json=body)
    assert (response.status, (await response.json())["errors"][0]["path"]) == (422, path)
