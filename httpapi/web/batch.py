"""Bulk job creation over NDJSON.

Each line gets its own result, as if it were a separate request. Lines are processed concurrently, so they share the
Raft log's group commits.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Coroutine
from typing import Any

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from httpapi.web.parsing import BODY_BYTES_MAX, BODY_TIMEOUT_S, check_idempotency_key, decode_json
from httpapi.web.scopes import check_team
from httpapi.web.time_slices import TimeSlices
from httpapi.wire import render
from httpapi.wire.decode import build
from httpapi.wire.problem import TooSlow, Unexpected, problem, unreadable_body
from node.interface import HoraeError, JobRequest, Overloaded, Scheduler, TooLarge

BATCH_LINES_MAX = 10_000
TRAILING_BLANKS_MAX = 100
"""Blank lines allowed beyond BATCH_LINES_MAX."""
BATCH_BYTES_MAX = 32 * 1024 * 1024
LINE_BYTES_MAX = BODY_BYTES_MAX
"""Maximum size of one line: the same as for the body of a request that creates a single job."""
IN_FLIGHT_MAX = 512
"""Lines processed concurrently: enough for several full group commits."""
BATCH_WAIT_S = 120.0
"""Total time to wait for the body, so that a slow client cannot hold a write slot indefinitely."""
OVERLOADED_WAIT_S = 0.2
OVERLOADED_TRIES = 25
"""Attempts per line while the Raft log is overloaded. Retrying here saves every client from doing it."""

Json = dict[str, Any]

logger = logging.getLogger("horae.http")


async def read_lines(request: web.Request) -> AsyncIterator[bytes]:
    """Yield the body's lines as they arrive. Raise TooLarge, TooSlow or Malformed.

    Each byte is scanned once, so that a long line sent in many small chunks cannot stall the node.
    """
    rest, total = bytearray(), 0
    left_s = BATCH_WAIT_S
    while True:
        started_s = asyncio.get_running_loop().time()
        chunk = await _next_chunk(request, min(left_s, BODY_TIMEOUT_S))
        left_s -= asyncio.get_running_loop().time() - started_s
        if not chunk:
            break
        total += len(chunk)
        if total > BATCH_BYTES_MAX:
            raise TooLarge(f"The body is larger than {BATCH_BYTES_MAX} bytes; send the rest in another request.")
        first, *others = chunk.split(b"\n")
        rest += first
        for other in others:
            yield _checked(rest)
            rest = bytearray(other)
        _check_length(rest)
        await asyncio.sleep(0)  # reading buffered data does not yield
    if rest:
        yield _checked(rest)


def _checked(line: bytearray) -> bytes:
    _check_length(line)
    return bytes(line)


def _check_length(line: bytearray) -> None:
    if len(line) > LINE_BYTES_MAX:
        raise TooLarge(f"A line is longer than {LINE_BYTES_MAX} bytes.")


async def _next_chunk(request: web.Request, wait_s: float) -> bytes:
    try:
        async with asyncio.timeout(wait_s):
            return await request.content.readany()
    except TimeoutError:
        raise TooSlow(
            f"Timed out reading the body (limits: {BODY_TIMEOUT_S:g} s without data, {BATCH_WAIT_S:g} s in total); "
            "send the rest in another request."
        ) from None
    except (HttpProcessingError, web.RequestPayloadError, ConnectionError) as error:
        # The body cannot be decompressed, or the client has disconnected. Earlier lines stay in effect.
        raise unreadable_body(error) from None


class Batch:
    """One bulk request. Lines without their own idempotency key use `key` plus the line number."""

    def __init__(self, scheduler: Scheduler, slices: TimeSlices, *, key: str | None) -> None:
        self._slices = slices
        self._scheduler = scheduler
        self._key = key
        self._capacity = asyncio.Semaphore(IN_FLIGHT_MAX)
        self._results: asyncio.Queue[Awaitable[Json] | None] = asyncio.Queue()
        self._tasks: set[asyncio.Task[Any]] = set()

    async def results(self, lines: AsyncIterator[bytes]) -> AsyncGenerator[Json]:
        """Yield one result per non-blank line, in order, while later lines are still being read.

        Reading never waits for the consumer, because a client that sends everything before it reads would deadlock.
        """

        async def read() -> None:
            await self._slices.run(self._read(lines))

        # Not a TaskGroup: it would wrap the GeneratorExit that closes this generator in an exception group.
        reading = self._start(read())
        try:
            while (pending := await self._results.get()) is not None:
                yield await pending
            await reading
        finally:
            remaining = list(self._tasks)
            for task in remaining:
                task.cancel()
            await asyncio.gather(*remaining, return_exceptions=True)

    def _start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _read(self, lines: AsyncIterator[bytes]) -> None:
        number = 0
        try:
            async for line in lines:
                number += 1
                is_blank = not line.strip()
                if number > BATCH_LINES_MAX + (TRAILING_BLANKS_MAX if is_blank else 0):
                    raise TooLarge(
                        f"More than {BATCH_LINES_MAX} lines; send this line and the rest in another request."
                    )
                if not is_blank:
                    for _ in range(_weight(line)):
                        await self._capacity.acquire()
                    self._results.put_nowait(self._start(self._result(number, line)))
        except HoraeError as error:
            last: asyncio.Future[Json] = asyncio.Future()
            last.set_result(_rejected(max(number, 1), error))
            self._results.put_nowait(last)
        finally:
            self._results.put_nowait(None)

    async def _result(self, number: int, line: bytes) -> Json:
        try:
            return {"line": number, **await self._slices.run(self._create(number, line))}
        except HoraeError as error:
            return _rejected(number, error)
        except Exception as error:
            occurrence = secrets.token_hex(8)
            logger.error("line %d of a batch failed: id=%s", number, occurrence, exc_info=error)
            return _rejected(number, Unexpected(f"{Unexpected.__doc__} Id: {occurrence}"))
        finally:
            for _ in range(_weight(line)):
                self._capacity.release()

    async def _create(self, number: int, line: bytes) -> Json:
        job = build(JobRequest, decode_json(line, subject="The line"))
        check_idempotency_key("idempotency_key", job.idempotency_key)
        check_team(job.team)
        key = job.idempotency_key or (None if self._key is None else f"{self._key}:{number}")
        for left in reversed(range(OVERLOADED_TRIES)):
            try:
                created = await self._scheduler.jobs.create(job, idempotency_key=key)
                return {"status": 201 if created.created else 200, **render.job_created(created)}
            except Overloaded:
                if not left:
                    raise
                await asyncio.sleep(OVERLOADED_WAIT_S)
        raise AssertionError("the last try returns or raises")


def _weight(line: bytes) -> int:
    """Return how many in-flight slots a line takes. Long lines take several, because decoded JSON uses much memory."""
    return max(len(line) * IN_FLIGHT_MAX // LINE_BYTES_MAX, 1)


def _rejected(number: int, error: HoraeError) -> Json:
    return {"line": number, "status": error.status, "problem": problem(error, write=True)}
