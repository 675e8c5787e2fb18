"""A function that Horae can run, and its pending one-offs."""

import inspect
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial, update_wrapper
from typing import Any, Unpack
from uuid import UUID, uuid7

import msgspec

from horae_sdk.errors import NotFound
from horae_sdk.models import TaskOptions
from horae_sdk.tasks.arguments import Parameters
from horae_sdk.tasks.jobs import Jobs
from horae_sdk.tasks.options import check_options
from horae_sdk.tasks.sender import Sender, in_request_thread
from horae_sdk.tasks.status import Status, read_output, status_of
from horae_sdk.tasks.times import When, time_fields
from horae_sdk.tasks.writes import Write

Key = str | int | UUID

NAME_LENGTH_MAX = 200
NOW = timedelta(0)


@dataclass(frozen=True, kw_only=True)
class Scheduled:
    """A one-off that is waiting for its time, a task worker or a retry."""

    key: str
    at: datetime
    arguments: dict[str, Any]


class Task[**P, R]:
    """A function declared with `Tasks.task` or `Tasks.cron`. Calling it calls the function directly.

    A key is the caller's own name for a one-off, such as an order number. Each task has its own keys. The methods raise
    ClientError if the cluster rejects a request or cannot be reached. A write returns None if Django sends it later.
    """

    def __init__(
        self, function: Callable[P, R], name: str, options: Mapping[str, Any], jobs: Jobs, sender: Sender
    ) -> None:
        check_options(name, options)
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"{name}: a generator cannot be a task. Remove its yield.")
        update_wrapper(self, function, updated=())
        self.function = function
        self.name = name
        self.options = dict(options)
        limit = self.options.pop("max_concurrent", None)
        self.limit = {} if limit is None else {"max_concurrent": limit}
        self._sender = sender
        self.parameters = Parameters(name, function)
        self.jobs = jobs

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def using(self, **options: Unpack[TaskOptions]) -> Task[P, R]:
        """Return a copy that schedules its one-offs with other options, such as `priority` or `queue`."""
        if "max_concurrent" in options:
            raise TypeError(f"{self.name}: max_concurrent applies to the whole task. Set it in the decorator.")
        return Task(self.function, self.name, {**self.options, **options}, self.jobs, self._sender)

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Run the function once with these arguments, as soon as a task worker is free. Return the call's new key."""
        write = self._create(self.parameters.bind(*args, **kwargs))
        self._sender.submit([write])
        return write.key

    def enqueue_many(self, calls: Iterable[Mapping[str, Any]]) -> list[str]:
        """Call `enqueue` with each mapping of keyword arguments, in a few requests. Return the keys.

        All arguments are checked first. After a ClientError, some of the calls may have been stored.
        """
        writes = [self._create(self.parameters.bind(**kwargs)) for kwargs in calls]
        self._sender.submit(writes)
        return [write.key for write in writes]

    def schedule(self, key: Key, when: When, /, *args: P.args, **kwargs: P.kwargs) -> bool | None:
        """Run the function once with these arguments, replacing any one-off with this key. A past time means now.

        Return False if the one-off to replace has already started. The new one then waits for it. A key runs only once
        for each `datetime`: one that has run just removes a waiting one-off. Raises TypeError if the arguments do not
        fit the function's signature.
        """
        return self._sender.submit([self._put(self._key(key), when, self.parameters.bind(*args, **kwargs))])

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
        return self._sender.submit([Write("move", self.name, self._key(key), time_fields(when))])

    def cancel(self, key: Key) -> bool | None:
        """Delete a one-off, and return whether that prevented a run.

        A started attempt finishes, but is not retried. The key is free at once, so a new call does not wait for it.
        """
        return self._sender.submit([Write("delete", self.name, self._key(key))])

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Call `enqueue` without blocking the event loop."""
        return await self._sender.in_thread(partial(self.enqueue, *args, **kwargs))

    async def aenqueue_many(self, calls: Iterable[Mapping[str, Any]]) -> list[str]:
        """Call `enqueue_many` without blocking the event loop."""
        return await self._sender.in_thread(partial(self.enqueue_many, calls))

    async def aschedule(self, key: Key, when: When, /, *args: P.args, **kwargs: P.kwargs) -> bool | None:
        """Call `schedule` without blocking the event loop."""
        return await self._sender.in_thread(partial(self.schedule, key, when, *args, **kwargs))

    async def astatus(self, key: Key, *, with_output: bool = True) -> Status | None:
        """Call `status` without blocking the event loop."""
        return await in_request_thread(partial(self.status, key, with_output=with_output))

    async def aget(self, key: Key) -> Scheduled | None:
        """Call `get` without blocking the event loop."""
        return await in_request_thread(partial(self.get, key))

    async def areschedule(self, key: Key, when: When) -> bool | None:
        """Call `reschedule` without blocking the event loop."""
        return await self._sender.in_thread(partial(self.reschedule, key, when))

    async def acancel(self, key: Key) -> bool | None:
        """Call `cancel` without blocking the event loop."""
        return await self._sender.in_thread(partial(self.cancel, key))

    def key_of(self, job_name: str) -> str | None:
        """Return the key of the one-off with this name, or None for any other job."""
        prefix = self.jobs.name(self.name, "")
        return job_name.removeprefix(prefix) if job_name.startswith(prefix) else None

    def _create(self, arguments: Mapping[str, object]) -> Write:
        return msgspec.structs.replace(self._put(_new_key(), NOW, arguments), kind="create")

    def _put(self, key: str, when: When, arguments: Mapping[str, object]) -> Write:
        spec = self.jobs.spec(self.name, key, self.parameters.encode(arguments), self.options | time_fields(when))
        return Write("put", self.name, key, dict(spec))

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


def _new_key() -> str:
    """Return a key that sorts by time, so that the calls of a batch lie side by side in the index of names."""
    return uuid7().hex
