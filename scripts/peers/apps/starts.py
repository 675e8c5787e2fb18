"""The whole work of a task in either system."""

import os
import time
from collections.abc import Callable

_FILE = os.open(os.environ["STARTS_FILE"], os.O_WRONLY | os.O_APPEND)


def record(due_s: float) -> None:
    """Append the seconds since the Unix time `due_s` to the file STARTS_FILE."""
    os.write(_FILE, b"%f\n" % (time.time() - due_s))


def print_enqueue_rates(
    singly: Callable[[int], None], singles: int, together: Callable[[int], None], batch: int
) -> None:
    """Print the calls per second of one process that enqueues them one by one, and then in a batch."""
    singly(1)  # It opens the connection.
    for enqueue, count in ((singly, singles), (together, batch)):
        started_s = time.perf_counter()
        enqueue(count)
        print(count / (time.perf_counter() - started_s))
