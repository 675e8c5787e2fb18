"""An executor whose supervisor runs in the test's own process, where it starts instantly and can be patched."""

import asyncio
import socket
from typing import Self

from executor.supervisor.client import SupervisedExecutor
from executor.supervisor.connection import Connection, _short_address
from executor.supervisor.server import Supervisor
from executor.supervisor.settings import Settings


class InProcessExecutor(SupervisedExecutor):
    serving: asyncio.Task[None] | None = None

    def _start_supervisor(self, settings: Settings) -> Connection:
        self.mark = settings.owner.mark
        settings.socket.parent.mkdir(exist_ok=True)
        listener = socket.socket(socket.AF_UNIX)
        with _short_address(settings.socket) as address:
            listener.bind(address)
        listener.listen()
        self.serving = asyncio.create_task(Supervisor(settings).serve(listener))
        return Connection.to_existing(settings.socket)

    async def close(self) -> None:
        await super().close()
        if self.serving is not None:
            await self.serving

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
