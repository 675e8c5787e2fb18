"""Apprise URLs are write-only, and test notifications are validated and rate limited."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from httpapi.routes.notifications import TESTS_BURST
from statemachine.model.job_spec import DEFINITION_FIELDS
from tests.support.httpapi.backend import Backend

URLS = ["slack://a/b/hunter2", "slack://a/b/hunter3"]
JOB = {"name": "a", "schedule": "@every 5s", "target": {"type": "noop"}}


async def test_job_urls_are_masked_and_survive_a_round_trip(api: TestClient, backend: Backend) -> None:
    created = await api.post("/v1/jobs", json=JOB | {"notify": {"to": URLS}})
    path = f"/v1/jobs/{(await created.json())['job_id']}"
    job = await (await api.get(path)).json()
    definition = {name: job[name] for name in DEFINITION_FIELDS}
    assert (await (await api.put(path, json=definition)).json())["version"] == 1
    assert (await api.patch(path, json={"notify": {"to": job["notify"]["to"][1:]}})).status == 200
    assert backend.jobs()[0].notify.to == (URLS[1],)  # type: ignore[union-attr]
    for shown in ("/v1/jobs", path, "/v1/audit"):
        assert "hunter" not in await (await api.get(shown)).text()
    assert (await api.put(path, json=definition)).status == 422  # The first URL is gone.


async def test_team_urls_are_masked_and_survive_a_round_trip(api: TestClient, backend: Backend) -> None:
    team = await (await api.put("/v1/teams/t", json={"notify": {"to": URLS}})).json()
    assert "hunter" not in str(team)
    assert (await api.put("/v1/teams/t", json={"notify": team["notify"], "weight": 2})).status == 200
    assert backend.team("t").notify.to == tuple(URLS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("destination", "remedy"),
    [
        ("ops@example.com", "--smtp-url"),
        ("syslog://hunter2", "use one of"),
        ("slack://hunter2/${secret:a}", "whole URL"),
        ("slack://********0123abcd", "actual value"),
        (URLS[0], "twice"),
    ],
)
async def test_unusable_destination_is_rejected(api: TestClient, destination: str, remedy: str) -> None:
    notify = {"notify": {"to": [URLS[0], destination]}}
    for response in (await api.post("/v1/jobs", json=JOB | notify), await api.put("/v1/teams/t", json=notify)):
        [error] = (await response.json())["errors"]
        assert (response.status, error["path"]) == (422, "notify.to[1]")
        assert remedy in error["message"] and "hunter" not in await response.text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "status"),
    [({}, 409), ({"job_id": "0" * 26}, 404), ({"job_id": "x", "team": "t"}, 422), ({"to": ["dbus://x"]}, 422)],
)
async def test_invalid_test_request_is_rejected(api: TestClient, body: Any, status: int) -> None:
    assert (await api.post("/v1/notifications:test", json=body)).status == status


@pytest.mark.slow
@pytest.mark.parametrize("to", [URLS[0], {URLS[0]: 1}, [[URLS[0]]], [URLS[0] + "x" * 3000]])
async def test_errors_about_the_type_or_size_do_not_repeat_the_url(api: TestClient, to: Any) -> None:
    response = await api.post("/v1/jobs", json=JOB | {"notify": {"to": to}})
    assert response.status == 422 and "hunter" not in await response.text()


async def test_test_notifications_are_rate_limited(api: TestClient) -> None:
    responses = [await api.post("/v1/notifications:test", json={"to": ["a@b.c"]}) for _ in range(TESTS_BURST + 1)]
    assert [response.status for response in responses] == [200] * TESTS_BURST + [429]
    assert "--smtp-url" in (await responses[0].json())["results"][0]["error"]
