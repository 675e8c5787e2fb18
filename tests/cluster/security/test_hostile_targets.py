"""A misbehaving target fails only its own run. An uncaught exception would stop the node."""

import asyncio
import contextlib
import os
import socket
import ssl
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from bench.harness.api import Api, spread
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import api_time, create, final_runs_of, http_target
from tests.support.executor import floods
from tests.support.executor.servers import serving_raw
from tests.support.paths import ROOT

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
FLOOD_PARTS = 2_000
SELF_SIGNED = ROOT / "tests" / "executor" / "self_signed.pem"


async def reset(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    connection = writer.get_extra_info("socket")
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()


async def garbage(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"\x00\xff garbage \r\n\r\n" * 100)
    await writer.drain()


async def flood(writer: asyncio.StreamWriter, part: bytes) -> None:
    for _ in range(FLOOD_PARTS):
        writer.write(part)
        await writer.drain()
        await asyncio.sleep(0)


async def endless_head(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"HTTP/1.1 200 OK\r\n")
    await flood(writer, b"X-More: " + b"a" * 1000 + b"\r\n")


async def bad_chunks(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\nwhat?\r\n")
    await writer.drain()


async def interim_responses(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await flood(writer, b"HTTP/1.1 102 Processing\r\n\r\n")


async def truncated_body(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\npart")
    await writer.drain()
    await reset(reader, writer)


async def silence(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.read()


async def plain_inside_tls(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send plaintext after the TLS handshake."""
    descriptor = os.dup(writer.get_extra_info("socket").fileno())
    with socket.socket(fileno=descriptor) as connection, contextlib.suppress(OSError):
        connection.send(b"not a record at all" * 10)
    await reader.read()


PLAIN = (reset, garbage, endless_head, bad_chunks, interim_responses, truncated_body, silence)
TLS = (reset, garbage, truncated_body, silence, plain_inside_tls)


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path, size=1) as started:
        yield started


async def serve(handler: Handler, *, tls: bool) -> asyncio.Server:
    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, ValueError):
            await handler(reader, writer)
        writer.close()

    context = None
    if tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(SELF_SIGNED)
    return await asyncio.start_server(connected, "127.0.0.1", 0, ssl=context)


@pytest.mark.long
async def test_node_survives_misbehaving_targets(cluster: LocalCluster, api: Api) -> None:
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)  # silence the test servers' errors
    targets: dict[str, str] = {}
    servers = [
        (handler, tls, await serve(handler, tls=tls))
        for handlers, tls in ((PLAIN, False), (TLS, True))
        for handler in handlers
    ]
    for handler, tls, server in servers:
        port = server.sockets[0].getsockname()[1]
        for scheme in ("http", "https"):
            targets[f"{scheme} to {'TLS' if tls else 'plain'} {handler.__name__}"] = f"{scheme}://127.0.0.1:{port}/"
    jobs = await spread(
        list(targets.items()),
        lambda target: create(
            api,
            target[0],
            run_at=api_time(time.time() + 1),
            timeout_s=1,
            run_timeout_s=5,  # A run whose handshake fails would wait for its destination.
            max_retries=0,
            target=http_target(target[1], verify_tls=False),
        ),
    )
    runs = [(await final_runs_of(api, job["job_id"]))[0] for job in jobs]
    for _, _, server in servers:
        server.close()
    cluster.check_alive()
    assert await api.call("GET", "/readyz") == {"status": "ready"}
    assert {run["state"] for run in runs} == {"dead"}
    details = {name: run["attempts"][0]["detail"] for name, run in zip(targets, runs, strict=True)}
    assert all(detail and "\n" not in detail and "Error" not in detail for detail in details.values()), details
    assert len(set(details.values())) > 4, details
    assert "unhandled" not in cluster.log_tail("n1", lines=10_000)


def peak_memory_mib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) // 1024


async def test_floods_and_secret_expansion_cost_only_their_own_runs(cluster: LocalCluster, api: Api) -> None:
    before_mib = peak_memory_mib(cluster.pid("n1"))
    await api.call("PUT", "/v1/secrets/big", json={"value": "x" * 16384})
    job = {"name": "rejected", "schedule": "@every 1s", "target": {"type": "noop"}}
    for path, fields in {
        "notify.url": {"notify": {"url": "http://u:p[@[::1]:9/", "on": ["late"], "late_s": 0}},
        "target.body": {"target": http_target("http://127.0.0.1:9/", body="${secret:big}" * 5000)},
    }.items():
        status, problem = await api.once("POST", "/v1/jobs", json=job | fields)
        assert (status, [error["path"] for error in problem["errors"]]) == (422, [path])
    async with serving_raw(floods.flood("102")) as interim, serving_raw(floods.flood("tiny chunks")) as chunks:
        targets = [http_target(interim), http_target(chunks), http_target(chunks, body="${secret:big}" * 64)] * 16
        once = {"run_at": api_time(time.time() + 1), "timeout_s": 2, "max_retries": 0}
        jobs = await asyncio.gather(
            *(create(api, f"j{number}", target=target, **once) for number, target in enumerate(targets))
        )
        runs = [(await final_runs_of(api, job["job_id"]))[0] for job in jobs]
    assert {attempt["outcome"] for run in runs for attempt in run["attempts"]} == {"failed", "timed_out"}
    assert peak_memory_mib(cluster.pid("n1")) - before_mib < 64
