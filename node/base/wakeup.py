"""An interruptible sleep for the node's loops."""

from __future__ import annotations

import asyncio


class Wakeup:
    """An interruptible sleep for one task. If `wake` is called between sleeps, the next sleep returns at once."""

    def __init__(self) -> None:
        self._woken = False
        self._sleeping: asyncio.Future[None] | None = None

    def wake(self) -> None:
        self._woken = True
        if self._sleeping is not None and not self._sleeping.done():
            self._sleeping.set_result(None)

    async def sleep(self, seconds: float) -> None:
        """Sleep until woken, for at most `seconds`."""
        if seconds > 0 and not self._woken:
            loop = asyncio.get_running_loop()
            timer = loop.call_later(seconds, self.wake)
            self._sleeping = loop.create_future()
            try:
                await self._sleeping
            finally:
                timer.cancel()
        else:
            await asyncio.sleep(0)
        self._woken = False
