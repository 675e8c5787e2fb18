"""A function that Horae can run, and its pending one-offs."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from difflib import get_close_matches
from functools import partial, update_wrapper
from typing import Any, Generic, ParamSpec, TypeVar, cast
from uuid import UUID

from horae_sdk.errors import NotFound
from horae_sdk.models import JobRequestPatch, JobResponse
from horae_sdk.tasks.arguments import Parameters
from horae_sdk.tasks.jobs import OPTIONS, Jobs

P = ParamSpec("P")
R = TypeVar("R")
Key = str | int | UUID
When = datetime | timedelta | str
"""A time with a time zone, or a delay such as `timedelta(days=3)` or "3d"."""

NAME_LENGTH_MAX = 200
REQUEST_THREADS_MAX = 16
_REQUESTS = ThreadPoolExecutor(REQUEST_THREADS_MAX, thread_name_prefix="horae-request")
"""Serves the async methods. Unlike an AsyncClient, it also suits the short-lived event loops of Django under WSGI."""


@dataclass(frozen=True, kw_only=True)
class Scheduled:
    """A one-off that is not due yet."""

    key: str
    at: datetime
    arguments: dict[str, Any]


class Task(Generic[P, R]):
    """A function declared with `Tasks.task` or `Tasks.cron`. Calling it calls the function directly.

    A key is the caller's own name for a one-off, such as an order number. Each task has its own keys. The methods raise
    ClientError if the cluster rejects a request or cannot be reached.
    """

    def __init__(self, function: Callable[P, R], name: str, options: Mapping[str, Any], jobs: Jobs) -> None:
        if unknown := sorted(options.keys() - OPTIONS):
            similar = get_close_matches(unknown[0], OPTIONS, n=1, cutoff=0.7)
            remedy = f"Did you mean {similar[0]}?" if similar else f"Use one of {', '.join(sorted(OPTIONS))}."
            raise TypeError(f"{name}: {unknown[0]} is not an option. {remedy}")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"{name}: a generator cannot be a task. Remove its yield.")
        update_wrapper(self, function, updated=())
        self.function = function
        self.name = name
        self.options = options
        self.parameters = Parameters(name, function)
        self.jobs = jobs

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def schedule(self, key: Key, when: When, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Run the function once with these arguments, replacing any one-off with this key. A past time means now.

        Raises TypeError if the arguments do not fit the function's signature.
        """
        arguments = self.parameters.encode(self.parameters.bind(*args, **kwargs))
        self.jobs.put_one_off(self.jobs.spec(self.name, self._key(key), arguments, {**self.options, **_time(when)}))

    def get(self, key: Key) -> Scheduled | None:
        """Return the one-off with this key, or None if there is none or it is already due."""
        job = self._pending(key)
        if job is None:
            return None
        return Scheduled(key=str(key), at=_run_at(job), arguments=self.parameters.decode(job["args"]["arguments"]))

    def reschedule(self, key: Key, when: When) -> bool:
        """Move a one-off and keep its arguments. Return False if there is none or it is already due.

        If it starts during this call, the result is False too, and it also runs at the new time unless it is cancelled.
        """
        patch = cast(JobRequestPatch, {"run_at": None, **_time(when)})
        if (job := self._pending(key)) is not None:
            with suppress(NotFound):
                return not self.jobs.client.patch_job(job["job_id"], patch).get("already_started")
        return False

    def cancel(self, key: Key) -> bool:
        """Delete a one-off, and return whether it was not due yet. A started attempt finishes, but is not retried."""
        if (job := self._find(key)) is not None:
            with suppress(NotFound):
                self.jobs.client.delete_job_by_id(job["job_id"])
                return _is_pending(job)
        return False

    async def aschedule(self, key: Key, when: When, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Call `schedule` without blocking the event loop."""
        await _in_thread(partial(self.schedule, key, when, *args, **kwargs))

    async def aget(self, key: Key) -> Scheduled | None:
        """Call `get` without blocking the event loop."""
        return await _in_thread(partial(self.get, key))

    async def areschedule(self, key: Key, when: When) -> bool:
        """Call `reschedule` without blocking the event loop."""
        return await _in_thread(partial(self.reschedule, key, when))

    async def acancel(self, key: Key) -> bool:
        """Call `cancel` without blocking the event loop."""
        return await _in_thread(partial(self.cancel, key))

    def _find(self, key: Key) -> JobResponse | None:
        return self.jobs.find(self.jobs.name(self.name, self._key(key)))

    def _pending(self, key: Key) -> JobResponse | None:
        job = self._find(key)
        return job if job is not None and _is_pending(job) else None

    def _key(self, key: Key) -> str:
        if not isinstance(key, Key):  # The ID of an unsaved model is None, and all of those would share one key.
            raise TypeError(f"{self.name}: the key must be a str, int or UUID, not {type(key).__name__}.")
        text, length_max = str(key), NAME_LENGTH_MAX - len(self.jobs.name(self.name, ""))
        if not (0 < len(text) <= length_max and text.isprintable() and text == text.strip()):
            raise ValueError(
                f"{self.name}: the key must be 1 to {length_max} printable characters without spaces around them."
            )
        return text


def _time(when: When) -> dict[str, Any]:
    if isinstance(when, datetime):
        if when.utcoffset() is None:
            raise ValueError("The time has no time zone. Pass a datetime with tzinfo, or a delay.")
        return {"run_at": when} if when.timestamp() > time.time() else {"run_in": 0}
    if isinstance(when, timedelta):
        return {"run_in": max(when.total_seconds(), 0)}
    if isinstance(when, str):
        return {"run_in": when}
    raise TypeError(f'The time must be a datetime, a timedelta or a delay such as "3d", not {type(when).__name__}.')


def _run_at(job: JobResponse) -> datetime:
    return datetime.fromisoformat(str(job["run_at"]))


def _is_pending(job: JobResponse) -> bool:
    return job["run_at"] is not None and _run_at(job).timestamp() > time.time()


async def _in_thread(call: Callable[[], R]) -> R:
    return await asyncio.get_running_loop().run_in_executor(_REQUESTS, call)
