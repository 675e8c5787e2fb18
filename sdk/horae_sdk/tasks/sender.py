"""Decide when and in which thread an application's writes are sent."""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from horae_sdk.tasks.jobs import Jobs
from horae_sdk.tasks.writes import Write, send

REQUEST_THREADS_MAX = 16
_REQUESTS = ThreadPoolExecutor(REQUEST_THREADS_MAX, thread_name_prefix="horae-request")
"""Serves the async methods. Unlike an AsyncClient, it also suits the short-lived event loops of Django under WSGI."""


async def in_request_thread[R](call: Callable[[], R]) -> R:
    return await asyncio.get_running_loop().run_in_executor(_REQUESTS, call)


class Sender:
    """Sends each write at once. The Django app has a subclass that follows transactions."""

    def __init__(self, jobs: Jobs) -> None:
        self.jobs = jobs

    def submit(self, writes: Sequence[Write]) -> bool | None:
        """Return the result of `send`, or None if the writes will be sent later."""
        return send(self.jobs, writes)

    async def in_thread[R](self, call: Callable[[], R]) -> R:
        """Call a function that submits writes."""
        return await in_request_thread(call)
