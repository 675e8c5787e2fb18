"""A function that Horae can run, and its pending one-offs."""

import asyncio
import inspect
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from difflib import get_close_matches
from functools import partial, update_wrapper
from typing import Any, Unpack, cast
from uuid import UUID

from horae_sdk.errors import Conflict, NotFound
from horae_sdk.models import JobRequestPatch, TaskOptions
from horae_sdk.tasks.arguments import Parameters
from horae_sdk.tasks.jobs import OPTIONS, Jobs
from horae_sdk.tasks.status import Status, read_output, status_of

Key = str | int | UUID
When = datetime | timedelta | str
"""A time with a time zone, or a delay such as `timedelta(days=3)` or "3d"."""
Defer = Callable[[Callable[[], bool]], bool]
"""A hook that is offered each write, and returns True if it will make the write later, such as after a commit."""

NAME_LENGTH_MAX = 200
REQUEST_THREADS_MAX = 16
_REQUESTS = ThreadPoolExecutor(REQUEST_THREADS_MAX, thread_name_prefix="horae-request")
"""Serves the async methods. Unlike an AsyncClient, it also suits the short-lived event loops of Django under WSGI."""


@dataclass(frozen=True, kw_only=True)
class Scheduled:
    """A one-off that is waiting for its time, a worker or a retry."""

    key: str
    at: datetime
    arguments: dict[str, Any]


class Task[**P, R]:
    """A function declared with `Tasks.task` or `Tasks.cron`. Calling it calls the function directly.

    A key is the caller's own name for a one-off, such as an order number. Each task has its own keys. The methods raise
    ClientError if the cluster rejects a request or cannot be reached. A write returns None if it was deferred.
    """

    def __init__(
        self, function: Callable[P, R], name: str, options: Mapping[str, Any], jobs: Jobs, defer: Defer
    ) -> None:
        if unknown := sorted(options.keys() - OPTIONS):
            similar = get_close_matches(unknown[0], OPTIONS, n=1, cutoff=0.7)
            remedy = f"Did you mean {similar[0]}?" if similar else f"Use one of {', '.join(sorted(OPTIONS))}."
            raise TypeError(f"{name}: {unknown[0]} is not an option. {remedy}")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"{name}: a generator cannot be a task. Remove its yield.")
        update_wrapper(self, function, updated=())
        self.function = function
        self.name = name
        self.options = dict(options)
        limit = self.options.pop("max_concurrent", None)
        self.limit = {} if limit is None else {"max_concurrent": limit}
        self._defer = defer
        self.parameters = Parameters(name, function)
        self.jobs = jobs

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def using(self, **options: Unpack[TaskOptions]) -> Task[P, R]:
        """Return a copy that schedules its one-offs with other options, such as `priority`."""
        if "max_concurrent" in options:
            raise TypeError(f"{self.name}: max_concurrent applies to the whole task. Set it in the decorator.")
        return Task(self.function, self.name, {**self.options, **options}, self.jobs, self._defer)

    def schedule(self, key: Key, when: When, /, *args: P.args, **kwargs: P.kwargs) -> bool | None:
        """Run the function once with these arguments, replacing any one-off with this key. A past time means now.

        Return False if the one-off to replace has already started, so that both run. Raises TypeError if the arguments
        do not fit the function's signature.
        """
        return self._write(self.prepare(key, when, *args, **kwargs))

    def prepare(self, key: Key, when: When, /, *args: P.args, **kwargs: P.kwargs) -> Callable[[], bool]:
        """Check and copy the arguments of `schedule` now, and return a function that sends the request."""
        arguments = self.parameters.encode(self.parameters.bind(*args, **kwargs))
        text, _ = self._key(key), _time(when)

        def send() -> bool:
            spec = self.jobs.spec(self.name, text, arguments, self.options | _time(when))  # It may have passed by now.
            return not self.jobs.put(spec).get("already_started")

        return send

    def get(self, key: Key) -> Scheduled | None:
        """Return the one-off with this key, or None if there is none, or it is running or finished."""
        found = self._pending(self._key(key))
        return None if found is None else Scheduled(key=found.key, at=found.due_at, arguments=found.arguments)

    def status(self, key: Key, *, with_output: bool = True) -> Status | None:
        """Return a one-off's state, times, output and result. None: unknown, cancelled by key, or over 7 days old.

        The output is on one node. Without it, the call does not wait for that node.
        """
        found = self._find(self._key(key))
        return found and replace(found, output=read_output(self.jobs.client, found.run) if with_output else None)

    def reschedule(self, key: Key, when: When) -> bool | None:
        """Move a one-off and keep its arguments. Return False if there is none, or it is running or finished.

        The move is atomic: after False, nothing has changed.
        """
        _time(when)
        return self._write(partial(self._move, self._key(key), when))

    def cancel(self, key: Key) -> bool | None:
        """Delete a one-off, and return whether that prevented a run. A started attempt finishes, but is not retried."""
        return self._write(partial(self._delete, self._key(key)))

    async def aschedule(self, key: Key, when: When, /, *args: P.args, **kwargs: P.kwargs) -> bool | None:
        """Call `schedule` without blocking the event loop."""
        return await _in_thread(partial(self.schedule, key, when, *args, **kwargs))

    async def astatus(self, key: Key, *, with_output: bool = True) -> Status | None:
        """Call `status` without blocking the event loop."""
        return await _in_thread(partial(self.status, key, with_output=with_output))

    async def aget(self, key: Key) -> Scheduled | None:
        """Call `get` without blocking the event loop."""
        return await _in_thread(partial(self.get, key))

    async def areschedule(self, key: Key, when: When) -> bool | None:
        """Call `reschedule` without blocking the event loop."""
        return await _in_thread(partial(self.reschedule, key, when))

    async def acancel(self, key: Key) -> bool | None:
        """Call `cancel` without blocking the event loop."""
        return await _in_thread(partial(self.cancel, key))

    def _write(self, send: Callable[[], bool]) -> bool | None:
        return None if self._defer(send) else send()

    def _move(self, key: str, when: When) -> bool:
        if (found := self._pending(key)) is None:
            return False
        patch = cast(JobRequestPatch, {"run_at": None, **_time(when)})
        try:
            self.jobs.client.patch_job(found.job["job_id"], patch)
        except NotFound:
            return False
        except Conflict as error:
            if any(field["path"] == "run_at" for field in error.problem.get("errors", ())):
                return False  # It has started since the read.
            raise
        return True

    def _delete(self, key: str) -> bool:
        try:
            job = self.jobs.client.get_job(self.jobs.name(self.name, key), self.jobs.team)
            deleted = self.jobs.client.delete_job_by_id(job["job_id"])
        except NotFound:
            return False
        return bool(deleted.get("dropped_runs")) or datetime.fromisoformat(str(job["run_at"])).timestamp() > time.time()

    def _find(self, key: str) -> Status | None:
        try:
            found = self.jobs.client.task_status(self.jobs.application, self.name, key, team=self.jobs.team)
        except NotFound:
            return None
        return status_of(key, found["job"], found["run"], self.parameters)

    def _pending(self, key: str) -> Status | None:
        found = self._find(key)
        return found if found is not None and found.state in ("scheduled", "waiting") else None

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


async def _in_thread[R](call: Callable[[], R]) -> R:
    return await asyncio.get_running_loop().run_in_executor(_REQUESTS, call)
