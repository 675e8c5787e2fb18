"""Tests for sd_notify notifications."""

import asyncio
import logging
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from horae.server import sd_notify as module
from horae.server.sd_notify import Notifier, status_of
from tests.support.ports import free_port


@pytest.fixture
def listening(tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(str(tmp_path / "notify"))
        receiver.settimeout(30)
        yield receiver


def receive(receiver: socket.socket) -> list[str]:
    return receiver.recv(4096).decode().splitlines()


def test_states_are_sent_to_the_socket(listening: socket.socket) -> None:
    Notifier(listening.getsockname()).notify("A=1", "B=2")
    assert receive(listening) == ["A=1", "B=2"]


def test_abstract_socket_address_is_supported() -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(f"\0horae-test-{os.getpid()}")
        Notifier(f"@horae-test-{os.getpid()}").notify("READY=1")
        assert receive(receiver) == ["READY=1"]


def test_missing_supervisor_is_not_an_error(caplog: pytest.LogCaptureFixture, tmp_path: Path) -> None:
    nobody = Notifier.from_environment({}, pid=1)
    nobody.notify("READY=1")
    with caplog.at_level(logging.WARNING):
        Notifier(str(tmp_path / "gone")).notify("READY=1")
    assert str(tmp_path / "gone") in caplog.text


@pytest.mark.parametrize(
    ("more", "every_s", "is_watched"),
    [
        ({}, 5.0, False),
        ({"WATCHDOG_USEC": "2000000"}, 1.0, True),
        ({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": "7"}, 5.0, True),
        ({"WATCHDOG_USEC": "2000000", "WATCHDOG_PID": "8"}, 5.0, False),
        ({"WATCHDOG_USEC": "0"}, 5.0, False),
        ({"WATCHDOG_USEC": "soon"}, 5.0, False),
    ],
)
def test_settings_are_read_and_removed_from_the_environment(
    more: dict[str, str], every_s: float, is_watched: bool
) -> None:
    environment = {"NOTIFY_SOCKET": "/run/x", "PATH": "/bin"} | more
    notifier = Notifier.from_environment(environment, pid=7)
    assert environment == {"PATH": "/bin"}
    assert (notifier._every_s, notifier._wants_watchdog) == (every_s, is_watched)


async def test_run_sends_watchdog_pings_and_status_changes(
    listening: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    turned = asyncio.Queue[None]()

    async def next_turn(delay_s: float) -> None:
        assert delay_s == 0.05
        await turned.get()

    monkeypatch.setattr(module.asyncio, "sleep", next_turn)
    reason: list[str | None] = ["no quorum\nyet"]
    notifier = Notifier(listening.getsockname(), watchdog_s=0.1)
    task = asyncio.create_task(notifier.run(lambda: reason[0]))

    async def after_a_turn() -> list[str]:
        turned.put_nowait(None)
        return await asyncio.to_thread(receive, listening)

    assert await asyncio.to_thread(receive, listening) == ["READY=1", f"MAINPID={os.getpid()}", "STATUS=no quorum yet"]
    assert await after_a_turn() == ["WATCHDOG=1"]
    reason[0] = None
    assert await after_a_turn() == ["WATCHDOG=1", "STATUS=ready"]
    notifier.notify_stopping()
    assert (await asyncio.to_thread(receive, listening))[0] == "STOPPING=1"
    reason[0] = "draining"
    assert await after_a_turn() == ["WATCHDOG=1"]
    task.cancel()
    assert status_of("a\nb") == "STATUS=a b"


async def test_run_returns_without_a_supervisor() -> None:
    assert await asyncio.wait_for(Notifier(None).run(lambda: None), 10) is None


@pytest.mark.cluster
@pytest.mark.slow
def test_node_sends_ready_watchdog_and_stopping(listening: socket.socket, tmp_path: Path) -> None:
    environment = os.environ | {"NOTIFY_SOCKET": listening.getsockname(), "WATCHDOG_USEC": "1000000"}
    address = f"127.0.0.1:{free_port()}"
    command = [sys.executable, "-m", "horae", "dev", "--data-dir", str(tmp_path / "data"), "--http", address]
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, start_new_session=True) as dev:
        try:
            assert receive(listening)[:2] == ["READY=1", f"MAINPID={dev.pid}"]
            assert "WATCHDOG=1" in receive(listening)
            dev.send_signal(signal.SIGTERM)
            states: list[str] = []
            while "STOPPING=1" not in states:
                states = receive(listening)
            assert dev.wait(15) == 0
        finally:
            if dev.poll() is None:
                os.killpg(dev.pid, signal.SIGKILL)
