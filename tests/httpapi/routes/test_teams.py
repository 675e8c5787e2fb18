"""The team endpoints: versioned settings and the job limit."""

import json
from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient, Refused
from node.policy.resources import resembled_team
from tests.support.kubectl import job_template

NOOP: dict[str, Any] = {"name": "beat", "team": "billing", "schedule": "@every 5s", "target": {"type": "noop"}}


async def put(api: TestClient, settings: Any, *, team: str = "billing", **headers: str) -> Any:
    return await api.put(f"/v1/teams/{team}", json=settings, headers=headers)


async def test_team_settings_are_stored_and_returned(api: TestClient) -> None:
    response = await put(api, {"max_concurrent": 10, "weight": 3, "max_jobs": 500})
    assert response.status == 200, await response.text()
    body = await response.json()
    assert list(body) == [
        *("team", "max_concurrent", "weight", "max_jobs", "notify", "keep_runs", "keep_days", "target_types"),
        *("namespaces", "version", "jobs", "claims", "updated_at"),
    ]
    assert body == {
        "team": "billing",
        "max_concurrent": 10,
        "weight": 3,
        "max_jobs": 500,
        "target_types": None,
        "namespaces": None,
        "notify": None,
        "keep_runs": None,
        "keep_days": None,
        "version": 1,
        "jobs": 0,
        "claims": 0,
        "updated_at": "2026-11-30T01:00:00.000Z",
    }
    assert response.headers["ETag"] == '"1"'
    fetched = await api.get("/v1/teams/billing")
    assert (await fetched.json(), fetched.headers["ETag"]) == (body, '"1"')
    assert "Horae-Applied-Index" in fetched.headers


async def test_omitted_settings_are_reset_to_their_defaults(api: TestClient) -> None:
    await put(api, {"max_concurrent": 10, "weight": 3})
    body = await (await put(api, {"weight": 5})).json()
    assert (body["max_concurrent"], body["weight"], body["version"]) == (None, 5, 2)


async def test_team_changes_honour_if_match(api: TestClient) -> None:
    assert (await put(api, {}, **{"If-Match": '"1"'})).status == 412
    assert (await put(api, {}, **{"If-Match": '"0"'})).status == 200
    assert (await put(api, {}, **{"If-Match": '"0"'})).status == 412
    assert (await api.delete("/v1/teams/billing", headers={"If-Match": '"2"'})).status == 412
    assert (await api.delete("/v1/teams/billing", headers={"If-Match": '"1"'})).status == 204
    assert (await api.delete("/v1/teams/billing")).status == 404


async def test_team_with_jobs_but_no_settings_has_the_defaults(api: TestClient) -> None:
    assert (await api.get("/v1/teams/billing")).status == 404
    assert (await api.post("/v1/jobs", json=NOOP)).status == 201
    body = await (await api.get("/v1/teams/billing")).json()
    assert (body["jobs"], body["version"], body["weight"], body["updated_at"]) == (1, 0, 1, None)


async def test_max_jobs_rejects_new_jobs_but_not_idempotent_repeats(api: TestClient) -> None:
    await put(api, {"max_jobs": 1})
    assert (await api.post("/v1/jobs", json=NOOP | {"idempotency_key": "k"})).status == 201
    rejected = await api.post("/v1/jobs", json=NOOP | {"name": "second"})
    problem = await rejected.json()
    assert (rejected.status, problem["errors"][0]["path"], problem["outcome"]) == (409, "team", "definite")
    assert "billing" in problem["detail"] and "max_jobs" in problem["detail"]
    assert (await api.post("/v1/jobs", json=NOOP | {"idempotency_key": "k"})).status == 200
    assert (await api.post("/v1/jobs", json=NOOP | {"team": "other"})).status == 201


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "path"),
    [
        ({"max_concurrent": -1}, "max_concurrent"),
        ({"max_concurrent": "many"}, "max_concurrent"),
        ({"weight": 0}, "weight"),
        ({"weight": 1001}, "weight"),
        ({"max_jobs": -1}, "max_jobs"),
        ({"max_job": 1}, "max_job"),
        ({"keep_runs": 0}, "keep_runs"),
        ({"keep_days": 401}, "keep_days"),
        ({"notify": {"on": ["dead"]}}, "notify.url"),
        ({"notify": {"urls": "http://a"}}, "notify.urls"),
    ],
)
async def test_invalid_setting_names_the_field(empty_api: ClientSession, settings: Any, path: str) -> None:
    response = await put(empty_api, settings)
    assert (response.status, (await response.json())["errors"][0]["path"]) == (422, path)


async def test_team_stores_defaults_for_its_jobs(api: TestClient) -> None:
    settings = {"notify": {"url": "https://alerts.example/"}, "keep_runs": 100, "keep_days": 30}
    body = await (await put(api, settings)).json()
    assert body["notify"]["on"] == ["dead", "recovered"]
    assert (body["keep_runs"], body["keep_days"]) == (100, 30)


async def test_invalid_team_name_is_rejected(api: TestClient) -> None:
    response = await put(api, {}, team="-red")
    assert (response.status, (await response.json())["errors"][0]["path"]) == (422, "team")
    for path in ("/v1/teams/%20", f"/v1/teams/{'x' * 300}"):
        assert (await api.get(path)).status == 404
        assert (await api.delete(path)).status == 404


async def test_client_manages_teams(api: TestClient) -> None:
    async with AsyncClient(str(api.make_url("/")), retry_s=0) as client:
        assert (await client.put_team("red", {"weight": 2}, version=0))["version"] == 1
        await client.put_team("blue", {})
        assert (await client.team("red", consistency="local"))["weight"] == 2
        assert [item["team"] async for item in client.all_teams()] == ["blue", "red"]
        await client.delete_team("red", version=1)
        with pytest.raises(Refused) as rejected:
            await client.team("red")
        assert rejected.value.status == 404


async def test_namespaces_are_validated_and_enforced(api: TestClient) -> None:
    response = await put(api, {"namespaces": ["shop", "Not valid"]})
    assert [error["path"] for error in (await response.json())["errors"]] == ["namespaces[1]"]
    assert (await put(api, {"namespaces": ["shop"]})).status == 200
    for namespace, status in (("kube-system", 403), ("shop", 201)):
        target = {"type": "kubernetes", "namespace": namespace, "job_template": job_template("true")}
        job = {"name": "a", "team": "billing", "schedule": "@every 1h", "target": target}
        assert (await api.post("/v1/jobs", json=job)).status == status


async def test_team_list_has_no_team_filter(api: TestClient) -> None:
    assert (await api.get("/v1/teams?team=a")).status == 400


def test_only_near_names_count_as_misspellings() -> None:
    known = ["billing", "data-eng", "shop-eu", "team1000", "team-a", "ops"]
    near = ["biling", "billling", "bililng", "billinf", "Billing", "dataeng", "data_eng", "shpo-eu"]
    distinct = ["billing", "billing2", "billing-eu", "building", "shop-es", "team1001", "team-b", "ios"]
    assert [name for name in near + distinct if resembled_team(name, known)] == near


@pytest.mark.slow
@pytest.mark.parametrize("request_line", ["POST ", "PUT /beat?team=biling", "POST :batch", "PUT :batch"])
async def test_a_job_does_not_create_a_misspelled_team(api: TestClient, request_line: str) -> None:
    verb, path = request_line.split(" ")

    async def status() -> int:
        headers = {"Content-Type": "application/x-ndjson" if "batch" in path else "application/json"}
        response = await api.request(
            verb, f"/v1/jobs{path}", data=json.dumps(NOOP | {"team": "biling"}), headers=headers
        )
        return int(json.loads(await response.text()).get("status", response.status))

    await api.post("/v1/jobs", json=NOOP)
    assert await status() == 422
    await api.put("/v1/teams/biling", json={})
    await api.put("/v1/secrets/key", json={"team": "biling", "value": "so the team is in use"})
    await api.delete("/v1/teams/biling")
    assert await status() == 201
