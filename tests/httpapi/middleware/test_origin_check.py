"""Protection against DNS rebinding and cross-origin writes from web pages."""

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import JOB, Backend
from tests.support.httpapi.fixtures import serve


@pytest.mark.parametrize("host", ["evil.example", "evil.example:8101", "127.0.0.1.evil.example", "10.0.0.8", "[", ""])
async def test_foreign_host_header_is_rejected(api: TestClient, host: str) -> None:
    for path in ("/v1/jobs", "/metrics", "/nowhere"):
        response = await api.get(path, headers={"Host": host})
        assert (response.status, response.content_type) == (403, "application/problem+json"), path


@pytest.mark.parametrize("host", ["127.0.0.1:8101", "localhost:9000", "LOCALHOST", "[::1]:8101", "127.8.9.1"])
async def test_loopback_hosts_are_accepted_on_any_port(empty_api: ClientSession, host: str) -> None:
    assert (await empty_api.get("/v1/jobs", headers={"Host": host})).status == 200


@pytest.mark.parametrize(
    ("address", "host", "status"),
    [("10.0.0.8:8101", "horae.example", 200), ("0.0.0.0:8101", "x", 200), ("localhost:8101", "x", 403)],
)
async def test_host_is_checked_only_on_loopback_listeners(
    backend: Backend, address: str, host: str, status: int
) -> None:
    async with serve(backend, address=address) as client:
        assert (await client.get("/v1/jobs", headers={"Host": host})).status == status


@pytest.mark.parametrize(
    "origin", ["https://evil.example", "null", "http://localhost:1", "http://127.0.0.1", "http://["]
)
async def test_cross_origin_write_is_rejected(api: TestClient, origin: str) -> None:
    headers = {"Origin": origin}
    for response in (
        await api.post("/v1/jobs", json=JOB, headers=headers),
        await api.post("/v1/jobs/a:run", headers=headers),
        await api.delete("/v1/jobs/a", headers=headers),
    ):
        assert response.status == 403
        assert (await response.json())["outcome"] == "definite"
    assert (await (await api.get("/v1/jobs")).json())["items"] == []


async def test_same_origin_write_is_accepted(api: TestClient) -> None:
    origin = str(api.make_url("/").origin())
    assert (await api.post("/v1/jobs", json=JOB, headers={"Origin": origin})).status == 201


async def test_cross_origin_read_gets_no_cors_headers(api: TestClient) -> None:
    response = await api.get("/v1/jobs", headers={"Origin": "https://evil.example"})
    assert response.status == 200
    assert not any(name.lower().startswith("access-control") for name in response.headers)
