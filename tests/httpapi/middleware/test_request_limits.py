"""Work per request is bounded, and tenants share a node's time and connections."""

import asyncio
import gc
import gzip
import socket
import time
import tracemalloc

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, make_mocked_request

from httpapi.formats.decode import ERRORS_MAX
from httpapi.framework.parsing import VALUES_MAX, decode_json
from httpapi.framework.time_slices import SLICE_S, TimeSlices
from httpapi.middleware import connections, rate_limit
from httpapi.middleware.authorization import Access
from httpapi.middleware.request_limits import bounded
from httpapi.server import serving
from node.base.worker_protocol import CONNECT_PATH
from node.cron.schedule import ScheduleSpec, compile_schedule
from node.interface.errors import Malformed
from node.interface.shared_limit import TENANT, Tenant
from tests.support.httpapi.backend import NOW_MS, Backend
from tests.support.httpapi.fixtures import serve

pytestmark = pytest.mark.slow

JOB = {"schedule": "@daily", "tz": "UTC", "target": {"type": "noop"}}


async def test_a_busy_tenant_blocks_neither_the_loop_nor_another_tenant(monkeypatch: pytest.MonkeyPatch) -> None:
    slices, order = TimeSlices(), []
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: order.count("red") * SLICE_S * 0.6)

    async def handle(team: str) -> None:
        order.append(team)

    async def request(team: str) -> None:
        TENANT.set(Tenant(team))
        await slices.run(handle(team))

    requests = asyncio.gather(*map(request, [*["red"] * 200, "blue"]))
    while not requests.done():
        before = order.count("red")
        await asyncio.sleep(0)
        assert order.count("red") - before <= 2
    assert (order.index("blue"), len(order)) == (2, 201)


@pytest.mark.parametrize(("path", "waits"), [(CONNECT_PATH, False), ("/v1/jobs", True)])
async def test_time_off_the_cpu_does_not_hold_up_workers(path: str, waits: bool) -> None:
    middleware, request = bounded(TimeSlices()), make_mocked_request("GET", path)

    async def preempted(_: web.Request) -> web.Response:
        time.sleep(2 * SLICE_S)  # noqa: ASYNC251
        return response

    response, yielded = web.Response(), asyncio.Event()
    gc.collect()  # A collection during a step would be charged.
    asyncio.get_running_loop().call_soon(yielded.set)
    await middleware(request, preempted)
    await middleware(request, preempted)
    assert yielded.is_set() == waits


async def test_idle_connections_evict_each_other(backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "CONNECTIONS_MAX", 4)
    listening = socket.create_server(("127.0.0.1", 0))
    request = b"HEAD /v1/jobs HTTP/1.1\r\nHost: localhost\r\n\r\n"
    async with serving(backend.app(), listening, close_s=1.0), asyncio.timeout(10):
        reader, writer = await asyncio.open_connection(*listening.getsockname())
        writer.write(request)
        await reader.readuntil(b"\r\n\r\n")
        idle = [await asyncio.open_connection(*listening.getsockname()) for _ in range(8)]
        assert [await evicted.read() for evicted, _ in idle[:5]] == [b""] * 5
        writer.write(request)
        assert b" 200 " in await reader.readline()
        for _, item in [*idle, (reader, writer)]:
            item.close()


async def test_teams_at_one_address_have_separate_rate_limits(
    backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rate_limit, "client_of", lambda address: "10.0.0.7")
    red, blue = await backend.auth("viewer", "red"), await backend.auth("viewer", "blue")
    async with serve(backend, access=Access(requires_tokens=True), requests_per_s=0.01) as client:
        statuses = [(await client.get("/v1/jobs", headers=who)).status for who in ({}, {}, red, red, blue)]
    assert statuses == [401, 429, 200, 429, 200]


async def test_blank_lines_count_against_a_batch(api: TestClient) -> None:
    headers = {"Content-Type": "application/x-ndjson", "Content-Encoding": "gzip"}
    response = await api.post("/v1/jobs:batch", data=gzip.compress(b"\n" * 100_000), headers=headers)
    verdict = await response.json(content_type=None)
    assert (verdict["line"], verdict["status"]) == (10_101, 413)


def test_values_are_counted_outside_of_strings_only() -> None:
    assert decode_json(b'"\\"' + b"[," * VALUES_MAX + b'"')
    with pytest.raises(Malformed):
        decode_json(b'["\\\\",' + b"0," * VALUES_MAX + b"0]")


def test_counting_long_periods_builds_no_large_integers() -> None:
    spec = ScheduleSpec(expressions=("0 0 * * *", "@every 316223999s", "@every 316223997s"), tz="UTC")
    schedule = compile_schedule(spec, "job")
    tracemalloc.start()
    try:
        assert schedule.count_between(NOW_MS, NOW_MS + 3 * 86_400_000) == 3
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()


async def test_an_error_response_is_bounded(api: TestClient) -> None:
    response = await api.put("/v1/calendars/a", json={"days": ["x"] * 5_000})
    assert len((await response.json())["errors"]) == ERRORS_MAX


@pytest.mark.parametrize("sort", [{}, {"sort": "name"}, {"sort": "next_run_at"}])
async def test_pages_of_large_jobs_are_short_and_complete(api: TestClient, sort: dict[str, str]) -> None:
    for number in range(12):
        response = await api.post("/v1/jobs", json=JOB | {"name": f"j{number}", "args": {"a": "x" * 60_000}})
        assert response.status == 201, await response.text()
    first = await (await api.get("/v1/jobs", params=sort)).json()
    second = await (await api.get("/v1/jobs", params=sort | {"cursor": first["next_cursor"]})).json()
    assert (len(first["items"]), len(second["items"]), second["next_cursor"]) == (9, 3, None)
    assert len({job["name"] for job in first["items"] + second["items"]}) == 12
