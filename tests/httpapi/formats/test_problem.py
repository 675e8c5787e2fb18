"""Error responses: status, field paths and the problem document format."""

import asyncio
import json
import logging
from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from executor.registry import REGISTRY
from httpapi.formats.problem import problem
from httpapi.middleware import request_limits
from node.interface.errors import OutcomeUnknown, Overloaded, Unavailable
from node.interface.jobs import JobCreated
from tests.support.httpapi.backend import JOB, Backend
from tests.support.httpapi.fixtures import serve
from tests.support.httpapi.problems import assert_field_error, problem_of

# Each case is a change to a valid job, the path of the error, and a value or keyword that its message must contain.
BAD_FIELDS = [
    ({"nmae": "b"}, "nmae", '"name"'),
    ({"max_retrys": 1}, "max_retrys", '"max_retries"'),
    ({"timeout": 5}, "timeout", '"timeout_s"'),
    ({"cron": "* * * * *"}, "cron", '"schedule"'),
    ({"url": "https://a.example"}, "url", '"target.url"'),
    ({"zzz": 1}, "zzz", "unknown"),
    ({"notify": {"url": "http://a", "quiet_s": 1}}, "notify.quiet_s", "unknown"),
    ({"notify": {"url": "http://a", "trehshold": 1}}, "notify.trehshold", '"threshold"'),
    ({"notify": {"url": "http://a", "on": ["died"]}}, "notify.on[0]", '"dead"'),
    ({"notify": {"url": "http://a", "threshold": "two"}}, "notify.threshold", "integer"),
    ({"notify": "http://a"}, "notify", "object or null"),
    ({"notify": {"on": ["dead"]}}, "notify.url", "required"),
    ({"delivery": "exactly_once"}, "delivery", "at_least_once, at_most_once"),
    ({"after_completion": "remove"}, "after_completion", "delete, keep"),
    ({"pause_on_failure": 0}, "pause_on_failure", "1 to"),
    ({"keep_runs": 0}, "keep_runs", "1 to 10000"),
    ({"keep_days": 0}, "keep_days", "above 0"),
    ({"name": 3}, "name", "string"),
    ({"name": None}, "name", "string"),
    ({"name": ""}, "name", ""),
    ({"name": "x" * 201}, "name", ""),
    ({"timeout_s": "soon"}, "timeout_s", "number"),
    ({"max_retries": True}, "max_retries", "integer or null"),
    ({"max_retries": 1.5}, "max_retries", "integer or null"),
    ({"priority": "urgent"}, "priority", "high, low, normal"),
    ({"priority": 10}, "priority", ""),
    ({"labels": {"a": "b", "c": 3}}, "labels.c", "string"),
    ({"labels": []}, "labels", "object"),
    ({"schedule": ["@daily", 5]}, "schedule[1]", "string"),
    ({"schedule": "every day"}, "schedule", ""),
    ({"schedule": None}, "schedule", ""),
    ({"run_at": "2027-01-01T00:00:00Z"}, "schedule", ""),
    ({"tz": "Mars/Olympus"}, "tz", "Mars/Olympus"),
    ({"tz": "../../etc/passwd"}, "tz", ""),
    ({"start_deadline_s": 0}, "start_deadline_s", "0.001 to 2592000"),
    ({"run_timeout_s": -1}, "run_timeout_s", "0.001 to 31622400"),
    ({"max_concurrent": 0}, "max_concurrent", "1 to 1000"),
    ({"overlap_policy": "skp"}, "overlap_policy", '"skip"'),
    ({"misfire_policy": "catchup"}, "misfire_policy", '"catch_up"'),
    ({"dst_gap": "before"}, "dst_gap", "after, skip"),
    ({"target": None}, "target", "object"),
    ({"target": {}}, "target.type", ", ".join(REGISTRY)),
    ({"target": {"type": "ftp"}}, "target.type", ", ".join(REGISTRY)),
    ({"target": {"type": 1}}, "target.type", ", ".join(REGISTRY)),
    ({"target": {"type": "container"}}, "target.image", "required"),
    ({"target": {"type": "container", "image": "Report"}}, "target.image", "lower"),
    ({"target": {"type": "container", "image": "x", "pull": "sometimes"}}, "target.pull", ""),
    ({"target": {"type": "container", "image": "x", "privileged": True}}, "target.privileged", "unknown"),
    ({"target": {"type": "command", "argv": "ls -l"}}, "target.argv", "list"),
    ({"target": {"type": "command", "argv": []}}, "target.argv", "program"),
    ({"target": {"type": "command", "argv": ["ls", 1]}}, "target.argv[1]", "string"),
    ({"target": {"type": "command", "argv": ["ls"], "env": {"A": 1}}}, "target.env.A", "string"),
    ({"target": {"type": "command", "argv": ["ls"], "cwd": "tmp"}}, "target.cwd", "absolute"),
    ({"target": {"type": "http"}}, "target.url", "required"),
    ({"target": {"type": "http", "url": "ftp://a.example"}}, "target.url", ""),
    ({"target": {"type": "http", "url": "http://169.254.169.254/x"}}, "target.url", ""),
    ({"target": {"type": "http", "url": "https://a.example", "header": {}}}, "target.header", '"headers"'),
    ({"target": {"type": "http", "url": "https://a.example", "headers": {"A": 1}}}, "target.headers.A", "string"),
    ({"target": {"type": "noop", "url": "https://a.example"}}, "target.url", "unknown"),
    ({"args": "x" * 70_000}, "args", ""),
]


@pytest.mark.slow
@pytest.mark.parametrize(("change", "path", "hint"), BAD_FIELDS)
async def test_invalid_field_is_named(empty_api: ClientSession, change: dict[str, Any], path: str, hint: str) -> None:
    body = await problem_of(await empty_api.post("/v1/jobs", json=JOB | change), 422)
    assert body["outcome"] == "definite"
    found = {error["path"]: error["message"] for error in body["errors"]}
    assert path in found
    assert hint in found[path]
    assert (await (await empty_api.get("/v1/jobs")).json())["items"] == []


@pytest.mark.parametrize(
    "path",
    ["jobs?", "runs?state=dead&", "upcoming?", "events?", "audit?", "tokens?", "secrets?", "secrets/a?"],
)
async def test_invalid_team_filter_is_rejected(empty_api: ClientSession, path: str) -> None:
    body = await problem_of(await empty_api.get(f"/v1/{path}team=bill%20ing"), 400)
    assert [error["path"] for error in body["errors"]] == ["team"]


async def test_redrive_with_an_invalid_team_is_rejected(api: TestClient) -> None:
    body = await problem_of(await api.post("/v1/runs:redrive", json={"team": "bill ing"}), 422)
    assert [error["path"] for error in body["errors"]] == ["team"]


async def test_reversed_time_range_is_rejected(api: TestClient) -> None:
    span = "from=2027-01-01T00:00:00Z&to=2026-01-01T00:00:00Z"
    job_id = (await (await api.post("/v1/jobs", json=JOB)).json())["job_id"]
    for path in ("/v1/audit", f"/v1/jobs/{job_id}/runs"):
        body = await problem_of(await api.get(f"{path}?{span}"), 400)
        assert [error["path"] for error in body["errors"]] == ["to"]


async def test_all_invalid_fields_are_reported_at_once(api: TestClient) -> None:
    body = await problem_of(await api.post("/v1/jobs", json={"nmae": "x", "max_retries": "3"}), 422)
    assert [error["path"] for error in body["errors"]] == ["nmae", "name", "target", "max_retries"]


@pytest.mark.slow
async def test_field_errors_are_limited_in_number_and_length(api: TestClient) -> None:
    body = await problem_of(await api.post("/v1/jobs", json={f"{n}" + "x" * 500: n for n in range(1000)}), 422)
    assert len(body["errors"]) == 32
    assert all(len(error["path"]) <= 64 for error in body["errors"])


async def test_past_run_at_is_accepted_only_within_the_misfire_grace(api: TestClient) -> None:
    one_off = {"name": "once", "target": {"type": "noop"}, "tz": "UTC"}
    late = one_off | {"run_at": "2026-11-30T00:58:00Z"}
    body = await problem_of(await api.post("/v1/jobs", json=late), 422)
    assert body["errors"][0]["path"] == "run_at"
    assert "misfire_grace_s" in body["errors"][0]["message"]
    assert (await api.post("/v1/jobs", json=late | {"misfire_grace_s": 180})).status == 201
    assert (await api.post("/v1/jobs", json=one_off | {"name": "b", "run_at": "2026-11-30T00:59:30Z"})).status == 201


BAD_QUERIES = [
    ("/v1/jobs?limit=0", "limit"),
    ("/v1/jobs?limit=501", "limit"),
    ("/v1/jobs?limit=ten", "limit"),
    ("/v1/jobs?limit=٣", "limit"),
    ("/v1/jobs?limit=1&limit=2", "limit"),
    ("/v1/jobs?cursor=%FF%FF", "cursor"),
    ("/v1/jobs?cursor=", "cursor"),
    ("/v1/jobs?cursor=" + "A" * 600, "cursor"),
    ("/v1/jobs?consistency=eventual", "consistency"),
    ("/v1/jobs?temm=a", "temm"),
    ("/v1/jobs/x/runs?state=done", "state"),
    ("/v1/jobs/x/runs?state=dead,done", "state"),
    ("/v1/jobs/x/runs?from=yesterday", "from"),
    ("/v1/jobs/x/runs?to=2026-02-30T00:00:00Z", "to"),
    ("/v1/jobs/x/runs?to=2026-02-03T00:00:00", "to"),
    ("/v1/jobs/x/runs?from=2026-02-03T00:00:00Z&to=2026-02-02T00:00:00Z", "to"),
    ("/v1/jobs/x?consistancy=local", "consistancy"),
    ("/v1/runs/x?follow=1", "follow"),
    ("/v1/runs/x/log?attempt=0", "attempt"),
    ("/v1/cluster?verbose=1", "verbose"),
    ("/v1/schedules:preview", "schedule"),
    ("/v1/schedules:preview?job_id=x&tz=UTC", "tz"),
    ("/v1/schedules:preview?schedule=@daily&n=101", "n"),
    ("/v1/schedules:preview?schedule=@daily&from=noon", "from"),
    ("/v1/schedules:preview?schedule=" + "&schedule=".join(["@daily"] * 17), "schedule"),
]


@pytest.mark.parametrize(("path", "parameter"), BAD_QUERIES)
async def test_invalid_query_parameter_is_named(empty_api: ClientSession, path: str, parameter: str) -> None:
    body = await problem_of(await empty_api.get(path), 400)
    assert [error["path"] for error in body["errors"]] == [parameter]


async def test_write_rejects_query_parameters(api: TestClient) -> None:
    await problem_of(await api.post("/v1/jobs?dry_run=1", json=JOB), 400)


@pytest.mark.parametrize(
    "path", ["/jobs", "/v1", "/v1/jobs/", "/v1/job", "/v1/jobs/a:fly", "/v1/jobs/a/runs/b", "/v2/jobs"]
)
async def test_unknown_path_returns_404(empty_api: ClientSession, path: str) -> None:
    await problem_of(await empty_api.get(path), 404)


@pytest.mark.parametrize(
    ("method", "path", "allow"),
    [
        ("PUT", "/v1/jobs", "GET, HEAD, POST"),
        ("POST", "/v1/jobs/a", "DELETE, GET, HEAD, PATCH, PUT"),
        ("GET", "/v1/runs/a:cancel", "POST"),
        ("OPTIONS", "/v1/jobs/a:run", "POST"),
        ("OPTIONS", "/v1/jobs/a:b", "DELETE, GET, HEAD, PATCH, PUT"),
        ("DELETE", "/v1/cluster", "GET, HEAD"),
        ("PATCH", "/metrics", "GET, HEAD"),
    ],
)
async def test_wrong_method_returns_405_with_allow(
    empty_api: ClientSession, method: str, path: str, allow: str
) -> None:
    response = await empty_api.request(method, path)
    await problem_of(response, 405)
    assert response.headers["Allow"] == allow


async def test_internal_error_is_logged_but_not_exposed(
    backend: Backend, api: TestClient, caplog: pytest.LogCaptureFixture
) -> None:
    backend.fail_with(RuntimeError("secret detail"))
    with caplog.at_level(logging.ERROR, logger="horae.http"):
        response = await api.post("/v1/jobs", json=JOB)
    body = await problem_of(response, 500)
    assert "secret" not in json.dumps(body)
    assert "Traceback" not in json.dumps(body)
    assert body["outcome"] == "indefinite"
    occurrence = body["instance"].rpartition(":")[2]
    assert occurrence in body["detail"]
    assert occurrence in caplog.text
    assert "secret detail" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "status", "outcome"),
    [(Unavailable(), 503, "definite"), (OutcomeUnknown(), 503, "indefinite"), (Overloaded(), 429, "definite")],
)
async def test_failed_write_reports_whether_it_may_have_been_applied(
    backend: Backend, api: TestClient, error: Exception, status: int, outcome: str
) -> None:
    backend.fail_with(error)
    response = await api.post("/v1/jobs", json=JOB)
    assert (await problem_of(response, status))["outcome"] == outcome
    assert response.headers["Retry-After"] == "1"


def test_only_a_failed_write_says_that_nothing_was_changed() -> None:
    assert problem(Unavailable(), write=True)["detail"].endswith("cluster; nothing was changed.")
    assert problem(Unavailable(), write=False)["detail"].endswith("majority of the cluster.")


async def test_too_many_concurrent_requests_return_429(backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_limits, "REQUESTS_MAX", 0)
    async with serve(backend) as client:
        await problem_of(await client.get("/v1/jobs"), 429)
        assert (await client.get("/healthz")).status == 200


async def test_too_many_concurrent_writes_return_429_but_reads_succeed(
    backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, proceed = asyncio.Event(), asyncio.Event()

    async def slow_create(create_job: Any, *args: Any, **options: Any) -> JobCreated:
        started.set()
        await proceed.wait()
        return await create_job(*args, **options)

    backend.intercept("jobs.create", slow_create)
    monkeypatch.setattr(request_limits, "WRITES_MAX", 1)
    async with serve(backend) as client:
        first = asyncio.create_task(client.post("/v1/jobs", json=JOB))
        await started.wait()
        rejected = await client.post("/v1/jobs", json=JOB)
        assert (await problem_of(rejected, 429))["outcome"] == "definite"
        assert rejected.headers["Retry-After"] == "1"
        assert (await client.get("/v1/jobs")).status == 200
        proceed.set()
        assert (await first).status == 201
        assert (await client.post("/v1/jobs", json={**JOB, "name": "another"})).status == 201


async def test_responses_have_hardening_headers(api: TestClient) -> None:
    for path in ("/v1/jobs", "/nowhere"):
        response = await api.get(path)
        assert response.headers["Server"] == "horae"
        assert response.headers["X-Content-Type-Options"] == "nosniff"
        assert response.headers["Cache-Control"] == "no-store"


async def test_two_idempotency_key_headers_are_rejected(api: TestClient) -> None:
    """A proxy might keep either of them."""
    keys = [("Idempotency-Key", "a"), ("Idempotency-Key", "b")]
    body = await problem_of(await api.post("/v1/jobs", json=JOB, headers=keys), 422)
    assert body["errors"][0]["path"] == "Idempotency-Key"


CHANGES_BY_NAME = [
    ("DELETE", "/v1/jobs/{}"),
    ("POST", "/v1/jobs/{}:pause"),
    ("POST", "/v1/jobs/{}:resume"),
    ("POST", "/v1/backfills/{}:cancel"),
    ("POST", "/v1/runs/{}:cancel"),
    ("DELETE", "/v1/tokens/{}"),
    ("DELETE", "/v1/calendars/{}"),
    ("DELETE", "/v1/teams/{}"),
    ("DELETE", "/v1/secrets/{}"),
]


@pytest.mark.slow
@pytest.mark.parametrize("length", [26, 64, 65, 200, 201])
async def test_overlong_id_or_name_returns_404(api: TestClient, length: int) -> None:
    for method, path in CHANGES_BY_NAME:
        await problem_of(await api.request(method, path.format("a" * length)), 404)


async def test_creating_with_an_overlong_name_is_rejected(api: TestClient) -> None:
    body = await problem_of(await api.put(f"/v1/calendars/{'a' * 201}", json={"days": []}), 422)
    assert_field_error(body, "name", "64")
