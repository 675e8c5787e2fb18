"""An application's tasks: their declarations, the sync step and the views to mount."""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import cached_property, partial
from typing import Any, Unpack, overload

from horae_sdk._sync.client import Client
from horae_sdk.errors import BadArgument, ClientError, NoQuorum, RateLimited, Unreachable
from horae_sdk.models import TaskOptions
from horae_sdk.tasks.endpoint import Endpoint, Response
from horae_sdk.tasks.jobs import Jobs, log
from horae_sdk.tasks.runner import GRACE_S, Runner
from horae_sdk.tasks.signing import signing_keys
from horae_sdk.tasks.task import P, R, Task

SYNC_RETRY_S = 10.0
_APPLICATION_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,39}")
_TASK_NAME = re.compile(r"[\w-]{1,63}")
_UNAVAILABLE = (Unreachable, NoQuorum, RateLimited)


class Tasks:
    """The tasks of one application. Creating it sends no request and starts no thread."""

    def __init__(
        self,
        name: str,
        *,
        url: str,
        signing_secret: str | Sequence[str] | None = None,
        threads: int = 32,
        team: str | None = None,
        addresses: str | None = None,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Configure the application. Raises BadArgument.

        `name` must be unique in the team, which defaults to the token's. `url` is the address at which the nodes reach
        the endpoint. `signing_secret` defaults to HORAE_SIGNING_SECRET; of several, Horae uses the first and the
        endpoint accepts all. At most `threads` blocking functions run at once in a process, and others wait.
        `addresses`, `token` and `tls` are those of `Client`.
        """
        if not _APPLICATION_NAME.fullmatch(name):
            raise BadArgument(f"The application name {name!r} must be 1 to 40 characters from a-z 0-9 _ -.")
        if threads < 1:
            raise BadArgument("threads must be at least 1.")
        self._tasks: dict[str, Task[..., Any]] = {}
        keys = partial(signing_keys, name, signing_secret)
        self._jobs = Jobs(name, url=url, team=team, client=Client(addresses, token=token, tls=tls), keys=keys)
        self._runner = Runner(threads, tls)
        self._endpoint = Endpoint(self._tasks, self._jobs, self._runner, keys)

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task(
        self, /, *, name: str | None = None, **options: Unpack[TaskOptions]
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...

    def task(self, function: Any = None, /, *, name: str | None = None, **options: Unpack[TaskOptions]) -> Any:
        """Declare a function as a task, to be run with `Task.schedule`.

        `name` defaults to the function's. `options` are job fields, such as `max_retries`; `timeout_s` defaults to
        an hour.
        """
        declare = partial(self._declare, name=name, options=options, schedule=None)
        return declare if function is None else declare(function)

    def cron(
        self, schedule: str | list[str], *, name: str | None = None, **options: Unpack[TaskOptions]
    ) -> Callable[[Callable[P, R]], Task[P, R]]:
        """Declare a task that `sync` puts on a schedule. A cron expression needs `tz`. See `task` for the options."""
        if callable(schedule):
            raise TypeError('cron needs a schedule, as in @tasks.cron("0 2 * * *", tz="UTC").')
        return partial(self._declare, name=name, options=options, schedule=schedule)

    def _declare(
        self, function: Callable[P, R], name: str | None, options: Mapping[str, Any], schedule: str | list[str] | None
    ) -> Task[P, R]:
        name = name or getattr(function, "__name__", "")
        if not _TASK_NAME.fullmatch(name):
            raise ValueError(f"The task name {name!r} must be 1 to 63 letters, digits, _ or -. Pass name=.")
        if name in self._tasks:
            raise ValueError(f"Two tasks are named {name}. Pass name= to one of them.")
        task = Task(function, name, options, self._jobs)
        if schedule is not None:
            task.parameters.bind()  # A schedule passes no arguments.
            self._jobs.schedules[name] = schedule
        self._tasks[name] = task
        return task

    def sync(self) -> None:
        """Give Horae the signing key and the declared schedules, and delete those that are no longer declared.

        Repeating it, even concurrently, changes nothing. One-offs and other jobs are left alone. Raises ClientError.
        """
        if not self._tasks:
            raise BadArgument("The application has no tasks. Import the modules that declare them before sync().")
        schedules = [
            self._jobs.spec(name, None, {}, {**self._tasks[name].options, "schedule": schedule})
            for name, schedule in self._jobs.schedules.items()
        ]
        self._jobs.sync(schedules)
        for name, task in self._tasks.items():
            if task.options and name not in self._jobs.schedules:
                self._jobs.check_options(name, task.options)

    @asynccontextmanager
    async def lifespan(self, app: object = None) -> AsyncIterator[None]:
        """Run `sync` at start-up and `close` at shutdown, as in `FastAPI(lifespan=tasks.lifespan)`.

        A configuration error stops the start-up. If the cluster is unavailable, `sync` is retried in the background.
        """
        retries = None
        if not await self._try_sync(_UNAVAILABLE):
            retries = asyncio.create_task(self._retry_sync())
        try:
            yield
        finally:
            if retries is not None:
                retries.cancel()
            await asyncio.to_thread(self.close)

    async def _try_sync(self, tolerated: tuple[type[ClientError], ...]) -> bool:
        try:
            await asyncio.to_thread(self.sync)
        except tolerated as error:
            log.error("Cannot sync the schedules, retrying in %g s: %s", SYNC_RETRY_S, error)
            return False
        return True

    async def _retry_sync(self) -> None:
        while True:
            await asyncio.sleep(SYNC_RETRY_S)
            if await self._try_sync((ClientError,)):
                return

    def close(self, grace_s: float = GRACE_S) -> None:
        """Wait for this process's tasks, then stop the rest and let Horae retry them. A normal exit does this too.

        It also closes the connections. The object remains usable.
        """
        self._runner.drain(grace_s)
        self._jobs.client.close()

    async def fastapi_view(self, request: Any) -> Any:
        """Serve FastAPI or Starlette: `app.add_route("/horae", tasks.fastapi_view, ["POST"])`."""
        return await self._endpoint.fastapi_view(request)

    @cached_property
    def django_view(self) -> Callable[[Any], Awaitable[Any]]:
        """The view for Django, under WSGI or ASGI: `path("horae", tasks.django_view)`."""
        return self._endpoint.django_view()

    def flask_view(self) -> Any:
        """Serve Flask: `app.post("/horae")(tasks.flask_view)`."""
        return self._endpoint.flask_view()

    def handle(self, headers: Mapping[str, str], body: bytes) -> Response:
        """Serve any other framework: return the text, status and headers for a POST request. It does not block."""
        return self._endpoint.handle(headers, body)
