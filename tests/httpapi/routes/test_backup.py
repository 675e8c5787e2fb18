"""GET /v1/cluster/snapshot."""

from __future__ import annotations

from aiohttp.test_utils import TestClient

from httpapi.client.client import Client
from node.interface import Unavailable
from tests.support.httpapi.twin import Twin


async def test_the_backup_is_streamed(twin: Twin, twin_api: TestClient) -> None:
    answer = await twin_api.get("/v1/cluster/snapshot")
    assert (answer.status, answer.content_type) == (200, "application/octet-stream")
    assert await answer.read() == b"onetwo"
    async with Client(str(twin_api.make_url("/")).rstrip("/")) as client:
        assert b"".join([part async for part in client.backup()]) == b"onetwo"


async def test_what_cannot_be_done_is_a_proper_error(twin: Twin, twin_api: TestClient) -> None:
    twin.broken = Unavailable()
    answer = await twin_api.get("/v1/cluster/snapshot")
    assert (answer.status, answer.content_type) == (503, "application/problem+json")
