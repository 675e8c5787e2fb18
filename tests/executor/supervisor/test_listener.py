"""The supervisor's listening socket, which another process has bound."""

import asyncio
import contextlib
import os
import socket
from pathlib import Path
from typing import Any

import pytest

from executor.base.helper_process import HelperProcess
from executor.supervisor.connection import Connection
from executor.supervisor.server import Supervisor
from executor.supervisor.settings import Settings
from tests.support.executor.commands import owner, until


async def test_descriptor_in_the_address_may_be_another_file_in_the_supervisor(tmp_path: Path) -> None:
    directory = os.open(tmp_path, os.O_RDONLY)
    listener = socket.create_server(f"/proc/self/fd/{directory}/socket", family=socket.AF_UNIX)
    with socket.socket(socket.AF_UNIX) as node:
        node.connect(listener.getsockname())
    with os.fdopen(os.dup2(2, directory), "wb"):
        await asyncio.wait_for(Supervisor(Settings(owner=owner(tmp_path))).serve(listener), 30)


def has_supervisor(settings: Settings) -> bool:
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if settings.owner.directory.encode() in path.read_bytes():
                return True
    return False


@pytest.mark.slow
async def test_supervisor_exits_if_its_node_fails_right_after_starting_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    helpers = []

    def start_and_fail(*arguments: Any, **options: Any) -> None:
        helpers.append(HelperProcess(*arguments, **options))
        raise OSError("the node fails here")

    monkeypatch.setattr("executor.supervisor.connection.HelperProcess", start_and_fail)
    settings = Settings(owner=owner(tmp_path))
    with pytest.raises(OSError, match="the node fails here"):
        Connection.to_new(settings)
    assert await helpers[0].wait() == 0
    await until("the supervisor has exited", lambda: not has_supervisor(settings), every_s=0.05)
