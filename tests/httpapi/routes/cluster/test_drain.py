"""Draining and purging a node."""

import asyncio

import pytest
from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import Pair


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_drain_is_forwarded_to_the_named_node(pair: Pair, node: str) -> None:
    async with AsyncClient(str(pair.clients[node].make_url("/")).rstrip("/"), retry_s=0) as client:
        drained = await client.drain(node="n2")
        assert (drained["node"], drained["draining"], drained["buckets"]) == ("n2", True, 0)
        assert not (await client.drain(node="n2", undo=True))["draining"]


async def test_drain_defaults_to_the_receiving_node(pair: Pair) -> None:
    response = await pair.clients["n2"].post("/v1/cluster:drain")
    assert (await response.json())["node"] == "n2"


async def test_draining_an_unknown_node_returns_404(api: TestClient) -> None:
    response = await api.post("/v1/cluster:drain", json={"node": "n9"})
    assert response.status == 404
    assert "horae cluster purge" in (await response.json())["detail"]


@pytest.mark.parametrize(("node", "status"), [("n1", 409), ("n9", 404)])
async def test_purge_refuses_a_live_or_unknown_node(pair: Pair, node: str, status: int) -> None:
    assert (await pair.clients["n2"].post("/v1/cluster:purge", json={"node": node})).status == status


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/v1/cluster:drain", {"node": "n2"}),
        ("POST", "/v1/cluster:transfer", {}),
        ("DELETE", "/v1/cluster/members?node=n3", None),
    ],
)
async def test_forwarded_write_without_a_response_is_indefinite(
    backend: Backend, api: TestClient, method: str, path: str, body: object
) -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.close()

    async with await asyncio.start_server(hang_up, "127.0.0.1", 0) as server:
        backend.add_peer("n2").open_session(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
        backend.log.leader = "n2"
        response = await api.request(method, path, json=body)
    assert (response.status, (await response.json())["outcome"]) == (502, "indefinite")
