"""A worker whose functions run in the calling process: async ones on its event loop, and others in threads."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from horae_sdk.tasks.attempts import Slot
from horae_sdk.tasks.calls import AroundRun
from horae_sdk.tasks.supervisor import Supervisor
from horae_sdk.tasks.task import Task
from horae_sdk.tasks.threads import ThreadSlot, in_daemon_thread

Supervise = Callable[[Sequence[Slot]], Supervisor]


class InProcessWorker:
    """A started worker. It polls from a thread, so that a function that blocks the loop delays no heartbeat."""

    def __init__(
        self, supervise: Supervise, tasks: Mapping[str, Task[..., Any]], around: AroundRun, slots: int
    ) -> None:
        self._supervisor = supervise([ThreadSlot(tasks, around, asyncio.get_running_loop()) for _ in range(slots)])
        self._loop = asyncio.SelectorEventLoop()
        self.ended = in_daemon_thread(lambda: self._loop.run_until_complete(self._supervisor.run()))
        """Done when the worker has stopped. It may hold a ClientError."""
        self.ended.add_done_callback(lambda _: self._loop.close())

    def stop(self) -> None:
        """Begin the grace period, or end it if it has begun."""
        if not self.ended.done():
            self._loop.call_soon_threadsafe(self._supervisor.stop)
