"""Reading the log of an attempt, locally or by forwarding to the node that ran it."""

import asyncio
import socket
from unittest.mock import AsyncMock

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from httpapi.routes.logs import LOG_READS_MAX
from node.interface import shared_limit
from node.interface.errors import LogElsewhere
from node.interface.runs import RunLog
from statemachine.protocol.commands import Start
from tests.support.httpapi.fixtures import Pair


async def run_on_n2(pair: Pair, output: bytes = b"") -> str:
    """Return the ID of a run that succeeded on node n2."""
    return pair.n2.finish(await pair.queued_run(), output)


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_any_node_returns_the_log(pair: Pair, node: str) -> None:
    run_id = await run_on_n2(pair, "grüße\n".encode() * 1_400_000)
    for query in ("", "?attempt=1"):
        response = await pair.clients[node].get(f"/v1/runs/{run_id}/log{query}")
        text = await response.text()
        assert (response.status, text[:6], text[-6:]) == (200, "grüße\n", "grüße\n")
        assert response.headers["Content-Type"] == "text/plain; charset=utf-8"
        assert response.headers["Horae-Attempt"] == "1"
        assert response.headers["Horae-Log-Truncated"] == "true"
        assert response.headers["X-Content-Type-Options"] == "nosniff"


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_long_log_is_whole_unless_the_request_limits_it(pair: Pair, node: str) -> None:
    output = b"line\n" * 1_000_000
    path, client = f"/v1/runs/{await run_on_n2(pair, output)}/log", pair.clients[node]
    whole = await client.get(path)
    assert (await whole.read() == output, whole.headers["Horae-Log-Cut-Bytes"]) == (True, "0")
    end = await client.get(f"{path}?max_bytes=5")
    assert (await end.read()).endswith(b"]\nline\n") and end.headers["Horae-Log-Cut-Bytes"] == "4999995"
    assert (await client.get(f"{path}?max_bytes=0")).status >= 400


async def test_binary_output_is_returned_unchanged(pair: Pair) -> None:
    output = bytes(range(256)) * 256
    run_id = await run_on_n2(pair, output)
    assert await (await pair.clients["n1"].get(f"/v1/runs/{run_id}/log")).read() == output


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_attempt_without_output_has_an_empty_log(pair: Pair, node: str) -> None:
    run_id = await run_on_n2(pair)
    for query in ("", "?attempt=1"):
        response = await pair.clients[node].get(f"/v1/runs/{run_id}/log{query}")
        assert (response.status, response.content_type, await response.read()) == (200, "text/plain", b"")
        assert (response.headers["Horae-Attempt"], response.headers["Horae-Log-Truncated"]) == ("1", "false")


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_log_of_an_unknown_attempt_or_run_returns_404(pair: Pair, node: str) -> None:
    run_id = await run_on_n2(pair)
    for path in (f"/v1/runs/{run_id}/log?attempt=9", "/v1/runs/0193f2c00000-01JDAAAAAAAAAAAAAAAAAAAAAA/log"):
        response = await pair.clients[node].get(path)
        assert (response.status, response.content_type) == (404, "application/problem+json")
        assert (await response.json())["type"] == "urn:horae:error:not-found"


async def test_log_of_a_running_attempt_is_fetched_from_its_node(pair: Pair) -> None:
    run_id = await pair.queued_run()
    pair.n2.start(run_id)
    response = await pair.clients["n1"].get(f"/v1/runs/{run_id}/log?attempt=1")
    assert (response.status, await response.read()) == (200, b"")


async def test_forwarding_does_not_loop(pair: Pair) -> None:
    run_id = await run_on_n2(pair)
    # Each node believes that the other has the log, as can happen after a bad restore.
    pair.n2.intercept("logs.read", AsyncMock(side_effect=LogElsewhere("The log is on n1.", node="n1")))
    response = await pair.clients["n1"].get(f"/v1/runs/{run_id}/log")
    assert response.status == 404


async def test_error_names_a_node_whose_session_expired(pair: Pair) -> None:
    run_id = await run_on_n2(pair, b"output")
    pair.n2.expire_session()
    response = await pair.clients["n1"].get(f"/v1/runs/{run_id}/log")
    assert response.status == 502
    assert "n2" in (await response.json())["detail"]


async def test_error_names_an_unreachable_node(pair: Pair) -> None:
    run_id = await run_on_n2(pair, b"output")
    with socket.create_server(("127.0.0.1", 0)) as closed:
        pair.n2.open_session(f"127.0.0.1:{closed.getsockname()[1]}")
    response = await pair.clients["n1"].get(f"/v1/runs/{run_id}/log")
    assert response.status == 502
    assert "n2" in (await response.json())["detail"]


async def test_oversized_response_from_a_peer_returns_502(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("httpapi.framework.forwarding.PEER_BYTES_MAX", 1000)
    run_id = await run_on_n2(pair, b"output")
    app = web.Application()

    async def flood(request: web.Request) -> web.Response:
        return web.Response(body=b"x" * 2000)

    app.router.add_get("/{path:.*}", flood)
    async with TestServer(app) as server:
        pair.n2.open_session(f"127.0.0.1:{server.port}")
        response = await pair.clients["n1"].get(f"/v1/runs/{run_id}/log")
        assert response.status == 502


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_concurrent_log_reads_are_limited_to_the_tenants_share(
    pair: Pair, node: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_limit, "QUEUE_TIMEOUT_S", 0.01)
    run_id, disk = await run_on_n2(pair), asyncio.Event()

    async def slow_log(*_: object, **__: object) -> RunLog:
        await disk.wait()
        return RunLog(attempt=1, output=b"")

    pair.n2.intercept("logs.read", slow_log)
    share = LOG_READS_MAX // 2  # without tokens, the caller is an admin
    reads = asyncio.as_completed(
        [pair.clients[node].get(f"/v1/runs/{run_id}/log") for _ in range(share + 1)], timeout=20
    )
    assert (await next(reads)).status == 429
    disk.set()
    assert [(await read).status for read in reads] == [200] * share


@pytest.mark.slow
@pytest.mark.parametrize("query", ["", "?follow=1"])
async def test_empty_log_needs_no_node(pair: Pair, query: str) -> None:
    run_id = await run_on_n2(pair)
    pair.n2.expire_session()
    response = await pair.clients["n1"].get(f"/v1/runs/{run_id}/log{query}")
    assert response.status == 200
    assert "incomplete" not in await response.text()


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_wiped_log_is_an_error_and_not_an_empty_log(pair: Pair, node: str) -> None:
    run_id = await pair.queued_run()
    pair.n2.finish(run_id, b"first", outcome="failed")
    pair.n2.finish(run_id)
    await pair.n2.lose_log(run_id)
    lost = await pair.clients[node].get(f"/v1/runs/{run_id}/log?attempt=1")
    assert (lost.status, (await lost.json())["type"]) == (404, "urn:horae:error:log-lost")
    empty = await pair.clients[node].get(f"/v1/runs/{run_id}/log?attempt=2")
    assert (empty.status, await empty.read()) == (200, b"")


async def test_missing_log_of_a_lost_attempt_is_an_error(pair: Pair) -> None:
    run_id = await pair.queued_run()
    pair.n2.apply(Start(**pair.n2._attempt(pair.n2.claim(run_id)), started_ms=pair.n2.clock.now_ms))
    pair.n2.expire_session()
    response = await pair.clients["n2"].get(f"/v1/runs/{run_id}/log?attempt=1")
    assert (response.status, (await response.json())["type"]) == (404, "urn:horae:error:log-lost")
