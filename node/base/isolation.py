"""Error isolation for background work: an exception fails only the item being processed, not the node."""

import asyncio
import logging
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Literal, get_args

from executor.base.watchdog import Stalled
from statemachine.store.errors import is_local_error

Component = Literal[
    "apply",
    "schedule",
    "backfill",
    "attempt",
    "notification",
    "retention",
    "run_logs",
    "reaper",
    "backup",
    "audit",
    "keys",
    "archive",
    "gateway",
    "diagnosis",
    "membership",
]

RESTART_DELAY_S = 5.0
LOGGED_IN_FULL = 100
"""After this many errors of a component, only one in this many is logged."""

error_counts: Counter[str] = Counter(dict.fromkeys(get_args(Component), 0))
"""Contained errors of this process by component, exported as `horae_internal_errors_total`."""

logger = logging.getLogger(__name__)


def contain(component: Component, subject: str, error: Exception) -> None:
    """Log and count an unexpected error about `subject`. Re-raise database and memory errors, which stop the node.

    An OSError is contained too: in this process it comes from a socket or a run log, never from the replicated state.
    """
    if is_local_error(error) and not isinstance(error, OSError):
        raise error
    if isinstance(error, Stalled):  # The watchdog has logged and counted it.
        return
    error_counts[component] += 1
    count = error_counts[component]
    if count <= LOGGED_IN_FULL or count % LOGGED_IN_FULL == 0:
        logger.error("internal error in %s (%s): %s", component, subject, describe_error(error))


async def supervise(component: Component, loop: Callable[[], Awaitable[None]]) -> None:
    """Run an auxiliary loop until it returns, restarting it after an unexpected error."""
    while True:
        try:
            return await loop()
        except Exception as error:
            contain(component, "restarting the loop", error)
        await asyncio.sleep(RESTART_DELAY_S)


async def run_with_cleanup(run: Callable[[], Awaitable[None]], clean_up: Callable[[], Awaitable[None]]) -> None:
    """Await `run` and then `clean_up`, also after an error or a cancellation."""
    try:
        await run()
    except Exception, asyncio.CancelledError:  # Not `finally`: a coroutine that is being closed cannot await.
        await clean_up()
        raise
    await clean_up()


def describe_error(error: BaseException) -> str:
    """Return the exception's type and stack. Its message is omitted because it may quote a secret."""
    return f"{type(error).__name__}\n{''.join(traceback.format_tb(error.__traceback__))}".rstrip()
