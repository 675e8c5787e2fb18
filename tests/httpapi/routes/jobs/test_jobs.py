"""Creating, reading, running and deleting jobs."""

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import JOB, Backend
from tests.support.httpapi.fixtures import EXAMPLE_JOB, create_job
from tests.support.httpapi.problems import assert_field_error


async def test_create_returns_the_id_next_run_and_version(api: TestClient) -> None:
    response = await api.post("/v1/jobs", json=EXAMPLE_JOB)
    assert response.status == 201
    body = await response.json()
    assert list(body) == ["job_id", "next_run_at", "version"]
    assert body["next_run_at"] == "2026-12-01T01:00:00.000Z"
    assert body["version"] == 1
    assert response.headers["Location"] == f"/v1/jobs/{body['job_id']}"
    assert response.content_type == "application/json"


async def test_same_key_and_body_return_the_original_job(api: TestClient) -> None:
    first = await api.post("/v1/jobs", json=EXAMPLE_JOB)
    again = await api.post("/v1/jobs", json=EXAMPLE_JOB)
    assert (first.status, again.status) == (201, 200)
    assert await first.json() == await again.json()
    assert again.headers["Location"] == first.headers["Location"]


async def test_same_key_with_another_body_is_a_conflict(api: TestClient) -> None:
    await api.post("/v1/jobs", json=EXAMPLE_JOB)
    response = await api.post("/v1/jobs", json=EXAMPLE_JOB | {"timeout_s": 601})
    assert response.status == 409
    problem = await response.json()
    assert problem["outcome"] == "definite"
    assert "errors" not in problem, "a name conflict would name the field"


async def test_idempotency_key_is_scoped_to_the_team(api: TestClient) -> None:
    first = await create_job(api, idempotency_key="k")
    other = await create_job(api, idempotency_key="k", team="other")
    assert first["job_id"] != other["job_id"]


async def test_key_header_is_equivalent_to_the_key_field(api: TestClient) -> None:
    first = await api.post("/v1/jobs", json=JOB, headers={"Idempotency-Key": "abc"})
    again = await api.post("/v1/jobs", json=JOB | {"idempotency_key": "abc"})
    quoted = await api.post("/v1/jobs", json=JOB, headers={"Idempotency-Key": '"abc"'})
    assert [first.status, again.status, quoted.status] == [201, 200, 200]
    assert (await first.json())["job_id"] == (await again.json())["job_id"] == (await quoted.json())["job_id"]


async def test_key_header_and_key_field_must_match(api: TestClient) -> None:
    response = await api.post("/v1/jobs", json=JOB | {"idempotency_key": "a"}, headers={"Idempotency-Key": "b"})
    assert response.status == 422
    assert (await response.json())["errors"][0]["path"] == "idempotency_key"


@pytest.mark.slow
@pytest.mark.parametrize("key", ["", " a", "a ", "ä", "a\nb", "x" * 256])
async def test_invalid_idempotency_key_is_rejected(empty_api: ClientSession, key: str) -> None:
    response = await empty_api.post("/v1/jobs", json=JOB | {"idempotency_key": key})
    assert response.status == 422
    assert (await response.json())["errors"][0]["path"] == "idempotency_key"


async def test_job_names_are_unique_per_team(api: TestClient) -> None:
    await create_job(api)
    response = await api.post("/v1/jobs", json=JOB)
    assert response.status == 409
    assert [error["path"] for error in (await response.json())["errors"]] == ["name"]
    await create_job(api, team="other")


async def test_job_response_has_all_fields(api: TestClient) -> None:
    created = await (await api.post("/v1/jobs", json=EXAMPLE_JOB)).json()
    response = await api.get(f"/v1/jobs/{created['job_id']}")
    assert response.status == 200
    assert response.headers["ETag"] == '"1"'
    body = await response.json()
    sent = {name: value for name, value in EXAMPLE_JOB.items() if name not in ("idempotency_key", "target")}
    assert sent.items() <= body.items()
    assert EXAMPLE_JOB["target"].items() <= body["target"].items()
    assert body["target"]["method"] == "POST"
    assert body["run_at"] is body["starts_at"] is body["ends_at"] is None
    assert body["labels"] == {}
    assert list(body)[-8:] == [
        "version",
        "next_tick_at",
        "next_run_at",
        "created_at",
        "updated_at",
        "updated_by",
        "stats",
        "notification_failures",
    ]
    assert (body["version"], body["next_run_at"]) == (1, "2026-12-01T01:00:00.000Z")
    assert body["created_at"] == body["updated_at"] == "2026-11-30T01:00:00.000Z"


async def test_job_response_includes_run_stats(backend: Backend, api: TestClient) -> None:
    created = await create_job(api)
    job_id, nothing = created["job_id"], {"succeeded": 0, "dead": 0, "cancelled": 0, "skipped": 0}
    stats = (await (await api.get(f"/v1/jobs/{job_id}")).json())["stats"]
    assert stats["runs"] == nothing
    assert stats["last_outcome"] is stats["last_run"] is stats["last_success"] is stats["last_failure"] is None
    run_id = backend.finish(backend.fire(job_id))
    [fetched] = (await (await api.get("/v1/jobs")).json())["items"]
    stats = fetched["stats"]
    assert stats["runs"] == nothing | {"succeeded": 1}
    assert stats["last_outcome"] == "succeeded"
    assert stats["last_run"] == stats["last_success"]
    assert stats["last_success"] == {"run_id": run_id, "at": "2026-11-30T01:00:06.004Z"}
    assert (stats["consecutive_failures"], stats["attempts_retried"], stats["ticks_skipped"]) == (0, 0, 0)


async def test_tick_limits_are_returned_as_set(api: TestClient) -> None:
    limits = {"max_runs": 3, "misfire_window_s": 3600.0}
    body = await (await api.get(f"/v1/jobs/{(await create_job(api, **limits))['job_id']}")).json()
    assert {name: body[name] for name in limits} == limits
    plain = await (await api.get(f"/v1/jobs/{(await create_job(api, name='b'))['job_id']}")).json()
    assert plain["max_runs"] is plain["misfire_window_s"] is None


async def test_retention_and_post_run_settings_are_returned(api: TestClient) -> None:
    created = await create_job(api, keep_runs=10, keep_days=0.5, after_completion="delete", pause_on_failure=3)
    body = await (await api.get(f"/v1/jobs/{created['job_id']}")).json()
    assert (body["keep_runs"], body["keep_days"]) == (10, 0.5)
    assert (body["after_completion"], body["pause_on_failure"]) == ("delete", 3)


async def test_notify_settings_are_returned_with_defaults(api: TestClient) -> None:
    created = await create_job(api, notify={"url": "https://alerts.example/x", "threshold": 2})
    body = await (await api.get(f"/v1/jobs/{created['job_id']}")).json()
    assert body["notify"] == {
        "on": ["dead", "recovered"],
        "url": "https://alerts.example/********c9dcc07e",
        "include_output": False,
        "threshold": 2,
        "silence_s": 0.0,
        "late_s": 60.0,
        "overdue_s": None,
        "to": [],
        "signing_secret": None,
    }
    other = await create_job(api, name="other", notify=None)
    assert (await (await api.get(f"/v1/jobs/{other['job_id']}")).json())["notify"] is None


async def test_list_of_schedules_is_returned_as_a_list(api: TestClient) -> None:
    created = await create_job(api, schedule=["0 2 * * *", "30 14 * * *"], tz="UTC")
    assert created["next_run_at"] == "2026-11-30T02:00:00.000Z"
    body = await (await api.get(f"/v1/jobs/{created['job_id']}")).json()
    assert body["schedule"] == ["0 2 * * *", "30 14 * * *"]


async def test_run_at_is_parsed_in_the_jobs_zone_and_returned_in_utc(api: TestClient) -> None:
    created = await create_job(api, schedule=None, run_at="2026-12-24T18:00:00", tz="Europe/Berlin")
    assert created["next_run_at"] == "2026-12-24T17:00:00.000Z"
    body = await (await api.get(f"/v1/jobs/{created['job_id']}")).json()
    assert (body["run_at"], body["schedule"]) == ("2026-12-24T17:00:00.000Z", None)
    assert body["misfire_policy"] == "run_once"


async def test_named_priority_is_returned_as_a_number(api: TestClient) -> None:
    created = await create_job(api, priority="high")
    assert (await (await api.get(f"/v1/jobs/{created['job_id']}")).json())["priority"] == 8


@pytest.mark.slow
@pytest.mark.parametrize("job_id", ["01JD0000000000000000000000", "x" * 300, "a%20b", "%F0%9F%92%A5", "a.b"])
async def test_unknown_job_returns_404(api: TestClient, job_id: str) -> None:
    for method, path in (("GET", ""), ("DELETE", ""), ("GET", "/runs"), ("POST", ":run")):
        response = await api.request(method, f"/v1/jobs/{job_id}{path}")
        assert response.status == 404, (method, path)
        assert response.content_type == "application/problem+json"


async def test_delete_honours_if_match(api: TestClient) -> None:
    path = f"/v1/jobs/{(await create_job(api))['job_id']}"
    assert (await api.delete(path, headers={"If-Match": '"7"'})).status == 412
    assert (await api.delete(path, headers={"If-Match": 'W/"1"'})).status == 412
    assert (await api.delete(path, headers={"If-Match": "one"})).status == 400
    assert (await api.get(path)).status == 200
    response = await api.delete(path, headers={"If-Match": '"1"'})
    job_id = path.rpartition("/")[2]
    assert (response.status, await response.json()) == (200, {"job_id": job_id, "effective": True})
    assert (await api.get(path)).status == 404


@pytest.mark.slow
@pytest.mark.parametrize("headers", [{}, {"If-Match": "*"}, {"If-Match": "1"}])
async def test_delete_accepts_a_missing_wildcard_or_unquoted_if_match(api: TestClient, headers: dict[str, str]) -> None:
    path = f"/v1/jobs/{(await create_job(api))['job_id']}"
    assert (await api.delete(path, headers=headers)).status == 200
    assert (await api.delete(path)).status == 404


async def test_name_of_a_deleted_job_can_be_reused(api: TestClient) -> None:
    first = await create_job(api)
    await api.delete(f"/v1/jobs/{first['job_id']}")
    assert (await create_job(api))["job_id"] != first["job_id"]


async def test_run_now_creates_a_manual_run(api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    response = await api.post(f"/v1/jobs/{job_id}:run")
    assert response.status == 201
    run = await response.json()
    assert response.headers["Location"] == f"/v1/runs/{run['run_id']}"
    assert (run["job_id"], run["kind"], run["attempt"]) == (job_id, "manual", 1)
    assert run["due_at"] == "2026-11-30T01:00:00.000Z"
    assert (await (await api.get(response.headers["Location"])).json())["run_id"] == run["run_id"]


async def test_run_now_with_the_same_key_returns_the_same_run(api: TestClient) -> None:
    path = f"/v1/jobs/{(await create_job(api))['job_id']}:run"
    runs = [
        (await (await api.post(path, json={"args": 1}, headers={"Idempotency-Key": key})).json())["run_id"]
        for key in ("k1", "k1", "k2")
    ]
    assert runs[0] == runs[1] != runs[2]
    other = await api.post(path, json={"args": 2}, headers={"Idempotency-Key": "k1"})
    assert (other.status, (await other.json())["outcome"]) == (409, "definite")


async def test_run_now_accepts_only_args_and_an_overlap_policy(api: TestClient) -> None:
    path = f"/v1/jobs/{(await create_job(api))['job_id']}:run"
    assert (await api.post(path, json={"args": {"day": 3}})).status == 201
    wrong = await api.post(path, json={"arg": 1})
    assert wrong.status == 422
    assert_field_error(await wrong.json(), "arg", '"args"')
    own = await api.post(path, json={"overlap_policy": "queue_one"}, headers={"Idempotency-Key": "k"})
    assert (own.status, (await own.json())["overlap_policy"]) == (201, "queue_one")
    other = await api.post(path, json={"overlap_policy": "replace"}, headers={"Idempotency-Key": "k"})
    assert other.status == 409
    later = await api.post(path, json={"overlap_policy": "later"})
    assert (later.status, (await later.json())["errors"][0]["path"]) == (422, "overlap_policy")
    assert (await api.post(path, data=b"{}", headers={"Content-Type": "text/plain"})).status == 415


async def test_at_most_once_defaults_to_no_retries_and_can_be_patched(api: TestClient) -> None:
    path = f"/v1/jobs/{(await create_job(api, delivery='at_most_once'))['job_id']}"
    for patch, expected in [
        ({"priority": 1}, ("at_most_once", 0)),
        ({"max_retries": 2}, ("at_most_once", 2)),
        ({"delivery": None}, ("at_least_once", 2)),
        ({"delivery": "at_most_once"}, ("at_most_once", 2)),
        ({"delivery": None, "max_retries": None}, ("at_least_once", 3)),
        ({"delivery": "at_most_once", "max_retries": 3}, ("at_most_once", 3)),
        ({"delivery": "at_most_once"}, ("at_most_once", 3)),
        ({"delivery": None}, ("at_least_once", 3)),
        ({"delivery": "at_most_once"}, ("at_most_once", 0)),
    ]:
        body = await (await api.patch(path, json=patch)).json()
        assert (body["delivery"], body["max_retries"]) == expected


@pytest.mark.slow
async def test_jobs_are_listed_by_health_with_their_last_error(backend: Backend, api: TestClient) -> None:
    failing = await backend.create_job(name="sync", labels={"env": "prod"}, max_retries=1)
    late = await backend.create_job(name="report", team="data", labels={"env": "test"})
    new = await backend.create_job(name="cleanup", labels={"env": "prod", "tier": "gold"})
    run_id = backend.finish(backend.fire(failing), outcome="failed", detail="HTTP 503")
    backend.misfire(late, 2)
    backend.set_time(backend.clock.now_ms)
    expected = {
        "health=failing,late": [failing, late],
        "health=failing&health=late&sort=name": [late, failing],
        "health=failing,late&team=data": [late],
        "health=failing,late&q=PORT&sort=next_run_at": [late],
        "health=failing,new&label=env=prod&label=tier": [new],
        "health=failing&state=paused": [],
        "health=healthy": [],
    }
    for query, job_ids in expected.items():
        page = await (await api.get(f"/v1/jobs?{query}")).json()
        assert ([job["job_id"] for job in page["items"]], page["next_cursor"]) == (job_ids, None), query
    job = await (await api.get(f"/v1/jobs/{failing}")).json()
    assert job["health"] == "failing"
    assert job["last_error"] == {
        "run_id": run_id,
        "at": job["last_error"]["at"],
        "reason": "failed",
        "detail": "HTTP 503",
        "missed": None,
    }
    response = await api.get("/v1/jobs?health=failing,sick")
    assert (response.status, (await response.json())["errors"][0]["path"]) == (400, "health")


async def test_labels_in_use_are_listed(backend: Backend, api: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    await backend.create_job(name="a", labels={"tier": "gold", "env": "prod"})
    await backend.create_job(name="b", team="data", labels={"env": "dev"})
    backend.set_time(backend.clock.now_ms)
    found = await (await api.get("/v1/labels")).json()
    assert [(item["name"], item["values"]) for item in found["items"]] == [("env", ["dev", "prod"]), ("tier", ["gold"])]
    found = await (await api.get("/v1/labels?team=data")).json()
    assert found == {"items": [{"name": "env", "values": ["dev"], "has_more_values": False}], "has_more": False}
    monkeypatch.setattr("node.service.search.job_listing.LABEL_NAMES_MAX", 1)
    monkeypatch.setattr("node.service.search.job_listing.LABEL_VALUES_MAX", 1)
    found = await (await api.get("/v1/labels")).json()
    assert found == {"items": [{"name": "env", "values": ["dev"], "has_more_values": True}], "has_more": True}
