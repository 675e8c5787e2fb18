"""The run that a task's function is working on."""

import threading
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime


class DoNotRetry(Exception):
    """Raised by a task to fail its run without using the remaining retries."""


@dataclass(frozen=True, kw_only=True)
class Run:
    """One attempt of a run."""

    run_id: str
    """The same for every attempt. Use it as an idempotency key."""
    attempt: int
    """The attempt's number, from 1."""
    due_at: datetime
    fence_token: int
    """Higher for each later attempt of the run."""
    stop: threading.Event = field(default_factory=threading.Event, repr=False, compare=False)
    """Set once the result is no longer wanted: the run was cancelled or timed out, or the process is exiting."""


CURRENT_RUN: ContextVar[Run] = ContextVar("horae_run")


def current_run() -> Run:
    """Return the run of the calling task. Raises LookupError if Horae did not start the caller."""
    if (run := CURRENT_RUN.get(None)) is None:
        raise LookupError("current_run() works only in a task that Horae started. In a test, use horae.run(task).")
    return run
