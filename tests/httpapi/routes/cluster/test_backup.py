"""Backups: GET /v1/cluster/snapshot."""

from collections.abc import AsyncIterator

from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient
from node.interface.errors import Unavailable
from tests.support.httpapi.backend import Backend


async def test_backup_is_streamed(backend: Backend, api: TestClient) -> None:
    await backend.create_job(name="backed-up")
    response = await api.get("/v1/cluster/snapshot")
    assert (response.status, response.content_type) == (200, "application/octet-stream")
    assert await response.read()

    async def two_parts(_: object) -> AsyncIterator[bytes]:
        yield b"one"
        yield b"two"

    backend.intercept("cluster.backup", two_parts)
    assert await (await api.get("/v1/cluster/snapshot")).read() == b"onetwo"
    async with AsyncClient(str(api.make_url("/")).rstrip("/"), retry_s=0) as client:
        assert b"".join([part async for part in client.backup()]) == b"onetwo"


async def test_backup_without_a_quorum_returns_503(backend: Backend, api: TestClient) -> None:
    backend.fail_with(Unavailable())
    response = await api.get("/v1/cluster/snapshot")
    assert (response.status, response.content_type) == (503, "application/problem+json")
