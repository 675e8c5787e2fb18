"""The run that a task's function is working on."""

import threading
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from horae_sdk.tasks.times import seconds_of

RETRY_AFTER_S_MAX = 30 * 86_400
_FINAL = "_horae_is_final"


class DoNotRetry(Exception):
    """Raised by a task to fail its run without using the remaining retries."""


class Retry(Exception):
    """Raised by a task to use one of its retries, `after` a delay of up to 30 days instead of its backoff."""

    def __init__(self, *args: object, after: timedelta | str | float | None = None) -> None:
        super().__init__(*args)
        self.after_s = None if after is None else seconds_of(after)
        if after is not None and not (self.after_s is not None and self.after_s <= RETRY_AFTER_S_MAX):
            raise ValueError('after must be a delay of up to 30 days, such as 90, "10m" or a timedelta.')
        self.after_s = self.after_s and max(self.after_s, 0)


def make_final[Error: BaseException](error: Error) -> Error:
    """Give an exception of any class the effect of DoNotRetry."""
    vars(error)[_FINAL] = True
    return error


def is_final(error: BaseException) -> bool:
    return isinstance(error, DoNotRetry) or _FINAL in vars(error)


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
    task: str
    key: str | None
    """None for a schedule."""
    retries: int
    """The retries that the run has used. A redelivery after a lost task worker uses none."""
    max_retries: int
    stop: threading.Event = field(default_factory=threading.Event, repr=False, compare=False)
    """Set once the result is no longer wanted: the run was cancelled or timed out, or the process is exiting."""


CURRENT_RUN: ContextVar[Run] = ContextVar("horae_run")


def current_run() -> Run:
    """Return the run of the calling task. Raises LookupError if Horae did not start the caller."""
    if (run := CURRENT_RUN.get(None)) is None:
        raise LookupError("current_run() works only in a task that Horae started. In a test, use horae.run(task).")
    return run
