"""The event loop of `horae serve` and `horae worker`."""

import asyncio
import logging

import uvloop

from executor.base.thread_pool import ThreadPool
from statemachine.store.errors import CorruptState

SHARED_THREADS_MAX = 32
"""Threads for `asyncio.to_thread`."""

logger = logging.getLogger(__name__)


def new_loop() -> uvloop.Loop:
    """Return a loop whose threads end when they are idle."""
    loop = uvloop.new_event_loop()
    loop.set_default_executor(ThreadPool(SHARED_THREADS_MAX, "shared"))
    return loop


def on_unhandled_exception(work: asyncio.Task[None], context: dict[str, object]) -> None:
    """Stop the process on an unhandled exception, because its state can no longer be trusted.

    OS errors are only logged: a client must not be able to stop a node by disconnecting at the wrong moment.
    """
    error = context.get("exception")
    # uvloop raises this when its TLS layer writes to a connection that a timeout has just closed.
    is_closed = "transport" in context and isinstance(error, RuntimeError) and "the handler is closed" in str(error)
    if not isinstance(error, BaseException) or isinstance(error, OSError) or is_closed:
        logger.warning("%s: %s", context.get("message"), error or "no exception")
        return
    if not isinstance(error, CorruptState):  # The rebuild logs damage, which is not a bug.
        logger.critical("unhandled exception: %s", context.get("message"), exc_info=error)
    work.cancel()
