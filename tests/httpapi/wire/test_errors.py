"""Error responses: status, field paths and the problem document format."""

from __future__ import annotations

import asyncio
import json
import logging
from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from node.interface import JobCreated, OutcomeUnknown, Overloaded, Unavailable
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import serve
from tests.support.httpapi.problems import GOOD, problem_of

BAD_FIELDS = [
    ({"nmae": "b"}, "nmae", 'did you mean "name"?'),
    ({"max_retrys": 1}, "max_retrys", 'did you mean "max_retries"?'),
    ({"timeout": 5}, "timeout", 'did you mean "timeout_s"?'),
    ({"cron": "* * * * *"}, "cron", 'did you mean "schedule"?'),
    ({"url": "https://a.example"}, "url", 'did you mean "target.url"?'),
    ({"zzz": 1}, "zzz", "unknown field"),
    ({"notify": {"url": "http://a", "quiet_s": 1}}, "notify.quiet_s", "unknown field"),
    ({"notify": {"url": "http://a", "trehshold": 1}}, "notify.trehshold", 'did you mean "threshold"?'),
    ({"notify": {"url": "http://a", "on": ["died"]}}, "notify.on[0]", 'did you mean "dead"?'),
    ({"notify": {"url": "http://a", "threshold": "two"}}, "notify.threshold", "must be an integer"),
    ({"notify": "http://a"}, "notify", "must be an object or null"),
    ({"notify": {"on": ["dead"]}}, "notify.url", "is required"),
    ({"delivery": "exactly_once"}, "delivery", "at_least_once, at_most_once"),
    ({"after_completion": "remove"}, "after_completion", "must be one of delete, keep"),
    ({"pause_on_failure": 0}, "pause_on_failure", "must be from 1 to"),
    ({"keep_runs": 0}, "keep_runs", "must be from 1 to 10000, or null"),
    ({"keep_days": 0}, "keep_days", "must be above 0"),
    ({"name": 3}, "name", "must be a string, not an integer"),
    ({"name": None}, "name", "must be a string, not null"),
    ({"name": ""}, "name", ""),
    ({"name": "x" * 201}, "name", ""),
    ({"timeout_s": "60"}, "timeout_s", "must be a number, not a string"),
    ({"max_retries": True}, "max_retries", "must be an integer or null, not true or false"),
    ({"max_retries": 1.5}, "max_retries", "must be an integer or null, not a number"),
    ({"priority": "urgent"}, "priority", "0 to 9, or one of high, low, normal"),
    ({"priority": 10}, "priority", ""),
    ({"labels": {"a": "b", "c": 3}}, "labels.c", "must be a string, not an integer"),
    ({"labels": []}, "labels", "must be an object, not a list"),
    ({"schedule": ["@daily", 5]}, "schedule[1]", "must be a string, not an integer"),
    ({"schedule": "every day"}, "schedule", ""),
    ({"schedule": None}, "schedule", ""),
    ({"run_at": "2027-01-01T00:00:00Z"}, "schedule", ""),
    ({"tz": "Mars/Olympus"}, "tz", "Mars/Olympus"),
    ({"tz": "../../etc/passwd"}, "tz", ""),
    ({"start_deadline_s": 0}, "start_deadline_s", "must be from 0.001 to 2.592e+06; leave it out for no limit"),
    ({"run_timeout_s": -1}, "run_timeout_s", "must be from 0.001 to 2.592e+06; leave it out for no limit"),
    ({"max_concurrent": 0}, "max_concurrent", "must be from 1 to 1000; leave it out for no limit"),
    ({"overlap_policy": "skp"}, "overlap_policy", 'did you mean "skip"?'),
    ({"misfire_policy": "catchup"}, "misfire_policy", 'did you mean "catch_up"?'),
    ({"dst_gap": "before"}, "dst_gap", "must be one of after, skip"),
    ({"target": None}, "target", "must be an object"),
    ({"target": {}}, "target.type", "is required: one of http, container, command, noop"),
    ({"target": {"type": "ftp"}}, "target.type", "must be one of http, container, command, noop"),
    ({"target": {"type": 1}}, "target.type", "must be one of http, container, command, noop"),
    ({"target": {"type": "container"}}, "target.image", "is required"),
    ({"target": {"type": "container", "image": "Report"}}, "target.image", "in lower case"),
    ({"target": {"type": "container", "image": "x", "pull": "sometimes"}}, "target.pull", ""),
    ({"target": {"type": "container", "image": "x", "privileged": True}}, "target.privileged", "unknown field"),
    ({"target": {"type": "command", "argv": "ls -l"}}, "target.argv", "must be a list, not a string"),
    ({"target": {"type": "command", "argv": []}}, "target.argv", "names no program"),
    ({"target": {"type": "command", "argv": ["ls", 1]}}, "target.argv[1]", "must be a string, not an integer"),
    ({"target": {"type": "command", "argv": ["ls"], "env": {"A": 1}}}, "target.env.A", "must be a string"),
    ({"target": {"type": "command", "argv": ["ls"], "cwd": "tmp"}}, "target.cwd", "an absolute path"),
    ({"target": {"type": "http"}}, "target.url", "is required"),
    ({"target": {"type": "http", "url": "ftp://a.example"}}, "target.url", ""),
    ({"target": {"type": "http", "url": "http://169.254.169.254/x"}}, "target.url", ""),
    ({"target": {"type": "http", "url": "https://a.example", "header": {}}}, "target.header", '"headers"?'),
    ({"target": {"type": "http", "url": "https://a.example", "headers": {"A": 1}}}, "target.headers.A", "a string"),
    ({"target": {"type": "noop", "url": "https://a.example"}}, "target.url", "unknown field"),
    ({"args": "x" * 70_000}, "args", ""),
]


@pytest.mark.parametrize(("change", "path", "message"), BAD_FIELDS)
async def test_invalid_field_is_named(api: TestClient, change: dict[str, Any], path: str, message: str) -> None:
    body = await problem_of(await api.post("/v1/jobs", json=GOOD | change), 422)
    assert body["outcome"] == "definite"
    found = {error["path"]: error["message"] for error in body["errors"]}
    assert path in found
    assert message in found[path]
    assert (await (await api.get("/v1/jobs")).json())["items"] == []


@pytest.mark.parametrize(
    "path",
    ["jobs?", "runs?state=dead&", "upcoming?", "events?", "audit?", "tokens?", "secrets?", "secrets/a?"],
)
async def test_invalid_team_filter_is_rejected(api: TestClient, path: str) -> None:
    body = await problem_of(await api.get(f"/v1/{path}team=bill%20ing"), 400)
    assert [error["path"] for error in body["errors"]] == ["team"]


async def test_redrive_with_an_invalid_team_is_rejected(api: TestClient) -> None:
    body = await problem_of(await api.post("/v1/runs:redrive", json={"team": "bill ing"}), 422)
    assert [error["path"] for error in body["errors"]] == ["team"]


async def test_reversed_time_range_is_rejected(api: TestClient) -> None:
    span = "from=2027-01-01T00:00:00Z&to=2026-01-01T00:00:00Z"
    job_id = (await (await api.post("/v1/jobs", json=GOOD)).json())["job_id"]
    for path in ("/v1/audit", f"/v1/jobs/{job_id}/runs"):
        body = await problem_of(await api.get(f"{path}?{span}"), 400)
        assert [error["path"] for error in body["errors"]] == ["to"]


async def test_all_invalid_fields_are_reported_at_once(api: TestClient) -> None:
    body = await problem_of(await api.post("/v1/jobs", json={"nmae": "x", "max_retries": "3"}), 422)
    assert [error["path"] for error in body["errors"]] == ["nmae", "name", "target", "max_retries"]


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
async def test_invalid_query_parameter_is_named(api: TestClient, path: str, parameter: str) -> None:
    body = await problem_of(await api.get(path), 400)
    assert [error["path"] for error in body["errors"]] == [parameter]


async def test_write_rejects_query_parameters(api: TestClient) -> None:
    await problem_of(await api.post("/v1/jobs?dry_run=1", json=GOOD), 400)


@pytest.mark.parametrize(
    "path", ["/jobs", "/v1", "/v1/jobs/", "/v1/job", "/v1/jobs/a:fly", "/v1/jobs/a/runs/b", "/v2/jobs"]
)
async def test_unknown_path_returns_404(api: TestClient, path: str) -> None:
    await problem_of(await api.get(path), 404)


@pytest.mark.parametrize(
    ("method", "path", "allow"),
    [
        ("PUT", "/v1/jobs", "GET, HEAD, POST"),
        ("POST", "/v1/jobs/a", "DELETE, GET, HEAD, PATCH, PUT"),
        ("GET", "/v1/jobs/a:run", "POST"),
        ("DELETE", "/v1/cluster", "GET, HEAD"),
        ("PATCH", "/metrics", "GET, HEAD"),
    ],
)
async def test_wrong_method_returns_405_with_allow(api: TestClient, method: str, path: str, allow: str) -> None:
    answer = await api.request(method, path)
    await problem_of(answer, 405)
    assert answer.headers["Allow"] == allow


async def test_internal_error_is_logged_but_not_exposed(
    backend: Backend, api: TestClient, caplog: pytest.LogCaptureFixture
) -> None:
    backend.fail_with(RuntimeError("a secret of the inside"))
    with caplog.at_level(logging.ERROR, logger="horae.http"):
        answer = await api.post("/v1/jobs", json=GOOD)
    body = await problem_of(answer, 500)
    assert "secret" not in json.dumps(body)
    assert "Traceback" not in json.dumps(body)
    assert body["outcome"] == "indefinite"
    occurrence = body["instance"].rpartition(":")[2]
    assert occurrence in body["detail"]
    assert occurrence in caplog.text
    assert "a secret of the inside" in caplog.text


@pytest.mark.parametrize(
    ("error", "status", "outcome"),
    [(Unavailable(), 503, "definite"), (OutcomeUnknown(), 503, "indefinite"), (Overloaded(), 429, "definite")],
)
async def test_failed_write_reports_whether_it_may_have_been_applied(
    backend: Backend, api: TestClient, error: Exception, status: int, outcome: str
) -> None:
    backend.fail_with(error)
    answer = await api.post("/v1/jobs", json=GOOD)
    assert (await problem_of(answer, status))["outcome"] == outcome
    assert answer.headers["Retry-After"] == "1"


async def test_too_many_concurrent_requests_return_429(backend: Backend) -> None:
    async with serve(backend, requests_max=0) as client:
        await problem_of(await client.get("/v1/jobs"), 429)
        assert (await client.get("/healthz")).status == 200


async def test_too_many_concurrent_writes_return_429_but_reads_succeed(backend: Backend) -> None:
    begun, go_on = asyncio.Event(), asyncio.Event()

    async def slow_create(create_job: Any, *args: Any, **options: Any) -> JobCreated:
        begun.set()
        await go_on.wait()
        return await create_job(*args, **options)

    backend.intercept("create_job", slow_create)
    async with serve(backend, writes_max=1) as client:
        first = asyncio.create_task(client.post("/v1/jobs", json=GOOD))
        await begun.wait()
        refused = await client.post("/v1/jobs", json=GOOD)
        assert (await problem_of(refused, 429))["outcome"] == "definite"
        assert refused.headers["Retry-After"] == "1"
        assert (await client.get("/v1/jobs")).status == 200
        go_on.set()
        assert (await first).status == 201
        assert (await client.post("/v1/jobs", json={**GOOD, "name": "another"})).status == 201


async def test_responses_have_hardening_headers(api: TestClient) -> None:
    for path in ("/v1/jobs", "/nowhere"):
        answer = await api.get(path)
        assert answer.headers["Server"] == "horae"
        assert answer.headers["X-Content-Type-Options"] == "nosniff"
        assert answer.headers["Cache-Control"] == "no-store"


async def test_two_idempotency_key_headers_are_rejected(api: TestClient) -> None:
    """A proxy might keep either of them."""
    keys = [("Idempotency-Key", "a"), ("Idempotency-Key", "b")]
    body = await problem_of(await api.post("/v1/jobs", json=GOOD, headers=keys), 422)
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


@pytest.mark.parametrize("length", [26, 64, 65, 200, 201])
async def test_overlong_id_or_name_returns_404(api: TestClient, length: int) -> None:
    for method, path in CHANGES_BY_NAME:
        await problem_of(await api.request(method, path.format("a" * length)), 404)


async def test_creating_with_an_overlong_name_is_rejected(api: TestClient) -> None:
    body = await problem_of(await api.put(f"/v1/calendars/{'a' * 201}", json={"days": []}), 422)
    assert body["errors"] == [{"path": "name", "message": "is longer than 64 characters"}]
