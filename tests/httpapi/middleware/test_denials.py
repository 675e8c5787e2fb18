"""Requests that get 401 or 403 are logged and audited, at a bounded rate and without their tokens."""

import asyncio
import json

import pytest

from executor.http.egress import parse_networks
from httpapi.framework.proxy import ReverseProxy
from httpapi.middleware.authorization import Access
from node.service import denials
from tests.support.httpapi.fixtures import serve

WRONG = {"Authorization": "Bearer hor_wrong"}
BLUE_JOB = {"name": "a", "team": "blue", "schedule": "@daily", "tz": "UTC", "target": {"type": "noop"}}


@pytest.fixture
async def api(backend):
    proxy = ReverseProxy(trusted=parse_networks("127.0.0.1"))
    async with serve(backend, access=Access(requires_tokens=True), proxy=proxy) as client:
        yield client


async def records(api, backend, *fields):
    response = await api.get("/v1/audit?verb=deny_request&limit=500", headers=await backend.auth())
    return [tuple(item[field] for field in fields) for item in reversed((await response.json())["items"])]


def warnings(caplog):
    return [record for record in caplog.records if record.name == denials.__name__]


async def test_ten_of_each_are_recorded(api, backend, caplog):
    viewer = await backend.auth("viewer", "red")
    for status, headers in ((401, WRONG), (403, viewer)):
        for _ in range(10):
            assert (await api.put("/v1/teams/red", json={}, headers=headers)).status == status
    found = await records(api, backend, "actor", "team", "address", "about", "outcome")
    assert found[:10] == [("unauthenticated", None, "127.0.0.1", "PUT /v1/teams/{team}", "unauthorized")] * 10
    assert [one[1:] for one in found[10:]] == [("red", "127.0.0.1", "PUT /v1/teams/{team}", "forbidden")] * 10
    assert found[-1][0].startswith("token:red/")
    assert [record.outcome for record in warnings(caplog)] == ["unauthorized"] * 10 + ["forbidden"] * 10


async def test_a_token_is_recorded_nowhere_wherever_it_is_sent(api, backend, caplog):
    token, editor = await backend.create_token("viewer"), await backend.auth("editor", "red")
    secret = token[-20:-1]
    await api.get("/v1/jobs", headers={"Authorization": f"Bearer {token[:-1]}"})
    await api.get("/v1/jobs", headers={"Authorization": token})
    await api.get(f"/v1/jobs/{token}?token={token}")
    await api.get(f"/{token}")
    await api.delete(f"/v1/tokens/{token}", headers=editor)
    await api.post("/v1/jobs", json=BLUE_JOB | {"team": secret}, headers=editor)
    found = await records(api, backend, "caller", "caller_name", "address", "about", "name", "team", "outcome")
    assert len(found) == len(warnings(caplog)) == 6
    assert secret not in repr([*found, *map(vars, warnings(caplog))])


async def test_denials_of_other_kinds_are_recorded(api, backend):
    editor = await backend.auth("editor", "red")
    await api.post("/v1/jobs", json={}, headers=editor | {"Origin": "https://other.example"})
    await api.post(
        "/v1/jobs:batch", data=json.dumps(BLUE_JOB), headers=editor | {"Content-Type": "application/x-ndjson"}
    )
    await api.post("/v1/changes", json={"changes": [{"operation": "put_team", "name": "red"}]}, headers=editor)
    await api.get("/v1/jobs/none", headers=editor)
    assert await records(api, backend, "about", "outcome") == [
        (f"POST /v1/{path}", "forbidden") for path in ("jobs", "jobs:batch", "changes")
    ]


async def test_a_flood_of_denials_is_counted(api, backend, caplog, monkeypatch):
    monkeypatch.setattr(denials, "ENTRIES_MAX", 2)
    monkeypatch.setattr(denials, "ADDRESSES_MAX", 1)
    loop, period_ends = asyncio.get_running_loop(), []
    call_later = loop.call_later
    monkeypatch.setattr(
        loop,
        "call_later",
        lambda delay, *rest, **options: (
            period_ends.append(*rest) if delay == denials.PERIOD_S else call_later(delay, *rest, **options)
        ),
    )
    viewer = await backend.auth("viewer")
    for host in [*[1] * 12, *range(2, 22)]:
        await api.get("/v1/jobs", headers=WRONG | {"X-Forwarded-For": f"192.0.2.{host}"})
    await api.get("/v1/audit", headers=viewer)
    period_ends.pop()()
    await api.get("/v1/jobs", headers=WRONG | {"X-Forwarded-For": "192.0.2.1"})
    assert await records(api, backend, "address", "about") == [
        *((f"192.0.2.{host}", "GET /v1/jobs") for host in (1, 1, 2, 3)),
        ("127.0.0.1", "GET /v1/audit"),
        ("192.0.2.1", "10 more requests"),
        ("other addresses", "18 more requests"),
        ("192.0.2.1", "GET /v1/jobs"),
    ]
    assert (len(warnings(caplog)), len(period_ends)) == (8, 1)


async def test_a_flush_records_the_count_before_the_period_ends(api, backend, monkeypatch):
    monkeypatch.setattr(denials, "ENTRIES_MAX", 1)
    for _ in range(4):
        await api.get("/v1/jobs", headers=WRONG)
    await backend.service.audit.denials.flush()
    assert await records(api, backend, "about") == [("GET /v1/jobs",), ("3 more requests",)]
