"""The API behind a reverse proxy: the path prefix, the origin check and the client's address."""

import socket
from collections.abc import AsyncIterator
from ipaddress import ip_network

import aiohttp
import pytest

from httpapi.framework.proxy import ReverseProxy
from httpapi.server import serving
from tests.support.httpapi.backend import JOB, Backend
from tests.support.httpapi.fixtures import serve

PROXY = ReverseProxy(public_url="https://Example.com:443/ops/horae", trusted=[ip_network("127.0.0.0/8")])


@pytest.fixture
async def session(backend: Backend) -> AsyncIterator[aiohttp.ClientSession]:
    listening = socket.create_server(("127.0.0.1", 0))
    url = f"http://127.0.0.1:{listening.getsockname()[1]}"
    app = backend.app(proxy=PROXY, advertised="n1.internal:8101")
    async with serving(app, listening, close_s=0.1), aiohttp.ClientSession(url) as opened:
        yield opened


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "/ops/horae"])
async def test_links_have_the_prefix_whether_or_not_the_proxy_strips_it(
    session: aiohttp.ClientSession, prefix: str
) -> None:
    assert (await session.get(prefix or "/", allow_redirects=False)).headers["Location"] == "/ops/horae/ui"
    job = (await session.post(f"{prefix}/v1/jobs", json=JOB)).headers["Location"]
    run = (await session.post(f"{job}:run", json={})).headers["Location"]
    assert job.startswith("/ops/horae/v1/jobs/") and run.startswith("/ops/horae/v1/runs/")
    assert (await session.get(run)).status == 200
    assert (await (await session.get(f"{prefix}/v1/jobs?name=a%26b")).json())["items"] == []
    assert (await (await session.get(f"{prefix}/openapi.json")).json())["servers"] == [{"url": PROXY.public_url}]
    for path in ("/ui/cluster", "/docs"):
        page = await (await session.get(prefix + path)).text()
        assert page.count('="/') == page.count('="/ops/horae/') > 0


@pytest.mark.parametrize("path", ["/ops/horaev1/jobs", "/ops/v1/jobs", "/ops/horae//example.org/v1/jobs"])
async def test_only_the_whole_prefix_is_removed(session: aiohttp.ClientSession, path: str) -> None:
    assert (await session.get(path)).status == 404


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Host": "example.com", "Origin": "https://example.com"}, 201),
        ({"Origin": "https://example.com"}, 201),
        ({"Host": "n1.internal:8101"}, 201),
        ({"Origin": "http://example.com"}, 403),
        ({"Origin": "https://example.com:8443"}, 403),
        ({"Host": "example.com", "Origin": "https://example.org"}, 403),
        ({"Host": "example.org", "Origin": "https://example.org", "X-Forwarded-Host": "example.com"}, 403),
    ],
)
async def test_only_configured_hosts_and_origins_may_write(
    session: aiohttp.ClientSession, headers: dict[str, str], status: int
) -> None:
    assert (await session.post("/v1/jobs", json=JOB, headers=headers)).status == status


@pytest.mark.parametrize(
    ("peer", "forwarded_for", "client"),
    [
        ("127.0.0.1", ["203.0.113.7"], "203.0.113.7"),
        ("::ffff:127.0.0.1", ["2001:db8::1"], "2001:db8::1"),
        ("127.0.0.1", ["127.0.0.1, 203.0.113.7"], "203.0.113.7"),
        ("127.0.0.1", ["198.51.100.1", "203.0.113.7, 127.0.0.2"], "203.0.113.7"),
        ("127.0.0.1", ["198.51.100.1, unknown"], "127.0.0.1"),
        ("127.0.0.1", [], "127.0.0.1"),
        ("203.0.113.7", ["127.0.0.1"], "203.0.113.7"),
    ],
)
def test_client_cannot_forge_its_address(peer: str, forwarded_for: list[str], client: str) -> None:
    assert PROXY.client_of(peer, forwarded_for) == client


async def test_clients_of_a_local_proxy_are_rate_limited_separately(backend: Backend) -> None:
    async with serve(backend, proxy=PROXY, requests_per_s=0.001) as api:
        for headers in ({"X-Forwarded-For": "203.0.113.7"}, {"X-Forwarded-For": "203.0.113.8"}, {}):
            assert [(await api.get("/v1/jobs", headers=headers)).status for _ in range(2)] == [200, 429]


async def test_audit_log_has_the_address_of_the_client(backend: Backend) -> None:
    async with serve(backend, proxy=PROXY) as api:
        await api.post("/v1/jobs", json=JOB, headers={"X-Forwarded-For": "203.0.113.7"})
        assert (await (await api.get("/v1/audit")).json())["items"][0]["address"] == "203.0.113.7"
