"""Nodes that rest."""

from __future__ import annotations

import asyncio

import pytest
from aiohttp.test_utils import TestClient

from httpapi.client.client import Client
from tests.httpapi.conftest import Pair
from tests.support.httpapi.twin import Twin


@pytest.mark.parametrize("asked", ["n1", "n2"])
async def test_the_node_that_is_meant_rests(pair: Pair, asked: str) -> None:
    async with Client(str(pair.clients[asked].make_url("/")).rstrip("/")) as client:
        node = await client.drain(node="n2")
        assert (node["node"], node["draining"], node["buckets"]) == ("n2", True, 0)
        assert not (await client.drain(node="n2", undo=True))["draining"]


async def test_without_a_name_the_node_that_is_asked(twin: Twin, twin_api: TestClient) -> None:
    answer = await twin_api.post("/v1/cluster:drain")
    assert (await answer.json())["node"] == twin.node


async def test_a_node_that_is_none(twin_api: TestClient) -> None:
    answer = await twin_api.post("/v1/cluster:drain", json={"node": "n9"})
    assert answer.status == 404


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/v1/cluster:drain", {"node": "n2"}),
        ("POST", "/v1/cluster:transfer", {}),
        ("DELETE", "/v1/cluster/members?node=n3", None),
    ],
)
async def test_what_was_passed_on_and_not_answered_may_have_been_done(
    twin: Twin, twin_api: TestClient, method: str, path: str, body: object
) -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.close()

    async with await asyncio.start_server(hang_up, "127.0.0.1", 0) as server:
        twin.leader, twin.addresses["n2"] = "n2", f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        answer = await twin_api.request(method, path, json=body)
    assert (answer.status, (await answer.json())["outcome"]) == (502, "indefinite")
