"""The blocking client, the asyncio client and the CLI's client, against servers that send scripted bytes."""

import asyncio
import socket
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from horae.server.tls import server_context
from horae_sdk import AsyncClient, BadArgument, Client, Unreachable
from tests.support.certificates import Authority
from tests.support.scripted_http import OK, scripted


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "closes", "connections"),
    [
        (OK, False, 1),
        (OK, True, 2),
        (b"HTTP/1.1 103 Early Hints\r\nLink: </>\r\n\r\n" + OK, False, 1),
        (b'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{"\r\n5\r\na":1}\r\n0\r\n\r\n', False, 1),
        (b'HTTP/1.0 200 OK\r\n\r\n{"a":1}', True, 2),
        (OK.replace(b"OK\r\n", b"OK\r\nConnection: close\r\n"), False, 2),
    ],
    ids=["keep-alive", "closed", "informational", "chunked", "unframed", "connection-close"],
)
async def test_response_is_read(client_of: Any, response: bytes, closes: bool, connections: int) -> None:
    async with scripted(response, closes=closes) as server:
        call = await client_of(server.address)
        assert [await call("cluster"), await call("cluster")] == [{"a": 1}] * 2
        assert server.connections == connections


@pytest.mark.slow
@pytest.mark.parametrize(
    "response",
    [b"", b"SSH-2.0-OpenSSH\r\n\r\n", OK[:-1], OK[:20], b"HTTP/1.1 200 OK\r\n" + b"A: b\r\n" * 100_000],
    ids=["nothing", "not-http", "cut-body", "cut-head", "endless-head"],
)
async def test_broken_response_is_an_error(client_of: Any, response: bytes) -> None:
    async with scripted(response, closes=True) as server:
        call = await client_of(server.address)
        with pytest.raises(Unreachable) as read:
            await call("run_log", "r")
        with pytest.raises(Unreachable) as write:
            await call("delete_job", "a")
    assert (read.value.definite, write.value.definite) == (True, False)


@pytest.mark.slow
@pytest.mark.parametrize("response", [b"", OK[:-1]])
async def test_silent_server_times_out(client_of: Any, response: bytes) -> None:
    async with scripted(response) as server:
        with pytest.raises(Unreachable, match=r"no response within 0\.2 s") as failure:
            await (await client_of(server.address, timeout_s=0.2))("delete_job", "a")
    assert (failure.value.connected, failure.value.definite) == (True, False)


@pytest.mark.slow
@pytest.mark.parametrize("blocks", [True, False])
async def test_silent_servers_are_left(blocks: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae_sdk._failover.SILENCE_S", 0.2)
    # Linux drops the SYN packets for a listener whose backlog is full.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        async with scripted(OK[:20]) as half_head, scripted(OK[:-1]) as half_body, scripted(OK) as healthy:
            for silent in (f"127.0.0.1:{full.getsockname()[1]}", half_head.address, half_body.address):
                addresses = f"{silent},{healthy.address}"
                with Client(addresses, deadline_s=3) as blocking:
                    async with AsyncClient(addresses, deadline_s=3) as client:
                        assert await (asyncio.to_thread(blocking.cluster) if blocks else client.cluster()) == {"a": 1}


async def test_refused_connection_is_definite_and_hides_the_password(client_of: Any) -> None:
    with pytest.raises(Unreachable) as failure:
        await (await client_of("http://user:hunter2@127.0.0.1:1"))("delete_job", "a")
    assert (failure.value.detail, failure.value.definite) == ("http://127.0.0.1:1: connection refused", True)


@pytest.mark.slow
async def test_certificate_is_verified(client_of: Any, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    async with scripted(OK, tls=server_context(*authority.issue("n1"))) as server:
        trusting = await client_of(f"https://{server.address}", ssl.create_default_context(cafile=authority.file))
        assert await trusting("cluster") == {"a": 1}
        with pytest.raises(Unreachable, match="HORAE_CACERT") as failure:
            await (await client_of(f"https://{server.address}"))("cluster")
    assert failure.value.certificate_rejected


@pytest.mark.slow
async def test_concurrent_calls_share_a_client(client_of: Any) -> None:
    async with scripted(OK) as server:
        call = await client_of(server.address)
        for _ in range(3):
            assert await asyncio.gather(*(call("cluster") for _ in range(10))) == [{"a": 1}] * 10
    assert server.connections <= 10


async def test_settings_come_from_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority(tmp_path)
    async with scripted(OK, tls=server_context(*authority.issue("n1"))) as server:
        monkeypatch.setenv("HORAE_URL", f"https://{server.address}")
        monkeypatch.setenv("HORAE_TOKEN", "hor_secret\n")
        monkeypatch.setenv("HORAE_CACERT", str(authority.file))
        callback = AsyncClient.for_callback({"Horae-Callback-Url": f"https://{server.address}/v1/runs/r:complete"})
        for client in (AsyncClient(), AsyncClient(token=""), callback):
            async with client:
                await client.cluster()
            assert "hor_secret" not in repr([client, vars(client)])
    assert [b"Bearer hor_secret\r\n" in head for _, head in server.requests] == [True, False, False]
    monkeypatch.setenv("HORAE_CACERT", str(tmp_path / "missing"))
    with pytest.raises(BadArgument, match="HORAE_CACERT"):
        Client()


FORK = """
client = horae_sdk.Client(sys.argv[1], retry_s=0)
client.cluster()
if os.fork() == 0:
    client.cluster()
    client.close()
    sys.exit()
assert os.wait()[1] == 0
client.cluster()
"""
TWO_LOOPS = """
client = horae_sdk.AsyncClient(sys.argv[1], retry_s=0)
asyncio.run(client.cluster())
asyncio.run(client.cluster())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "on_first"), [(FORK, [True, False, True]), (TWO_LOOPS, [True, False])], ids=["fork", "loops"]
)
async def test_connection_is_not_shared_with_another_process_or_loop(program: str, on_first: list[bool]) -> None:
    async with scripted(OK) as server:
        command = [sys.executable, "-c", f"import asyncio, os, sys, horae_sdk\n{program}", server.address]
        await asyncio.to_thread(subprocess.run, command, check=True, timeout=60)
    assert [port == server.requests[0][0] for port, _ in server.requests] == on_first
