"""gRPC can dial again before a busy node has seen its first failure."""

import asyncio
import socket

import pytest

from executor.grpc import library
from executor.grpc.tunnel import Tunnel
from executor.http.connection import ConnectFailed


@pytest.mark.parametrize(("connects", "is_unsent"), [((False, False), True), ((True, False), False)])
async def test_a_call_is_unsent_if_no_dial_connected(connects: tuple[bool, ...], is_unsent: bool) -> None:
    library.load()
    from executor.grpc.call import _channel, _never_connected

    async def connect() -> socket.socket:
        if not connects[tunnel.dials - 1]:
            raise ConnectFailed("refused")
        with socket.create_server(("127.0.0.1", 0)) as server:
            connected = socket.create_connection(server.getsockname())
        connected.setblocking(False)
        return connected

    target = {"address": "target.test:1", "plaintext": True}
    async with Tunnel(connect) as tunnel, _channel(tunnel.address, target) as channel:
        for _ in connects:
            with socket.socket(socket.AF_UNIX) as local:
                local.connect(tunnel.address.replace("unix-abstract:", "\0"))
                await asyncio.to_thread(local.recv, 1)
        assert _never_connected(channel, tunnel) is is_unsent
