"""A command's end is noticed even if its reaper exits with an unread request, which resets the control socket."""

import os
import select
import signal
import socket
from collections.abc import Callable, Iterator

import pytest

from executor.process.child_process import Child, spawn
from executor.process.linux import pidfd_open
from executor.process.reaper import RELEASE, ForkServer, Launch
from tests.support.executor.commands import is_gone, shell, until


@pytest.fixture
def server() -> Iterator[ForkServer]:
    created = ForkServer()
    yield created
    created.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_of", "resume", "code"),
    [
        pytest.param(lambda _, control: control.send(RELEASE), signal.SIGCONT, 3, id="release"),
        pytest.param(lambda child, _: child.terminate(), signal.SIGCONT, 3, id="terminate"),
        pytest.param(lambda child, _: child.terminate(), signal.SIGKILL, None, id="reaper killed"),
    ],
)
async def test_command_ends_although_its_reaper_never_read_a_request(
    server: ForkServer, request_of: Callable[[Child, socket.socket], object], resume: signal.Signals, code: int | None
) -> None:
    output = bytearray()
    spawned = spawn(server, Launch(shell("kill -STOP $PPID; echo $PPID $$; exit 3"), "mark"))
    child = Child(spawned, output.extend)
    await until("the command has printed its pids", lambda: output.endswith(b"\n"))
    reaper, command = map(int, output.split())
    await until("the command has exited", lambda: is_gone(command))
    request_of(child, spawned.control)
    exited = pidfd_open(reaper)
    os.kill(reaper, resume)
    select.select([exited], [], [], 10)  # Block the loop, so that it sees the reset before any report.
    os.close(exited)
    assert await child.wait_ended(10)
    assert child.code == code
