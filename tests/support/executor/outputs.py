"""An OutputSink that keeps all output and can wait for a given text."""

import asyncio


class RecordedOutput:
    """Implements executor.base.interface.OutputSink."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []
        self.skipped = 0
        self._come = asyncio.Event()

    def write(self, data: bytes) -> None:
        self.pieces.append(data)
        self._come.set()

    def skip(self, size: int) -> None:
        self.skipped += size

    @property
    def data(self) -> bytes:
        return b"".join(self.pieces)

    async def wait_for(self, text: bytes) -> None:
        """Wait until the output contains `text`. Raises TimeoutError after a minute."""
        async with asyncio.timeout(60):
            while text not in self.data:
                self._come.clear()
                await self._come.wait()
