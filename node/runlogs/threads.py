"""The threads for the run log disk. Nothing else uses them, so a hung disk delays only run logs."""

import asyncio
from collections.abc import Callable
from typing import TypeVarTuple

from executor.base.thread_pool import ThreadPool

Arguments = TypeVarTuple("Arguments")
THREADS = 4

_SHARED = ThreadPool(THREADS, "run-logs")
_ORDERED = [ThreadPool(1, "run-log") for _ in range(THREADS)]


def in_thread[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> asyncio.Future[T]:
    """Start a blocking call that concerns many logs."""
    return asyncio.get_running_loop().run_in_executor(_SHARED, function, *arguments)


def in_order[*Arguments, T](
    run_id: str, function: Callable[[*Arguments], T], *arguments: *Arguments
) -> asyncio.Future[T]:
    """Start a blocking call after the earlier calls for the same run, so that nobody has to wait for a deletion."""
    return asyncio.get_running_loop().run_in_executor(_ORDERED[hash(run_id) % THREADS], function, *arguments)
