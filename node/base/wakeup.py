"""How the loops of a node sleep: until they are woken, and never longer than they say."""

from __future__ import annotations

import asyncio


class Wakeup:
    """One sleeper, any number of wakers; a call of `wake` while nobody sleeps ends the next sleep at once."""

    def __init__(self) -> None:
        self._woken = False
        self._sleeping: asyncio.Future[None] | None = None

    def wake(self) -> None:
        self._woken = True
        if self._sleeping is not None and not self._sleeping.done():
            self._sleeping.set_result(None)

    async def sleep(self, seconds: float) -> None:
        """Returns when woken, or after `seconds`."""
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
