"""The clients follow the proxy variables. The proxy is tinyproxy, unless a test needs one that misbehaves."""

import asyncio
import os
import ssl
import traceback
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import httpx
import pytest

from horae.server.tls import server_context
from horae_sdk import AsyncClient, AuthError, BadArgument, Client, Unreachable
from horae_sdk._proxies import proxy_for
from tests.support.certificates import Authority
from tests.support.executor.proxy import PASSWORD, Tinyproxy, tinyproxy
from tests.support.scripted_http import OK, Server, scripted

REMOTE = "0x7f000001"
"""The clients take this for a remote name, and the proxy resolves it to 127.0.0.1."""


class Node(NamedTuple):
    url: str
    dead_url: str
    tls: ssl.SSLContext
    server: Server


@pytest.fixture(autouse=True)
def environment() -> Iterator[None]:
    others = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    with patch.dict(os.environ, others, clear=True):
        yield


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tinyproxy]:
    with tinyproxy(tmp_path_factory.mktemp("proxy")) as running:
        yield running


@pytest.fixture(params=["http", "https"])
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Node]:
    authority, base = Authority(tmp_path), f"{request.param}://{REMOTE}"
    tls = server_context(*authority.issue("n1", REMOTE)) if request.param == "https" else None
    async with scripted(OK, tls=tls) as server:
        url = server.address.replace("127.0.0.1", base)
        yield Node(url, f"{base}:1", ssl.create_default_context(cafile=authority.file), server)


async def failed_write(call: Any) -> Unreachable:
    with pytest.raises(Unreachable) as failure:
        await call("delete_job", "a")
    assert PASSWORD not in "".join(traceback.format_exception(failure.value))
    return failure.value


@pytest.mark.parametrize(
    ("variables", "chosen"),
    [
        ({"HTTPS_PROXY": "a:1", "HTTP_PROXY": "b:1", "ALL_PROXY": "socks5://c:1"}, "HTTPS_PROXY=http://a:1"),
        ({"HTTPS_PROXY": "a:1", "https_proxy": "http://me:secret@[::1]:1/"}, "https_proxy=http://[::1]:1"),
        ({"HTTPS_PROXY": "", "ALL_PROXY": "c:1"}, "ALL_PROXY=http://c:1"),
        ({"HTTP_PROXY": "b:1"}, "None"),
        ({"ALL_PROXY": "socks5://c:1", "no_proxy": "n1"}, "None"),
    ],
)
def test_variable_for_an_https_node(variables: dict[str, str], chosen: str) -> None:
    os.environ.update(variables)
    assert str(proxy_for(httpx.URL("https://n1"))) == chosen


@pytest.mark.parametrize(
    ("no_proxy", "direct", "proxied"),
    [
        ("", "localhost a.localhost 127.0.0.1:8101 127.1.2.3 [::1] 0.0.0.0", "localhost.example 10.0.0.1"),
        ("*", "n1 10.0.0.1 [fd00::1]", ""),
        ("Corp.example", "corp.example N1.corp.example n1.corp.example.", "mycorp.example corp.example.org"),
        (".svc, *.local n1", "a.svc a.b.local n1", "asvc n11"),
        ("10.0.0.1/8,192.0.2.7", "10.9.8.7:8101 192.0.2.7", "11.0.0.1 192.0.2.70 [fd00::1]"),
        ("fd00::/8,2001:db8::1,[2001:db8::2]", "[fd12::1] [2001:db8:0::1] [2001:db8::2]", "[2001:db8::3] 10.0.0.1"),
        ("n1:8101,n2:443,[fd00::1]:8101", "n1:8101 n2 [fd00::1]:8101", "n1 n2:8101 [fd00::1]"),
        (",.,<local>,10.0.0.0/99,[,:443,n2", "n2", "n1 n1. 10.0.0.1"),
    ],
)
def test_no_proxy(no_proxy: str, direct: str, proxied: str) -> None:
    os.environ.update(HTTPS_PROXY="proxy:3128", NO_PROXY=no_proxy)
    hosts = f"{direct} {proxied}".split()
    assert [host for host in hosts if proxy_for(httpx.URL(f"https://{host}"))] == proxied.split()


@pytest.mark.parametrize(
    "url", ["socks5://me:4711@p:1", "me:4711@p:port", "me:4711@", "me:4711/x@p:1", "me:4711#x@p:1", "me:4711?x@p:1"]
)
def test_invalid_proxy_is_named_without_its_password(url: str) -> None:
    os.environ["HTTPS_PROXY"] = url
    with pytest.raises(BadArgument, match=r"^HTTPS_PROXY .* n1 to NO_PROXY") as failure:
        Client("https://localhost,https://n1")
    assert "4711" not in "".join(traceback.format_exception(failure.value))


@pytest.mark.slow
async def test_client_fails_over_behind_the_proxy(client_of: Any, proxy: Tinyproxy, node: Node) -> None:
    os.environ[f"{httpx.URL(node.url).scheme.upper()}_PROXY"] = proxy.url
    before = len(proxy.requests())
    assert await (await client_of(f"{node.dead_url},{node.url}", node.tls))("cluster") == {"a": 1}
    assert len(proxy.requests()) == before + 2
    assert b"proxy-authorization" not in node.server.requests[0][1].lower()


@pytest.mark.slow
async def test_client_fails_over_from_a_dead_proxy_to_an_exempt_node(client_of: Any, node: Node) -> None:
    os.environ.update(ALL_PROXY="127.0.0.1:1", NO_PROXY=REMOTE)
    assert await (await client_of(f"horae.invalid,{node.url}", node.tls))("cluster") == {"a": 1}


@pytest.mark.slow
async def test_dead_proxy_is_named_and_not_bypassed(client_of: Any, node: Node) -> None:
    os.environ["ALL_PROXY"] = f"me:{PASSWORD}@127.0.0.1:1"
    error = await failed_write(await client_of(node.url, node.tls))
    assert "ALL_PROXY=http://127.0.0.1:1: cannot connect to the proxy" in error.detail
    assert (error.definite, node.server.requests) == (True, [])


@pytest.mark.slow
async def test_write_to_a_dead_node_is_definite_only_in_a_tunnel(client_of: Any, proxy: Tinyproxy, node: Node) -> None:
    os.environ["ALL_PROXY"] = proxy.url
    error = await failed_write(await client_of(node.dead_url, node.tls))
    assert error.definite == node.url.startswith("https")


@pytest.mark.slow
@pytest.mark.parametrize("credentials", ["", f"other:{PASSWORD}@"])
async def test_rejected_credentials_are_not_retried(proxy: Tinyproxy, node: Node, credentials: str) -> None:
    os.environ["ALL_PROXY"] = credentials + proxy.url.partition("@")[2]
    before = len(proxy.requests())
    error = await failed_write(lambda _, name: AsyncClient(node.url, tls=node.tls).delete_job(name))
    assert (error.definite, error.proxied, len(proxy.requests())) == (True, True, before + 1)


async def test_error_of_a_node_passes_the_proxy(client_of: Any, proxy: Tinyproxy) -> None:
    os.environ["HTTP_PROXY"] = proxy.url
    async with scripted(OK.replace(b"200 OK", b"401 No\r\nContent-Type: application/problem+json")) as server:
        with pytest.raises(AuthError):
            await (await client_of(server.address.replace("127.0.0.1", REMOTE)))("cluster")


@pytest.mark.slow
@pytest.mark.parametrize("node", ["https"], indirect=True)
async def test_rejected_certificates_do_not_exhaust_the_pool(proxy: Tinyproxy, node: Node) -> None:
    os.environ["HTTPS_PROXY"] = proxy.url
    async with AsyncClient(node.url) as client, asyncio.timeout(30):
        for _ in range(101):
            with pytest.raises(Unreachable, match="HORAE_CACERT"):
                await client.cluster()


@pytest.mark.slow
async def test_the_clusters_ca_does_not_vouch_for_the_proxy(client_of: Any, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    async with scripted(OK, tls=server_context(*authority.issue("proxy"))) as untrusted:
        os.environ["HTTP_PROXY"] = f"https://{untrusted.address}"
        error = await failed_write(await client_of("horae.invalid", ssl.create_default_context(cafile=authority.file)))
    assert ("certificate" in error.detail, error.certificate_rejected, untrusted.requests) == (True, False, [])


async def test_unanswered_tunnel_gets_the_connect_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae_sdk._failover.CONNECT_TIMEOUT_S", 0.2)
    async with scripted(b"") as silent, asyncio.timeout(10):
        os.environ["HTTPS_PROXY"] = silent.address
        error = await failed_write(lambda _, name: AsyncClient("https://horae.invalid", retry_s=0).delete_job(name))
    assert (error.definite, error.connected) == (True, False)


@pytest.mark.slow
async def test_response_lost_in_a_tunnel_is_indefinite(client_of: Any, proxy: Tinyproxy, tmp_path: Path) -> None:
    os.environ["HTTPS_PROXY"], authority = proxy.url, Authority(tmp_path)
    async with scripted(b"", closes=True, tls=server_context(*authority.issue("n1", REMOTE))) as server:
        url = server.address.replace("127.0.0.1", f"https://{REMOTE}")
        assert not (
            await failed_write(await client_of(url, ssl.create_default_context(cafile=authority.file)))
        ).definite


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_ipv6_address_keeps_its_brackets(client_of: Any, scheme: str) -> None:
    async with scripted(OK.replace(b"200 OK", b"403 Forbidden")) as refusing:
        os.environ["ALL_PROXY"] = refusing.address
        assert "403" in (await failed_write(await client_of(f"{scheme}://[2001:db8::1]:8101"))).detail
    assert refusing.requests[0][1].count(b"[2001:db8::1]:8101") == 2  # The target and the Host header.
