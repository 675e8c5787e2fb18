"""The WebSocket of a worker, on the real HTTP server."""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web

from horae.server.worker_channel import WorkerConnector
from httpapi.app import build_app
from httpapi.formats.websocket import WebSocketChannel, WorkerSocket
from httpapi.server import serving
from node.base.worker_protocol import (
    CONNECT_PATH,
    PROTOCOL_VERSION,
    WORKER_FRAME_BYTES_MAX,
    ChannelClosed,
    JoinRejected,
    encode_frame,
)
from node.service.tokens import TokenRequest
from statemachine.model.records import RunState
from tests.support.node.remote_workers import Member, open_member


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[Member]:
    async with open_member(tmp_path) as opened:
        yield opened


@pytest.fixture
async def url(member: Member, caplog: pytest.LogCaptureFixture) -> AsyncIterator[str]:
    listening = socket.create_server(("127.0.0.1", 0))
    async with serving(build_app(member.api), listening, close_s=0.1):
        yield f"http://127.0.0.1:{listening.getsockname()[1]}"
    assert not [record for record in caplog.get_records("call") if record.levelno >= logging.ERROR]


@pytest.fixture
async def connector(member: Member) -> AsyncIterator[WorkerConnector]:
    yield (opened := WorkerConnector(member.token, tls=None))
    await opened.close()


@pytest.mark.slow
async def test_a_large_log_arrives(member: Member, url: str, connector: WorkerConnector) -> None:
    await member.start_worker(connect=lambda _: connector.connect(url))
    member.target.output = b"x" * 1_000_000
    member.target.done.set()
    run = await member.live.wait_for_run(await member.start_run(), RunState.SUCCEEDED)
    assert (await member.api.logs.read(run.run_id)).output == member.target.output + b" end"


@pytest.mark.slow
async def test_an_oversized_frame_closes_the_connection(url: str, connector: WorkerConnector) -> None:
    async def greet(padding: int) -> bytes:
        channel = await connector.connect(url)
        await channel.send(encode_frame(["hello", PROTOCOL_VERSION, "w1", bytes(padding)]))  # new fields are ignored
        return await channel.receive()

    assert b"welcome" in await greet(WORKER_FRAME_BYTES_MAX - 100)
    with pytest.raises(ChannelClosed):
        await greet(WORKER_FRAME_BYTES_MAX)


@pytest.mark.slow
async def test_few_frames_are_parsed_ahead_of_the_handler(connector: WorkerConnector) -> None:
    parsed_ahead: list[int] = []

    async def handle(request: web.Request) -> web.StreamResponse:
        await (websocket := WorkerSocket()).prepare(request)
        for _ in range(5000):
            await websocket.receive()
            parsed_ahead.append(websocket.queued_messages)
        await websocket.send_bytes(b"done")
        return websocket

    (app := web.Application()).router.add_get(CONNECT_PATH, handle)
    listening = socket.create_server(("127.0.0.1", 0))
    async with serving(app, listening, close_s=0.1):
        channel = await connector.connect(f"http://127.0.0.1:{listening.getsockname()[1]}")
        for _ in range(5000):
            await channel.send(b"")
        assert await channel.receive() == b"done"
        channel.close()
    assert 0 < max(parsed_ahead) < 100


async def test_channel_is_backlogged_only_while_a_frame_waits_for_a_time_slice(connector: WorkerConnector) -> None:
    channels: list[WebSocketChannel] = []

    async def handle(request: web.Request) -> web.StreamResponse:
        await (websocket := WorkerSocket()).prepare(request)
        channels.append(WebSocketChannel(websocket, lambda: None))
        return await asyncio.Future[web.StreamResponse]()

    (app := web.Application()).router.add_get(CONNECT_PATH, handle)
    listening = socket.create_server(("127.0.0.1", 0))
    async with serving(app, listening, close_s=0.1):
        worker = await connector.connect(f"http://127.0.0.1:{listening.getsockname()[1]}")
        [channel] = channels
        arrival = (receiving := channel.receive()).send(None)  # Step by hand, as the time slices do.
        seen = [channel.is_backlogged]
        await worker.send(b"renewal")
        await asyncio.wait([arrival])
        seen.append(channel.is_backlogged)
        receiving.close()  # A handler that waits for something else, such as the disk, must let its worker move.
        assert [*seen, channel.is_backlogged] == [False, True, False]
        worker.close()


@pytest.mark.slow
async def test_only_a_worker_token_connects_even_if_the_api_is_open(member: Member, url: str) -> None:
    admin = await member.api.tokens.create(TokenRequest(name="admin", role="admin"))
    for token, error in (("", JoinRejected), (member.token + "x", JoinRejected), (admin.text, ChannelClosed)):
        connector = WorkerConnector(token, tls=None)
        with pytest.raises(error, match="token"):
            await connector.connect(url)
        await connector.close()


async def test_learned_addresses_never_expose_the_token(connector: WorkerConnector) -> None:
    assert (connector.url_of("127.0.0.1:1"), connector.url_of("10.0.0.1:1")) == ("http://127.0.0.1:1", None)


async def test_closing_a_channel_ends_only_its_own_connection(url: str, connector: WorkerConnector) -> None:
    closed, other = await asyncio.gather(connector.connect(url), connector.connect(url))
    hello = encode_frame(["hello", PROTOCOL_VERSION, "w1"])
    closed.close()
    with pytest.raises(ChannelClosed):
        await closed.send(hello)
    await other.send(hello)
    assert b"welcome" in await other.receive()
    other.close()


async def test_worker_stays_with_its_first_cluster_until_it_restarts(
    member: Member, url: str, connector: WorkerConnector, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(type(member.api.cluster), "cluster_id", "first")
    (await connector.connect(url)).close()
    monkeypatch.setattr(type(member.api.cluster), "cluster_id", "second")
    with pytest.raises(ChannelClosed, match="another cluster"):
        await connector.connect(url)
    restarted = WorkerConnector(member.token, tls=None)
    (await restarted.connect(url)).close()
    await restarted.close()
