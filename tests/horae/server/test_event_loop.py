"""The threads of a node's event loop, and the uncaught errors that do and do not stop the node."""

import asyncio
import select
import socket
import ssl
import threading
from contextlib import suppress
from pathlib import Path

import pytest
import uvloop

from horae.server.event_loop import new_loop, on_unhandled_exception
from statemachine.store.errors import CorruptState
from tests.support.certificates import Authority


@pytest.mark.parametrize(
    "context",
    [
        {"message": "socket.accept() out of system resource", "exception": OSError(24, "Too many open files")},
        {"message": "Fatal error on transport", "exception": ConnectionResetError()},
        {"message": "SSL error in data received", "exception": ssl.SSLError(1, "wrong version")},
        {"message": "Unclosed connection"},
    ],
)
async def test_client_and_os_errors_do_not_stop_the_node(context: dict[str, object]) -> None:
    work = asyncio.create_task(asyncio.sleep(0))
    on_unhandled_exception(work, context)
    await work
    assert not work.cancelled()


def test_timeout_at_the_end_of_a_tls_handshake_does_not_stop_the_node(tmp_path: Path) -> None:
    authority, server_tls = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_tls.load_cert_chain(*authority.issue("peer"))
    tls = ssl.create_default_context(cafile=authority.file)

    async def connect() -> None:
        loop, work = asyncio.get_running_loop(), asyncio.create_task(asyncio.sleep(60))
        loop.set_exception_handler(lambda _, context: on_unhandled_exception(work, context))
        ours, theirs = socket.socketpair()
        theirs.setblocking(False)
        with ours, server_tls.wrap_socket(theirs, server_side=True, do_handshake_on_connect=False) as peer:
            connection = loop.create_connection(asyncio.Protocol, sock=ours, ssl=tls, server_hostname="127.0.0.1")
            connecting = asyncio.create_task(connection)
            while not select.select([peer], [], [], 0)[0]:  # noqa: ASYNC110
                await asyncio.sleep(0)
            with suppress(ssl.SSLWantReadError):  # On a busy node, the response and the timeout share an iteration.
                peer.do_handshake()
            connecting.cancel()
            await asyncio.wait([connecting])
        assert not work.cancelling()

    uvloop.run(connect())


async def test_broken_invariant_stops_the_node() -> None:
    work = asyncio.create_task(asyncio.sleep(0))
    on_unhandled_exception(
        work, {"message": "Exception in callback", "exception": AssertionError("a waiting run must exist")}
    )
    with pytest.raises(asyncio.CancelledError):
        await work


async def test_damage_stops_the_node_without_a_traceback(caplog: pytest.LogCaptureFixture) -> None:
    work = asyncio.create_task(asyncio.sleep(0))
    on_unhandled_exception(work, {"message": "Fatal error on transport", "exception": CorruptState("wrong checksum")})
    with pytest.raises(asyncio.CancelledError):
        await work
    assert "CorruptState" not in caplog.text


def test_threads_of_a_peak_end_while_the_loop_runs() -> None:
    together = threading.Barrier(12, timeout=30)

    def meet() -> threading.Thread:
        together.wait()
        return threading.current_thread()

    async def survivors() -> list[threading.Thread]:
        threads = await asyncio.gather(*(asyncio.to_thread(meet) for _ in range(together.parties)))
        for thread in threads:
            thread.join(30)
        return [thread for thread in threads if thread.is_alive()]

    assert uvloop.run(survivors(), loop_factory=new_loop) == []
