"""Uncaught errors that do and do not stop a node."""

from __future__ import annotations

import asyncio
import ssl

import pytest

from horae.server.execution import on_unhandled_exception
from statemachine.store.errors import CorruptState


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
