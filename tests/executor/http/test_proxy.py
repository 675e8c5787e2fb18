"""The outbound proxy, against real tinyproxy."""

import asyncio
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from executor.base.interface import Assignment, Outcome, OutcomeKind
from executor.base.resolver import Resolver
from executor.http.dialer import Dialer
from executor.http.egress import EgressRules, parse_networks
from executor.http.executor import HttpExecutor
from executor.http.proxy import parse_proxy
from executor.http.webhook import WebhookSender
from executor.registry import answer_of
from tests.support.executor.mutual_tls import mutual_tls_server
from tests.support.executor.proxy import PASSWORD, Tinyproxy, tinyproxy
from tests.support.executor.servers import FakeResolver, Recorder, assignment, run_as, serving, serving_raw
from tests.support.ports import free_port

NO_DNS = FakeResolver(socket.gaierror(socket.EAI_NONAME, "Name or service not known"))


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[Tinyproxy]:
    with tinyproxy(tmp_path) as running:
        yield running


def through(url: str, no_proxy: str = "", *, resolves_names: bool = False, **rules: Any) -> EgressRules:
    return EgressRules(proxy=parse_proxy(url, no_proxy, resolves_names=resolves_names), **rules)


async def call(rules: EgressRules, attempt: Assignment, resolver: Resolver | None = None) -> tuple[Outcome, str]:
    http = HttpExecutor(rules=rules, resolver=resolver or FakeResolver("127.0.0.1"))
    try:
        return await run_as("a", http, attempt)
    finally:
        await http.close()


@pytest.mark.slow
async def test_https_with_a_client_certificate_is_tunnelled(proxy: Tinyproxy, tmp_path: Path) -> None:
    with mutual_tls_server(tmp_path) as server:
        _, log = await call(through(proxy.url), assignment(server.url, tls=server.tls("alice")))
    assert log.startswith("CN=alice")
    assert proxy.requests() == [f"CONNECT {server.url.removeprefix('https://')}"]


async def test_proxy_gets_the_checked_address_and_the_target_gets_the_name(proxy: Tinyproxy) -> None:
    target = Recorder()
    async with serving(target.record) as url:
        named = url.replace("127.0.0.1", "api.example")
        assert (await call(through(proxy.url), assignment(named)))[1] == "done"
    assert proxy.requests() == [f"CONNECT {url.removeprefix('http://')}"]
    assert target.requests[0][0].headers["Host"] == named.removeprefix("http://")
    assert "Proxy-Authorization" not in target.requests[0][0].headers


async def test_plain_http_is_forwarded_on_a_new_connection_each_time(proxy: Tinyproxy) -> None:
    target, http = Recorder(), HttpExecutor(rules=through(proxy.url))
    async with serving(target.record) as url:
        for _ in range(3):
            assert (await run_as("a", http, assignment(f"{url}/a?b=c", args=b"[1]")))[1] == "done"
            assert not http.client._size
    await http.close()
    assert proxy.requests() == [f"POST {url}/a?b=c"] * 3
    request, body = target.requests[0]
    assert (body, request.headers["Horae-Attempt"], request.headers.get("Proxy-Authorization")) == (b"[1]", "2", None)


async def test_error_page_of_the_proxy_is_not_a_no_retry_code(proxy: Tinyproxy) -> None:
    async def gone(request: web.Request) -> web.Response:
        return web.Response(status=410)

    target = {"type": "http", "no_retry_codes": "4xx,5xx"}
    outcome, _ = await call(through(proxy.url), assignment(f"http://127.0.0.1:{free_port()}/"))
    assert outcome.status == 500 and answer_of(target, outcome) is None
    async with serving(gone) as url:
        assert answer_of(target, (await call(through(proxy.url), assignment(url)))[0]) == "no_retry_code"


async def test_proxy_can_resolve_names_for_a_node_without_dns(proxy: Tinyproxy) -> None:
    async with serving(Recorder().record) as url:
        named = url.replace("127.0.0.1", "localhost")
        assert "cannot resolve" in str((await call(through(proxy.url), assignment(named), NO_DNS))[0].detail)
        rules = through(proxy.url, resolves_names=True)
        assert (await call(rules, assignment(named), NO_DNS))[1] == "done"
        await call(rules, assignment(named.replace("http", "https")), NO_DNS)
    assert proxy.requests() == [f"POST {named}/", f"CONNECT {named.removeprefix('http://')}"]


@pytest.mark.parametrize("resolves_names", [False, True])
async def test_egress_rules_hold_behind_the_proxy(resolves_names: bool) -> None:
    """This proxy forwards nothing. A real one would call the denied addresses if the rules failed."""

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(writer)

    requests: list[asyncio.StreamWriter] = []
    async with serving_raw(accept) as url:
        rules = through(url, resolves_names=resolves_names, allow_loopback=False, deny=parse_networks("10.0.0.0/8"))
        for host, address, reason in (
            ("a.example", "169.254.169.254", "link-local"),
            ("a.example", "127.0.0.1", "loopback"),
            ("10.0.0.1", "192.0.2.1", "--deny-egress"),
            ("[::ffff:10.0.0.1]", "192.0.2.1", "--deny-egress"),
            ("0x0a000001", "10.0.0.1", "--deny-egress"),
        ):
            for scheme in ("http", "https"):
                outcome, _ = await call(rules, assignment(f"{scheme}://{host}/"), FakeResolver(address))
                assert reason in str(outcome.detail)
    assert requests == []


async def test_next_allowed_address_is_tried_and_the_proxy_itself_is_exempt(proxy: Tinyproxy) -> None:
    async def resolver(host: str, port: int) -> list[Any]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (f"127.0.0.{last}", port)) for last in (1, 2, 3)]

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 ready\r\n")
        writer.close()

    port = free_port()
    async with await asyncio.start_server(greet, "127.0.0.3", port):
        dialer = Dialer(through(proxy.url, deny=parse_networks("127.0.0.1")), resolver)
        with await dialer.connect("mail.example", port) as connected:
            assert await asyncio.get_running_loop().sock_recv(connected, 100) == b"220 ready\r\n"
    assert proxy.requests() == [f"CONNECT 127.0.0.2:{port}", f"CONNECT 127.0.0.3:{port}"]


async def test_webhooks_use_the_proxy_unless_the_host_is_excluded(proxy: Tinyproxy) -> None:
    async with serving(Recorder().record) as url:
        for no_proxy in ("", "127.0.0.0/8"):
            sender = WebhookSender(rules=through(proxy.url, no_proxy))
            assert await sender.send(f"{url}/hook", b"{}", {}) is None
            await sender.close()
    assert proxy.requests() == [f"POST {url}/hook"]


async def test_proxy_errors_say_what_to_check(tmp_path: Path) -> None:
    attempt = assignment("https://a.example:8443")
    with tinyproxy(tmp_path, "ConnectPort 443") as proxy:
        refused, _ = await call(through(proxy.url), attempt)
        unauthorized, _ = await call(through(proxy.url.replace(PASSWORD, "wrong")), attempt)
    down, _ = await call(through(f"http://127.0.0.1:{free_port()}"), attempt)
    assert "refused CONNECT 127.0.0.1:8443 with HTTP 403" in str(refused.detail)
    assert "check the user and password in --proxy" in str(unauthorized.detail)
    assert (down.kind, down.detail) == (OutcomeKind.FAILED, "cannot connect to the proxy: Connection refused")


async def test_credentials_in_the_error_page_of_a_proxy_are_masked() -> None:
    async def error_page(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 503 Unavailable\r\n\r\nBasic aG9yYWU6cHJveHktcGFzc3dvcmQ%3D; end")

    async with serving_raw(error_page) as url:
        rules = through(url.replace("//", f"//horae:{PASSWORD}@"))
        _, log = await call(rules, assignment("http://192.0.2.1/", method="GET"))
    assert log == "Basic ***Q%3D; end"


def test_no_proxy_matches_domains_and_networks() -> None:
    proxy = parse_proxy("http://a%40b:c%3Ad@[::1]:3128/", "Example.com, .svc,*.local,10.0.0.0/8,::1,192.0.2.7")
    assert (proxy.host, proxy.port, proxy.credentials) == ("::1", 3128, "a@b:c:d")
    direct = ["example.com", "a.EXAMPLE.com.", "a.svc", "a.local", "10.1.2.3", "::1", "192.0.2.7"]
    proxied = ["badexample.com", "example.com.evil.test", "11.0.0.1", "192.0.2.8"]
    assert [host for host in direct + proxied if proxy.applies_to(host)] == proxied


@pytest.mark.parametrize("url", ["https://a:s3cret@p:1", "a:s3cret@p:1", "http://a:s3cret/@p:1", "http://a:s3cret@p"])
def test_invalid_proxy_url_is_not_repeated(url: str) -> None:
    with pytest.raises(ValueError, match=r"^proxy: must be") as raised:
        parse_proxy(url)
    assert "s3cret" not in str(raised.value)


def test_invalid_no_proxy_entry_is_named() -> None:
    with pytest.raises(ValueError, match=r"^no_proxy: 'a.example:80'"):
        parse_proxy("http://p:1", "a.example:80")


@pytest.mark.parametrize(("status", "is_refused"), [(199, True), (200, False), (299, False), (300, True)])
async def test_only_a_2xx_response_opens_a_tunnel(status: int, is_refused: bool) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 %d Reason\r\n\r\n" % status)

    async with serving_raw(answer) as url:
        outcome, _ = await call(through(url), assignment("https://a.example:8443"))
    assert (f"HTTP {status}" in str(outcome.detail)) == is_refused


@pytest.mark.parametrize(("port", "sent"), [("", ""), (":80", ""), (":8080", ":8080"), (":443", ":443")])
async def test_forwarded_url_omits_only_the_default_port(port: str, sent: str) -> None:
    proxy = Recorder()
    async with serving(proxy.record) as url:
        await call(through(url, resolves_names=True), assignment(f"http://api.example{port}/a"), NO_DNS)
    assert proxy.requests[0][0].raw_path == f"http://api.example{sent}/a"
