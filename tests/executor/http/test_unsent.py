"""An outcome is unsent only if the target certainly received nothing."""

import asyncio
import socket

import pytest
from aiohttp import web

from executor.http.egress import EgressRules, parse_networks
from executor.http.executor import HttpExecutor
from executor.http.proxy import parse_proxy
from executor.registry import answer_of
from tests.support.executor.servers import assignment, respond_ok, run, self_signed, serving, serving_raw
from tests.support.ports import free_port


async def no_such_host(host: str, port: int) -> list:  # type: ignore[type-arg]
    raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


async def is_unsent(url: str, rules: EgressRules | None = None, **fields: object) -> bool:
    http = HttpExecutor(resolver=no_such_host, rules=rules)
    outcome = await run(http, assignment(url, **fields))  # type: ignore[arg-type]
    await http.close()
    assert outcome.kind in ("failed", "timed_out")
    assert not (outcome.is_unsent and outcome.is_unconfirmed)
    return outcome.is_unsent


async def test_failures_to_connect_are_unsent() -> None:
    closed = f"http://127.0.0.1:{free_port()}"
    assert await is_unsent("http://nowhere.example/")
    assert await is_unsent(closed)
    assert await is_unsent("http://192.0.2.1/", EgressRules(proxy=parse_proxy(closed)))
    async with serving(respond_ok) as plain, serving(respond_ok, self_signed()) as untrusted:
        assert await is_unsent(plain, EgressRules(deny=parse_networks("127.0.0.0/8")))
        assert await is_unsent(plain.replace("http", "https"))
        assert await is_unsent(untrusted)


async def test_refused_tunnel_is_unsent() -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n")

    async with serving_raw(refuse) as proxy:
        assert await is_unsent("https://192.0.2.1/", EgressRules(proxy=parse_proxy(proxy)))
        assert not await is_unsent("http://192.0.2.1/", EgressRules(proxy=parse_proxy(proxy)))  # It got the request.


@pytest.mark.slow
@pytest.mark.parametrize(("scheme", "expected"), [("https", True), ("http", False)])
async def test_timeout_is_unsent_only_before_the_request(scheme: str, expected: bool) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert await is_unsent(f"{scheme}://127.0.0.1:{silent.getsockname()[1]}/", timeout_s=0.5) is expected


async def test_closed_connection_is_not_unsent() -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    async with serving_raw(hang_up) as url:
        assert not await is_unsent(url)


@pytest.mark.parametrize(
    ("status", "length", "expected"), [(0, 0, True), (200, 9, True), (504, 0, True), (500, 0, False)]
)
async def test_only_a_complete_answer_of_the_target_confirms_the_end(status: int, length: int, expected: bool) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if status:
            writer.write(f"HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n\r\n".encode())
        writer.close()

    http = HttpExecutor()
    async with serving_raw(respond) as url:
        outcome = await run(http, assignment(url))
    await http.close()
    assert (outcome.kind, outcome.is_unconfirmed) == ("failed", expected)
    assert answer_of({"type": "http"}, outcome) == ("outage" if expected else None)


async def test_invalid_response_is_no_outage() -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"SSH-2.0-OpenSSH\r\n")

    http = HttpExecutor()
    async with serving_raw(respond) as url:
        outcome = await run(http, assignment(url))
    await http.close()
    assert (outcome.kind, answer_of({"type": "http"}, outcome)) == ("failed", None)


async def test_failure_after_a_redirect_is_not_unsent() -> None:
    async def redirect(request: web.Request) -> web.StreamResponse:
        return web.Response(status=307, headers={"Location": f"http://127.0.0.1:{free_port()}/"})

    async with serving(redirect) as url:
        assert not await is_unsent(url, follow_redirects=True)


async def test_token_request_is_unsent_only_if_it_cannot_connect() -> None:
    async def reject(request: web.Request) -> web.StreamResponse:
        return web.Response(status=401)

    client = {"client_id": "id", "client_secret": "secret"}
    async with serving(reject) as url:
        assert await is_unsent(url, oauth2=client | {"token_url": f"http://127.0.0.1:{free_port()}/"})
        assert not await is_unsent(url, oauth2=client | {"token_url": url})
