"""The endpoint that Horae calls, and its views. A framework is imported only by its own view."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

import msgspec

from horae_sdk.errors import BadArgument
from horae_sdk.tasks.context import Run
from horae_sdk.tasks.jobs import Jobs, log
from horae_sdk.tasks.runner import Attempt, Runner
from horae_sdk.tasks.signing import BadSignature, verify
from horae_sdk.tasks.task import Task

BODY_BYTES_MAX = 128 * 1024
"""Twice the limit on a job's `args`."""
RETRY_AFTER_S = 60
"""The delay of a retry that another process may be able to run. Three retries then outlast most rolling deploys."""


class Response(NamedTuple):
    """An HTTP response. Horae stores the text as the attempt's log."""

    text: str
    status: int
    headers: dict[str, str]


class _Body(msgspec.Struct):
    task: str
    arguments: dict[str, Any] = {}


class Endpoint:
    """Verifies requests, and gives their attempts to the runner."""

    def __init__(
        self, tasks: Mapping[str, Task[..., Any]], jobs: Jobs, runner: Runner, keys: Callable[[], Sequence[bytes]]
    ) -> None:
        self._tasks = tasks
        self._jobs = jobs
        self._runner = runner
        self._keys = keys

    def handle(
        self,
        headers: Mapping[str, str],
        body: bytes,
        *,
        loop: asyncio.AbstractEventLoop | None = None,
        scope: Callable[[], AbstractContextManager[object]] = nullcontext,
        async_scope: Callable[[], AbstractAsyncContextManager[object]] = nullcontext,
    ) -> Response:
        """Answer a request without blocking.

        Async tasks run within `async_scope`, on `loop` if it is given. Tasks that get a thread run within `scope`.
        """
        if len(body) > BODY_BYTES_MAX:
            return _response(413, f"The body is larger than {BODY_BYTES_MAX} bytes.")
        headers = {name.lower(): value for name, value in headers.items()}
        try:
            verify(self._keys(), headers, body)
            request = msgspec.json.decode(body, type=_Body)
        except BadArgument as error:
            log.error("%s", error)
            return _response(500, str(error))
        except BadSignature as error:
            return _response(401, str(error))
        except msgspec.DecodeError as error:
            text = f'The job\'s args must be {{"task": NAME, "arguments": {{...}}}}: {error}'
            return _response(400, text, {"Horae-Retry": "never"})
        if (task := self._tasks.get(request.task)) is None:
            return _retry_later(f"Unknown task {request.task!r}. Deploy it, and import the module that declares it.")
        try:
            call = partial(task.function, **task.parameters.decode(request.arguments))
        except TypeError as error:
            return _retry_later(f"The stored arguments do not fit the deployed function. {error}")
        is_async = inspect.iscoroutinefunction(task.function)
        callbacks = [url.rpartition("/v1/runs/")[0] for url in headers.get("horae-callback-urls", "").split()]
        attempt = Attempt(
            task=task.name,
            run=Run(
                run_id=headers["horae-run-id"],
                attempt=int(headers["horae-attempt"]),
                due_at=datetime.fromisoformat(headers["horae-due-at"]),
                fence_token=int(headers["horae-fence-token"]),
            ),
            call=partial(_within, async_scope, call) if is_async else call,
            loop=loop if is_async else None,
            scope=scope,
            # The application may reach the cluster only through a load balancer.
            addresses=list(dict.fromkeys([self._jobs.client.address, *callbacks])),
            completion_token=headers.get("horae-completion-token", ""),
        )
        if not self._runner.accept(attempt):
            return _retry_later("The application process is shutting down or has too many waiting tasks.")
        return _response(202, f"Accepted task {task.name}.", {"Horae-Completion": "async"})

    async def fastapi_view(self, request: Any) -> Any:
        from starlette.responses import PlainTextResponse

        body = bytearray()
        async for chunk in request.stream():
            body += chunk
            if len(body) > BODY_BYTES_MAX:
                break
        return PlainTextResponse(*self.handle(request.headers, bytes(body), loop=asyncio.get_running_loop()))

    def django_view(self) -> Callable[[Any], Awaitable[Any]]:
        from django.db import connections, transaction
        from django.http import HttpResponse

        async def horae_tasks(request: Any) -> Any:
            loop = asyncio.get_running_loop() if hasattr(request, "scope") else None  # A WSGI request's loop ends.
            body = request.read(BODY_BYTES_MAX + 1)
            text, status, headers = self.handle(
                request.headers, body, loop=loop, scope=_django_connections, async_scope=_django_shared_connections
            )
            return HttpResponse(text, status=status, headers=headers)

        vars(horae_tasks).update(csrf_exempt=True, login_required=False)  # The signature authenticates the request.
        for alias in connections:  # ATOMIC_REQUESTS rejects async views.
            transaction.non_atomic_requests(alias)(horae_tasks)
        return horae_tasks

    def flask_view(self) -> Any:
        import flask

        body = bytearray()
        while len(body) <= BODY_BYTES_MAX and (chunk := flask.request.stream.read(BODY_BYTES_MAX)):
            body += chunk
        scope = flask.current_app.app_context  # A bound method, so it works outside this request.
        return tuple(self.handle(dict(flask.request.headers), bytes(body), scope=scope))


@contextmanager
def _django_connections() -> Iterator[None]:
    """Close the thread's database connections after a task, because the thread may end or stay idle."""
    from django.db import connections

    try:
        yield
    finally:
        connections.close_all()


@asynccontextmanager
async def _django_shared_connections() -> AsyncIterator[None]:
    """Drop broken and expired connections of the one thread in which all async tasks use the ORM."""
    from asgiref.sync import sync_to_async
    from django.db import close_old_connections

    await sync_to_async(close_old_connections)()
    try:
        yield
    finally:
        await sync_to_async(close_old_connections)()


async def _within(scope: Callable[[], AbstractAsyncContextManager[object]], call: Callable[[], Awaitable[Any]]) -> None:
    async with scope():
        await call()


def _retry_later(text: str) -> Response:
    log.warning("%s", text)
    return _response(503, text, {"Retry-After": str(RETRY_AFTER_S)})


def _response(status: int, text: str, headers: Mapping[str, str] = {}) -> Response:
    return Response(f"{text}\n", status, {"Content-Type": "text/plain; charset=utf-8", **headers})
