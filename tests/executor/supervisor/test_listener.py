"""The supervisor's listening socket, which another process has bound."""

import asyncio
import os
import socket
from pathlib import Path

from executor.supervisor.server import Supervisor
from executor.supervisor.settings import Settings
from tests.support.executor.commands import owner


async def test_descriptor_in_the_address_may_be_another_file_in_the_supervisor(tmp_path: Path) -> None:
    directory = os.open(tmp_path, os.O_RDONLY)
    listener = socket.create_server(f"/proc/self/fd/{directory}/socket", family=socket.AF_UNIX)
    with socket.socket(socket.AF_UNIX) as node:
        node.connect(listener.getsockname())
    with os.fdopen(os.dup2(2, directory), "wb"):
        await asyncio.wait_for(Supervisor(Settings(owner=owner(tmp_path))).serve(listener), 30)
