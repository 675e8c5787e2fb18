"""An application's tasks: their declarations, and the task worker that can run in its lifespan."""

import asyncio
import re
import ssl
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Any, Unpack, overload

from horae_sdk.errors import ClientError
from horae_sdk.models import TaskOptions
from horae_sdk.tasks.calls import AroundRun
from horae_sdk.tasks.in_process import InProcessWorker
from horae_sdk.tasks.jobs import Jobs, log
from horae_sdk.tasks.options import check_schedule
from horae_sdk.tasks.release import Release
from horae_sdk.tasks.sender import Sender
from horae_sdk.tasks.supervisor import CONCURRENCY, GRACE_S, Supervisor, check_limits, is_temporary
from horae_sdk.tasks.task import Task

DEADLINE_S = 5.0
_TASK_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}")


class Tasks:
    """The tasks of one application. Creating it sends no request and starts no thread."""

    def __init__(
        self,
        name: str,
        *,
        environment: str | None = None,
        around_run: AroundRun | None = None,
        deadline_s: float = DEADLINE_S,
        team: str | None = None,
        addresses: str | None = None,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Configure the application. Raises BadArgument.

        `name` must be unique in the team, which defaults to the token's. Each `environment` (default:
        HORAE_ENVIRONMENT) has its own jobs and task workers. `around_run` returns a context manager that surrounds each
        run, such as Flask's `app.app_context`. The other arguments are those of `Client`.
        """
        self.jobs = Jobs(
            name, environment=environment, team=team, addresses=addresses, token=token, tls=tls, deadline_s=deadline_s
        )
        self.declared: dict[str, Task[..., Any]] = {}
        self.around_run: AroundRun = around_run or nullcontext
        self.sender = Sender(self.jobs)

    @overload
    def task[**P, R](self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task[**P, R](
        self, /, *, name: str | None = None, **options: Unpack[TaskOptions]
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...

    def task(self, function: Any = None, /, *, name: str | None = None, **options: Unpack[TaskOptions]) -> Any:
        """Declare a function as a task, to be run with `Task.enqueue` or `Task.schedule`.

        `name` defaults to the function's. `options` are job fields, such as `max_retries`; `timeout_s` defaults to
        an hour. `max_concurrent` limits the task's runs across all keys and task workers. `queue` selects among them.
        """
        declare = partial(self._declare, name=name, options=options, schedule=None)
        return declare if function is None else declare(function)

    def cron[**P, R](
        self,
        schedule: str | list[str],
        *,
        name: str | None = None,
        args: Mapping[str, Any] | None = None,
        **options: Unpack[TaskOptions],
    ) -> Callable[[Callable[P, R]], Task[P, R]]:
        """Declare a task that runs on a schedule. A cron expression needs `tz`.

        `args` has the function's keyword arguments. See `task` for the options.
        """
        if callable(schedule):
            raise TypeError('cron needs a schedule, as in @tasks.cron("0 2 * * *", tz="UTC").')
        return partial(self._declare, name=name, options=options, schedule=schedule, args=args)

    def _declare[**P, R](
        self,
        function: Callable[P, R],
        name: str | None,
        options: Mapping[str, Any],
        schedule: str | list[str] | None,
        args: Mapping[str, Any] | None = None,
    ) -> Task[P, R]:
        name = name or getattr(function, "__name__", "")
        if not _TASK_NAME.fullmatch(name):
            raise ValueError(f"The task name {name!r} must be 1 to 128 characters from A-Z a-z 0-9 _ . -. Pass name=.")
        if name in self.declared:
            raise ValueError(f"Two tasks are named {name}. Pass name= to one of them.")
        task = Task(function, name, options, self.jobs, self.sender)
        if schedule is not None:
            check_schedule(name, schedule, options.get("tz"))
            arguments = task.parameters.encode(task.parameters.bind(**args or {}))
            self.jobs.schedules[name] = {"schedule": schedule, "args": arguments}
        self.declared[name] = task
        return task

    def sync(self, *, force: bool = False) -> bool:
        """Register this release, as a starting task worker does: store its schedules and limits. Raises ClientError.

        Return False if a newer release is running, which keeps defining the tasks that both have. `force` overrides
        that release, and deletes every other schedule at once.
        """
        release = Release(self.jobs, self.declared)
        release.register(self.jobs.client, force=force)
        return release.is_current

    @asynccontextmanager
    async def lifespan(
        self,
        app: object = None,
        *,
        concurrency: int = CONCURRENCY,
        grace_s: float = GRACE_S,
        queues: Sequence[str] = (),
    ) -> AsyncIterator[None]:
        """Run a task worker inside this process, as in `FastAPI(lifespan=tasks.lifespan)`.

        Async functions run on the calling event loop. Others run in threads, which cannot be killed. A configuration
        error raises ClientError at the start, but an unavailable cluster does not.
        """
        check_limits(concurrency, grace_s, queues)
        release = Release(self.jobs, self.declared)
        try:
            await asyncio.to_thread(release.register, self.jobs.client)
        except ClientError as error:
            if not is_temporary(error):
                raise
        if Jobs.test_client is not None:  # The test decides what runs.
            yield
            return
        supervise = partial(Supervisor, release, self.declared, grace_s=grace_s, queues=queues)
        worker = InProcessWorker(supervise, self.declared, self.around_run, concurrency)
        worker.ended.add_done_callback(_log_failure)
        try:
            yield
        finally:
            worker.stop()
            await asyncio.wait([worker.ended])
            self.close()

    def close(self) -> None:
        """Close the connections. The object remains usable."""
        self.jobs.client.close()


def _log_failure(ended: asyncio.Future[None]) -> None:
    if (error := ended.exception()) is not None:
        log.error("The worker has stopped: %s", error, exc_info=None if isinstance(error, ClientError) else error)
