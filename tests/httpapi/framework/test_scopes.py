"""Team isolation on every registered route: team blue's token must not see or change anything of team red."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import msgspec
import pytest
from aiohttp.test_utils import TestClient

from httpapi.app import ROUTE_TABLES
from httpapi.formats.operations import NDJSON, operation_of
from httpapi.framework.routing import endpoint_of
from httpapi.middleware.authorization import Access
from node.interface.tasks import ReleaseRequest
from node.policy.resources import CalendarRequest, GroupRequest, TeamRequest
from node.service.secrets import SecretRequest
from node.service.tokens import TokenRequest
from statemachine.model.records import ROLES
from tests.support.httpapi.backend import JOB, NOW_MS, Backend
from tests.support.httpapi.fixtures import serve

pytestmark = pytest.mark.slow

RED = "team-red"
NEAREST_ROLES = {"attempt": "operator", "probe": "viewer", "worker": "admin", "cluster-key": "admin", "join": "admin"}
RED_JOB = JOB | {"name": "other", "team": RED}

# Requests aimed at team red, as (route, query, body, the status for team blue). A body of None means the route's
# example. Path variables name red's resources.
CASES: list[tuple[str, str, Any, int]] = [
    ("POST /v1/jobs", "", RED_JOB, 403),
    ("POST /v1/jobs:validate", "", RED_JOB, 403),
    ("POST /v1/changes", "", {"changes": [{"operation": "pause_job", "name": "beat", "team": RED}]}, 200),
    ("POST /v1/changes:validate", "", {"changes": [{"operation": "delete_job", "name": "beat"}]}, 200),
    ("POST /v1/jobs:batch", "", RED_JOB, 200),
    ("PUT /v1/jobs:batch", "", RED_JOB | {"name": "beat"}, 200),
    ("POST /v1/jobs:batchGet", "", {"names": ["beat"]}, 200),
    ("POST /v1/jobs:batchGet", "", {"names": ["beat"], "team": RED}, 403),
    ("POST /v1/jobs:batchDelete", "", {"names": ["beat"], "team": RED}, 403),
    ("GET /v1/jobs", "", None, 200),
    ("GET /v1/jobs", "team={team}", None, 403),
    ("GET /v1/jobs/{job_id}", "", None, 404),
    ("GET /v1/jobs/{job_id}", "consistency=local", None, 404),
    ("PUT /v1/jobs/{job_id}", "", RED_JOB, 404),
    ("PATCH /v1/jobs/{job_id}", "", None, 404),
    ("DELETE /v1/jobs/{job_id}", "", None, 404),
    ("POST /v1/jobs/{job_id}:run", "", None, 404),
    ("POST /v1/jobs/{job_id}:pause", "", None, 404),
    ("POST /v1/jobs/{job_id}:resume", "", None, 404),
    ("POST /v1/jobs/{job_id}:release", "", None, 404),
    ("POST /v1/jobs/{job_id}:backfill", "", None, 404),
    ("POST /v1/jobs/{job_id}:rollback", "", None, 404),
    ("GET /v1/jobs/{job_id}/versions", "", None, 404),
    ("GET /v1/jobs/{job_id}/diff", "", None, 404),
    ("GET /v1/jobs/{job_id}/explain", "", None, 404),
    ("GET /v1/jobs/{job_id}/explain", "at=2026-11-30T01:00:00Z", None, 404),
    ("GET /v1/jobs/{job_id}/backfills", "", None, 404),
    ("POST /v1/backfills/{backfill_id}:cancel", "", None, 404),
    ("GET /v1/jobs/{job_id}/runs", "", None, 404),
    ("GET /v1/runs", "state=dead", None, 200),
    ("GET /v1/runs", "state=dead&team={team}", None, 403),
    ("GET /v1/runs", "state=dead&job_id={job_id}", None, 404),
    ("GET /v1/runs/{run_id}", "", None, 404),
    ("GET /v1/runs/{run_id}/request", "", None, 404),
    ("GET /v1/runs/{run_id}/nodes", "", None, 404),
    ("GET /v1/runs/{run_id}/log", "", None, 404),
    ("GET /v1/runs/{run_id}/log", "follow=1", None, 404),
    ("POST /v1/runs/{run_id}:cancel", "", None, 404),
    ("POST /v1/runs/{run_id}:redrive", "", None, 404),
    ("POST /v1/runs/{run_id}:complete", "", None, 404),
    ("POST /v1/runs/{run_id}:heartbeat", "", None, 404),
    ("POST /v1/runs/{run_id}:dismiss", "", None, 404),
    ("POST /v1/runs:dismiss", "", {"as_of": 1}, 200),
    ("POST /v1/runs:dismiss", "", {"as_of": 1, "team": RED}, 403),
    ("POST /v1/runs:dismiss", "", {"as_of": 1, "job_id": "{job_id}"}, 404),
    ("GET /v1/dead-run-groups", "", None, 200),
    ("GET /v1/dead-run-groups", "team={team}", None, 403),
    ("GET /v1/dead-run-groups", "job_id={job_id}", None, 404),
    ("GET /v1/dead-runs", "", None, 200),
    ("GET /v1/dead-runs", "team={team}", None, 403),
    ("GET /v1/dead-runs", "job_id={job_id}", None, 404),
    ("POST /v1/runs:redrive", "", {}, 200),
    ("POST /v1/runs:redrive", "", {"team": RED}, 403),
    ("POST /v1/runs:redrive", "", {"job_id": "{job_id}"}, 404),
    ("GET /v1/cluster/workers", "", None, 403),
    ("GET /v1/cluster/findings", "", None, 200),
    ("GET /v1/cluster/findings", "team={team}", None, 403),
    ("GET /v1/cluster/unrunnable-jobs", "", None, 403),
    ("GET /v1/events", "", None, 200),
    ("GET /v1/events", "team={team}", None, 200),
    ("GET /v1/job-summaries", "", None, 200),
    ("GET /v1/job-summaries", "team={team}", None, 403),
    ("GET /v1/deleted-jobs", "name=gone", None, 200),
    ("GET /v1/deleted-jobs", "name=gone&team={team}", None, 403),
    ("GET /v1/labels", "", None, 200),
    ("GET /v1/labels", "team={team}", None, 403),
    ("GET /v1/overview", "", None, 200),
    ("GET /v1/overview", "team={team}", None, 403),
    ("GET /v1/verification", "", None, 200),
    ("GET /v1/verification", "team={team}", None, 403),
    ("GET /v1/verification", "job_id={job_id}", None, 404),
    ("GET /v1/forecast", "", None, 200),
    ("GET /v1/forecast", "team={team}", None, 403),
    ("GET /v1/upcoming", "", None, 200),
    ("GET /v1/upcoming", "team={team}", None, 403),
    ("GET /v1/schedules:preview", "job_id={job_id}", None, 404),
    ("POST /v1/jobs:preview", "", RED_JOB, 403),
    ("POST /v1/jobs:preview", "job_id={job_id}", JOB, 404),
    ("GET /v1/times:parse", "text=2030-01-31", None, 200),
    ("GET /v1/calendars", "", None, 200),
    ("GET /v1/calendars/{calendar}", "", None, 200),
    ("PUT /v1/calendars/{calendar}", "", None, 403),
    ("DELETE /v1/calendars/{calendar}", "", None, 403),
    ("POST /v1/notifications:test", "", {"team": RED}, 403),
    ("POST /v1/notifications:test", "", {"job_id": "{job_id}"}, 404),
    ("GET /v1/teams", "", None, 200),
    ("GET /v1/teams/{team}", "", None, 404),
    ("PUT /v1/teams/{team}", "", None, 403),
    ("DELETE /v1/teams/{team}", "", None, 403),
    ("GET /v1/applications", "", None, 200),
    ("GET /v1/applications", "team={team}", None, 403),
    ("GET /v1/applications/{application}", "", None, 404),
    ("GET /v1/applications/{application}", "team={team}", None, 403),
    ("GET /v1/applications/{application}/tasks/{task}/status", "key=7&team={team}", None, 403),
    ("PUT /v1/applications/{application}", "", {"team": RED, "release": "1", "tasks": [{"name": "a"}]}, 403),
    ("POST /v1/applications/{application}:poll", "", {"team": RED, "worker": "w"}, 403),
    *(
        (f"POST /v1/applications/{{application}}/tasks/{{task}}:{action}", "", body, status)
        for action in ("pause", "resume", "purge")
        for body, status in (({}, 404), ({"team": RED}, 403))
    ),
    ("DELETE /v1/applications/{application}", "", None, 404),
    ("DELETE /v1/applications/{application}", "team={team}", None, 403),
    ("GET /v1/groups", "", None, 200),
    ("GET /v1/groups", "team={team}", None, 403),
    ("PUT /v1/groups/{group}", "", {"team": RED}, 403),
    ("GET /v1/groups/{group}", "", None, 404),
    ("GET /v1/groups/{group}", "team={team}", None, 403),
    ("POST /v1/groups/{group}:pause", "", None, 404),
    ("POST /v1/groups/{group}:pause", "team={team}", None, 403),
    ("POST /v1/groups/{group}:resume", "", None, 404),
    ("POST /v1/groups/{group}:resume", "team={team}", None, 403),
    ("DELETE /v1/groups/{group}", "", None, 404),
    ("DELETE /v1/groups/{group}", "team={team}", None, 403),
    ("GET /v1/secrets", "", None, 200),
    ("GET /v1/secrets", "team={team}", None, 403),
    ("GET /v1/secrets/{secret}", "", None, 404),
    ("GET /v1/secrets/{secret}", "team={team}", None, 403),
    ("PUT /v1/secrets/{secret}", "", {"value": "hunter2", "team": RED}, 403),
    ("DELETE /v1/secrets/{secret}", "team={team}", None, 403),
    ("POST /v1/logout", "", None, 409),
    ("GET /v1/whoami", "", None, 200),
    ("GET /v1/tokens", "", None, 200),
    ("GET /v1/tokens", "team={team}", None, 403),
    ("POST /v1/tokens", "", {"name": "new", "role": "admin", "team": RED}, 403),
    ("POST /v1/tokens", "", {"name": "new", "role": "admin"}, 403),
    ("DELETE /v1/tokens/{token_id}", "", None, 404),
    ("GET /v1/workers:connect", "", None, 403),
    ("GET /v1/audit", "", None, 200),
    ("GET /v1/audit", "team={team}", None, 403),
    ("GET /v1/cluster", "", None, 200),
    ("POST /v1/cluster:transfer", "", None, 403),
    ("POST /v1/cluster:drain", "", None, 403),
    ("POST /v1/cluster:purge", "", {"node": "n2"}, 403),
    ("DELETE /v1/cluster/alarms", "node=n1", None, 403),
    ("POST /v1/cluster:pause", "", None, 403),
    ("POST /v1/cluster:resume", "", None, 403),
    ("POST /v1/cluster:accept-time", "", None, 403),
    ("GET /v1/cluster/resume-preview", "", None, 403),
    ("POST /v1/cluster/members", "", None, 403),
    ("DELETE /v1/cluster/members", "node=n1", None, 403),
    ("GET /v1/cluster/snapshot", "", None, 403),
    ("GET /v1/cluster/history/{file_name}", "", None, 403),
    ("POST /v1/tokens:revoke", "", {"owner": "alice"}, 403),
    ("POST /v1/cluster/history:forget", "", {}, 403),
    ("POST /internal/invite", "", {}, 403),
    ("POST /internal/join", "", {}, 403),
    ("GET /metrics", "", None, 403),
    ("GET /healthz", "", None, 200),
    ("GET /readyz", "", None, 200),
]
HANDLERS = {
    f"{route.method} {route.path.replace(':[^/:]+', '').replace(':[^/]+', '')}": route.handler
    for table in ROUTE_TABLES
    for route in table
}


@pytest.fixture
async def api(backend: Backend) -> AsyncIterator[TestClient]:
    async with serve(backend, access=Access(requires_tokens=True, open_probes=())) as client:
        yield client


@pytest.fixture
async def red(backend: Backend) -> dict[str, str]:
    """One resource of each kind in team red, by path variable."""
    service = backend.service
    await anext(service.events.follow())  # start buffering events
    await service.teams.put(RED, TeamRequest())
    await service.calendars.put("holidays", CalendarRequest(days=[]))
    await service.groups.put("mailer", GroupRequest(max_concurrent=1, team=RED))
    await service.applications.register(
        RED, "shop", msgspec.convert({"release": "0", "tasks": [{"name": "remind"}]}, ReleaseRequest)
    )
    await service.secrets.put("key", SecretRequest(value="hunter2", team=RED))
    token = await service.tokens.create(TokenRequest(name="ci", role="viewer", team=RED))
    await service.jobs.delete(await backend.create_job(name="gone", team=RED))
    job_id = await backend.create_job(team=RED, labels={"owner": RED})
    backend.set_time(NOW_MS)  # The first renewal completes the label index.
    backend.audit_put_job("01JDAAAAAAAAAAAAAAAAAAAAAA", team=RED)
    backfill = await service.backfills.start(job_id, from_ms=NOW_MS - 60_000, to_ms=NOW_MS)
    return {
        "team": RED,
        "calendar": "holidays",
        "group": "mailer",
        "application": "shop",
        "task": "remind",
        "secret": "key",
        "token_id": token.token.token_id,
        "job_id": job_id,
        "backfill_id": backfill.backfill.backfill_id,
        "run_id": backend.exhaust(backend.fire(job_id)),
    }


async def send(
    api: TestClient, headers: dict[str, str], names: dict[str, str], route: str, query: str, body: Any
) -> tuple[int, str]:
    """Send a request and return its status and text. An event stream is read from the start until it is idle."""
    method, path = route.format(file_name="x", **names).split(" ")
    operation = operation_of(HANDLERS[route])
    if body is None and method != "GET":
        body = operation.example
    if body is not None:
        body = {key: value.format(**names) if isinstance(value, str) else value for key, value in body.items()}
    if method != "GET" and operation is not None and operation.body_media == NDJSON:
        headers = headers | {"Content-Type": NDJSON}
    if path == "/v1/events":
        headers = headers | {"Last-Event-ID": "1"}
    async with api.request(method, f"{path}?{query.format(**names)}", headers=headers, json=body) as response:
        data = b""
        with suppress(TimeoutError):
            async with asyncio.timeout(0.3 if path == "/v1/events" else None):
                async for chunk in response.content.iter_any():
                    data += chunk
        return response.status, data.decode(errors="replace")


def stored(backend: Backend, red: dict[str, str]) -> list[Any]:
    """Return every record that the requests in CASES could change."""
    with backend.reader.read_view() as view:
        jobs, runs = view.jobs(), view.runs_of_job(red["job_id"]).items
        others = [*view.tokens(), *view.secrets(), *view.groups(), *view.calendars(), *view.sessions()]
        return [jobs, runs, view.backfill(red["backfill_id"]), view.team(RED), others]


def test_every_protected_route_has_a_case() -> None:
    protected = {route for route, handler in HANDLERS.items() if endpoint_of(handler).role != "public"}
    assert {route for route, *_ in CASES} == protected


@pytest.mark.parametrize("role", ROLES)
async def test_team_token_cannot_see_or_change_another_team(
    api: TestClient, backend: Backend, red: dict[str, str], role: str
) -> None:
    blue = await backend.auth(role, "blue")
    before = stored(backend, red)
    for route, query, body, expected in CASES:
        required = endpoint_of(HANDLERS[route]).role
        required = NEAREST_ROLES.get(required, required)
        status, text = await send(api, blue, red, route, query, body)
        assert status == (expected if ROLES.index(role) >= ROLES.index(required) else 403), (route, query, text)
        if status == 200 and not route.endswith(("/v1/jobs:batch", "/v1/changes")):  # They quote the request.
            assert RED not in text and red["job_id"] not in text, (route, query, text)
        assert stored(backend, red) == before, (route, query)


async def test_resource_of_another_team_looks_like_a_missing_one(
    api: TestClient, backend: Backend, red: dict[str, str]
) -> None:
    blue = await backend.auth("admin", "blue")
    missing = {name: value[:-3] + "000" for name, value in red.items()}
    for route, query, body, expected in CASES:
        if expected == 404:
            _, text = await send(api, blue, red, route, query, body)
            for name in (
                "run_id",
                "job_id",
                "backfill_id",
                "token_id",
                "team",
                "secret",
                "group",
                "application",
                "task",
            ):
                text = text.replace(red[name], missing[name])
            assert await send(api, blue, missing, route, query, body) == (404, text), (route, query)


async def test_name_never_reaches_a_job_of_another_team(api: TestClient, backend: Backend, red: dict[str, str]) -> None:
    blue, before = await backend.auth("admin", "blue"), stored(backend, red)
    for route in HANDLERS:
        if "/v1/jobs/{job_id}" in route:
            for query, status in (("team={team}", 403), ("team=-", 404), ("", 404)):
                found = await send(api, blue, red | {"job_id": "beat"}, route, query, None)
                assert found[0] == (403 if route.startswith("PUT") else status), (route, query, found)
    assert stored(backend, red) == before


async def test_the_same_requests_reach_the_resources_for_their_own_team(
    api: TestClient, backend: Backend, red: dict[str, str]
) -> None:
    """Without this control, a typo in CASES would pass as isolation."""
    own = await backend.auth("admin", RED)
    in_order = sorted(CASES, key=lambda case: ("GET" not in case[0], "batchDelete" in case[0], "DELETE" in case[0]))
    for route, query, body, expected in in_order:
        status, text = await send(api, own, red, route, query, body)
        if expected == 404:
            assert status in (200, 201, 204, 409), (route, query, text)
        elif expected == 200 and route.startswith("GET /v1") and not route.startswith(("GET /v1/c", "GET /v1/times")):
            assert RED in text, (route, query, text)


# People with several roles

PERSON_CASES = [case for case in CASES if case[0] != "POST /v1/logout"]


@pytest.mark.parametrize("selected", ["", "blue", RED])
async def test_person_in_several_teams_cannot_see_or_change_another(
    api: TestClient, backend: Backend, red: dict[str, str], selected: str
) -> None:
    person = await backend.sign_in({"blue": "admin", "green": "admin", "white": "viewer"}) | {"Horae-Team": selected}
    before = stored(backend, red)
    for route, query, body, expected in PERSON_CASES:
        status, text = await send(api, person, red, route, query, body)
        needs_team = status == 400 and '"path":"team"' in text and selected != "blue"
        assert status == expected or needs_team, (route, query, text)
        if status == 200 and RED not in str(body):
            assert RED not in text and red["job_id"] not in text, (route, query, text)
        assert stored(backend, red) == before, (route, query)


@pytest.mark.parametrize(("team", "role"), [(RED, "viewer"), (RED, "operator"), (RED, "editor"), ("*", "viewer")])
async def test_role_in_one_team_does_not_raise_the_role_in_another(
    api: TestClient, backend: Backend, red: dict[str, str], team: str, role: str
) -> None:
    person = await backend.sign_in({"blue": "admin", team: role}) | {"Horae-Team": RED}
    before = stored(backend, red)
    for route, query, body, expected in PERSON_CASES:
        required = endpoint_of(HANDLERS[route]).role
        required = NEAREST_ROLES.get(required, required)
        if ROLES.index(required) > ROLES.index(role):
            status, text = await send(api, person, red, route, query, body)
            assert status in (403, expected), (route, query, text)
            assert status != 200 or RED in str(body) or RED not in text, (route, query, text)
            assert stored(backend, red) == before, (route, query)


async def test_person_reaches_the_resources_of_a_second_team(
    api: TestClient, backend: Backend, red: dict[str, str]
) -> None:
    person = await backend.sign_in({"blue": "admin", RED: "admin"})
    for route, query, body, expected in sorted(CASES, key=lambda case: ("GET" not in case[0], "DELETE" in case[0])):
        if expected == 404 and "_id}" in f"{route}{query}{body}":
            status, text = await send(api, person, red, route, query, body)
            assert status in (200, 201, 204, 409), (route, query, text)
    assert RED in (await send(api, person, red, "GET /v1/events", "", None))[1]


@pytest.mark.parametrize("limit", [1, 2, 3, 50])
async def test_list_continues_through_a_persons_teams(api: TestClient, backend: Backend, limit: int) -> None:
    for name in ("d1", "c1", "a1", "a2", "d2", "d3"):
        await backend.create_job(team=name[0], name=name)
    person, names, at = await backend.sign_in(dict.fromkeys("abde", "viewer")), [], {}
    while at != {"cursor": None}:
        page = await (await api.get("/v1/jobs", params={"limit": limit, "sort": "name", **at}, headers=person)).json()
        assert len(page["items"]) <= limit
        names, at = names + [job["name"] for job in page["items"]], {"cursor": page["next_cursor"]}
    assert names == ["a1", "a2", "d1", "d2", "d3"]
    assert (await api.get("/v1/jobs?cursor=c~", headers=person)).status == 400


async def test_each_item_of_a_request_needs_the_role_in_its_own_team(api: TestClient, backend: Backend) -> None:
    person = await backend.sign_in({"blue": "editor", "green": "viewer", "white": "editor"})
    jobs = [JOB | {"team": team} for team in ("blue", "green", "white", RED)]
    changes = [{"operation": "create_job", "body": job} for job in jobs]
    dry_run = await (await api.post("/v1/changes:validate", json={"changes": changes}, headers=person)).json()
    lines = "\n".join(map(json.dumps, jobs))
    batch = await (await api.post("/v1/jobs:batch", data=lines, headers=person | {"Content-Type": NDJSON})).text()
    for results in (dry_run["results"], map(json.loads, batch.splitlines())):
        assert [one.get("problem", {}).get("status") for one in results] == [None, 403, None, 403]
