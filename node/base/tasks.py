"""Background tasks and an interruptible sleep for the node's loops."""

import asyncio
from collections.abc import Coroutine
from typing import Any

TIMER_ERROR_S = 0.002
"""The time by which a timer may fire early, because the event loop rounds to milliseconds."""


def until_next(period_s: float) -> float:
    """Return the seconds until the event loop's time is next a multiple of `period_s`.

    Loops that poll sleep this long, so that they wake the process together. Waking up costs more than an idle step.
    """
    return period_s + TIMER_ERROR_S - (asyncio.get_running_loop().time() + TIMER_ERROR_S) % period_s


class Tasks:
    """The running background tasks of a component. The event loop alone does not keep a task alive."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[Any]] = set()

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return task

    async def wait_idle(self) -> None:
        """Wait until no task is running, including those that are spawned meanwhile."""
        while self._running:
            await asyncio.wait(self._running)

    def cancel(self) -> None:
        for task in self._running:
            task.cancel()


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
