"""Cluster status, schedule previews, health probes and metrics."""

from contextvars import ContextVar

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from node.interface.access import Caller
from node.interface.responses import UnreachableResponse
from tests.support.httpapi.backend import Backend


async def test_cluster_response_has_the_documented_fields(backend: Backend, api: TestClient) -> None:
    response = await api.get("/v1/cluster")
    body = await response.json()
    assert list(body) == [
        *("cluster_id", "node", "leader", "term", "applied_index"),
        *("quorum", "stale_s", "requires_tokens", "disk_free_bytes", "cluster_version", "cluster_version_held_by"),
        *("tzdata", "pause", "keys", "alarms", "unreachable", "database"),
        *("archive", "backups", "workers", "nodes", "clock_jump", "tzdata_after_restart"),
    ]
    assert list(body["nodes"][0]) == [
        *("node", "http", "raft", "role", "live"),
        *("reachable", "connection_error", "buckets", "running", "claims"),
        *("slots", "kind_slots", "tags", "applied_index", "skew_s"),
        *("draining", "disk_low", "slow_commit_s", "timeout_scale", "digest_matches", "digest_index", "scrubbed_at"),
        *("version", "cluster_version_min", "cluster_version_max", "keys"),
    ]
    assert (body["node"], body["term"], body["quorum"]) == ("n1", 1, True)
    assert response.headers["Horae-Applied-Index"] == str(body["applied_index"])


@pytest.mark.parametrize("consistency", ["linearizable", "local"])
async def test_cluster_status_supports_both_consistency_levels(api: TestClient, consistency: str) -> None:
    body = await (await api.get("/v1/cluster", params={"consistency": consistency})).json()
    assert body["nodes"][0]["node"] == body["node"]


async def test_preview_returns_the_next_ticks(api: TestClient) -> None:
    query = {"schedule": "0 2 * * *", "tz": "Europe/Berlin", "from": "2026-12-01T00:00:00Z", "n": "3"}
    body = await (await api.get("/v1/schedules:preview", params=query)).json()
    assert body["ticks"] == ["2026-12-01T01:00:00.000Z", "2026-12-02T01:00:00.000Z", "2026-12-03T01:00:00.000Z"]
    assert (body["schedule"], body["tz"]) == (["0 2 * * *"], "Europe/Berlin")
    assert body["description"]


async def test_preview_defaults_to_ten_ticks_from_now_in_utc(api: TestClient) -> None:
    body = await (await api.get("/v1/schedules:preview?schedule=@every%205s")).json()
    assert len(body["ticks"]) == 10
    assert body["ticks"][0] == "2026-11-30T01:00:05.000Z"
    assert (body["tz"], body["jitter_s"]) == ("UTC", 0.0)


async def test_preview_of_several_expressions_is_their_union(api: TestClient) -> None:
    response = await api.get("/v1/schedules:preview?schedule=0+2+*+*+*&schedule=30+1+*+*+*&n=2&tz=UTC")
    assert (await response.json())["ticks"] == ["2026-11-30T01:30:00.000Z", "2026-11-30T02:00:00.000Z"]


@pytest.mark.slow
async def test_preview_uses_the_schedule_of_a_job(api: TestClient) -> None:
    spec = {"name": "a", "schedule": "0 2 * * *", "tz": "Europe/Berlin", "target": {"type": "noop"}}
    job_id = (await (await api.post("/v1/jobs", json=spec)).json())["job_id"]
    body = await (await api.get("/v1/schedules:preview", params={"job_id": job_id, "n": "1"})).json()
    assert body["ticks"] == ["2026-12-01T01:00:00.000Z"]
    assert (body["schedule"], body["tz"]) == (["0 2 * * *"], "Europe/Berlin")
    assert (await api.get("/v1/schedules:preview?job_id=nothere")).status == 404


@pytest.mark.parametrize(
    ("query", "path"),
    [("schedule=nonsense", "schedule"), ("schedule=0+2+*+*+*&tz=Mars/Olympus", "tz")],
)
async def test_invalid_preview_names_the_field(empty_api: ClientSession, query: str, path: str) -> None:
    response = await empty_api.get(f"/v1/schedules:preview?{query}")
    assert response.status == 422
    assert (await response.json())["errors"][0]["path"].startswith(path)


async def test_preview_of_a_one_off_job_has_one_tick(api: TestClient) -> None:
    spec = {"name": "a", "run_at": "2027-01-01T00:00:00Z", "target": {"type": "noop"}}
    job_id = (await (await api.post("/v1/jobs", json=spec)).json())["job_id"]
    body = await (await api.get(f"/v1/schedules:preview?job_id={job_id}")).json()
    assert (body["ticks"], body["schedule"]) == (["2027-01-01T00:00:00.000Z"], [])


async def test_healthz_returns_ok(api: TestClient) -> None:
    response = await api.get("/healthz")
    assert (response.status, await response.json()) == (200, {"status": "ok"})


async def test_readyz_reports_why_the_node_is_not_ready(backend: Backend, api: TestClient) -> None:
    response = await api.get("/readyz")
    assert (response.status, await response.json()) == (200, {"status": "ready"})
    backend.not_ready = "no quorum for 3.2 s"
    response = await api.get("/readyz")
    assert (response.status, response.content_type) == (503, "application/problem+json")
    assert (await response.json())["detail"] == "no quorum for 3.2 s"


async def test_metrics_are_returned_unchanged(backend: Backend, api: TestClient) -> None:
    body, content_type = b"horae_raft_term 7.0\n", "text/plain; version=0.0.4; charset=utf-8"
    backend.intercept("cluster.metrics_text", lambda _: (body, content_type))
    response = await api.get("/metrics")
    assert (await response.read()).startswith(body) and response.headers["Content-Type"] == content_type


async def test_metrics_are_not_empty(api: TestClient) -> None:
    assert (await (await api.get("/metrics")).text()).strip()


@pytest.mark.parametrize(("team", "visible"), [(None, ["a", "b"]), ("b", ["b"])])
async def test_team_sees_only_its_own_unreachable_targets(
    api: TestClient, monkeypatch: pytest.MonkeyPatch, team: str | None, visible: list[str]
) -> None:
    at = "2026-11-30T01:00:00.000Z"
    found = [
        UnreachableResponse(
            node="w1", team=name, target="host x", targets=1, reached_by="n1", error="", since_at=at, last_at=at
        )
        for name in "ab"
    ]
    monkeypatch.setattr("node.service.cluster.service.find_unreachable", lambda view, now_ms: found)
    caller = Caller(caller_id="id", name="viewer", role="viewer", team=team)
    monkeypatch.setattr("httpapi.framework.scopes.CALLER", ContextVar("caller", default=caller))
    body = await (await api.get("/v1/cluster")).json()
    assert [item["team"] for item in body["unreachable"]] == visible


async def test_resume_refuses_a_limit_below_one(empty_api) -> None:
    response = await empty_api.post("/v1/cluster:resume", json={"limit": 0})
    assert (response.status, (await response.json())["errors"][0]["path"]) == (422, "limit")
