"""Many creates in one request: a line of JSON each, in and out. Every line has its own verdict, as if it had been sent
alone; those of a moment share the log's commands, which is what makes it fast."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from httpapi.web.parsing import BODY_BYTES_MAX, BODY_TIMEOUT_S, check_idempotency_key, decode_json
from httpapi.web.time_slices import TimeSlices
from httpapi.wire import render
from httpapi.wire.decode import build
from httpapi.wire.problem import TooSlow, Unexpected, problem, unreadable_body
from node.interface import HoraeError, JobRequest, Overloaded, Scheduler, TooLarge

BATCH_LINES_MAX = 10_000
TRAILING_BLANKS_MAX = 100
"""Blank lines tolerated after a full batch."""
BATCH_BYTES_MAX = 32 * 1024 * 1024
LINE_BYTES_MAX = BODY_BYTES_MAX
"""As long as a job that is sent alone."""
IN_FLIGHT_MAX = 512
"""Lines that are worked on at once: some full group commits. The next is read when one is done."""
BATCH_WAIT_S = 120.0
"""How long a batch waits for pieces of its body altogether: whoever sends a byte now and then would keep one of the
node's few places for writes for ever."""
OVERLOADED_WAIT_S = 0.2
OVERLOADED_TRIES = 25
"""A line that the log is too busy for waits here and is tried again, rather than each client doing it."""

Json = dict[str, Any]

logger = logging.getLogger("horae.http")


async def lines_of(request: web.Request) -> AsyncIterator[bytes]:
    """The lines of a body as they come. Raises TooLarge, TooSlow or Malformed.

    No byte is looked at twice: a long line that comes in a thousand pieces must not stop the node."""
    rest, total = bytearray(), 0
    left_s = BATCH_WAIT_S
    while True:
        began_s = asyncio.get_running_loop().time()
        chunk = await _next_chunk(request, min(left_s, BODY_TIMEOUT_S))
        left_s -= asyncio.get_running_loop().time() - began_s
        if not chunk:
            break
        total += len(chunk)
        if total > BATCH_BYTES_MAX:
            raise TooLarge(f"The body is larger than {BATCH_BYTES_MAX} bytes; send the rest in another request.")
        first, *others = chunk.split(b"\n")
        rest += first
        for other in others:
            yield _whole(rest)
            rest = bytearray(other)
        _check_length(rest)
        await asyncio.sleep(0)  # reading buffered data does not yield
    if rest:
        yield _whole(rest)


def _whole(line: bytearray) -> bytes:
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
            f"Nothing of the body came for {BODY_TIMEOUT_S:g} s, or it was waited for {BATCH_WAIT_S:g} s altogether; "
            "send the rest in another request."
        ) from None
    except (HttpProcessingError, web.RequestPayloadError, ConnectionError) as fault:
        # What does not unpack, or whose sender has gone; the lines before it stand.
        raise unreadable_body(fault) from None


class Batch:
    """The creates of one request. `key`: of the request; a line without a key of its own has KEY:NUMBER, so that the
    request may be repeated as it is."""

    def __init__(self, scheduler: Scheduler, slices: TimeSlices, *, key: str | None) -> None:
        self._slices = slices
        self._scheduler = scheduler
        self._key = key
        self._room = asyncio.Semaphore(IN_FLIGHT_MAX)

    async def verdicts(self, lines: AsyncIterator[bytes]) -> AsyncGenerator[Json]:
        """A verdict a line, in order; blank lines have none. They come while lines are still read, and reading never
        waits for whoever takes them, or a client that sends all before it reads would wait for ever."""
        verdicts: asyncio.Queue[Awaitable[Json] | None] = asyncio.Queue()
        tasks: set[asyncio.Task[Any]] = set()
        begin = partial(_begin, tasks)

        async def read() -> None:
            await self._slices.run(self._read(lines, verdicts, begin))

        # No TaskGroup: it would make an error of the GeneratorExit by which a generator hears that nobody reads on.
        reading = begin(read())
        try:
            while (coming := await verdicts.get()) is not None:
                yield await coming
            await reading
        finally:
            left = list(tasks)
            for task in left:
                task.cancel()
            await asyncio.gather(*left, return_exceptions=True)

    async def _read(
        self,
        lines: AsyncIterator[bytes],
        verdicts: asyncio.Queue[Awaitable[Json] | None],
        begin: Callable[[Any], asyncio.Task[Json]],
    ) -> None:
        number = 0
        try:
            async for line in lines:
                number += 1
                is_blank = not line.strip()
                if number > BATCH_LINES_MAX + (TRAILING_BLANKS_MAX if is_blank else 0):
                    raise TooLarge(f"More than {BATCH_LINES_MAX} lines; send this one and what follows in another.")
                if not is_blank:
                    for _ in range(_weight(line)):
                        await self._room.acquire()
                    verdicts.put_nowait(begin(self._verdict(number, line)))
        except HoraeError as error:
            verdicts.put_nowait(begin(_refused_rest(max(number, 1), error)))
        finally:
            verdicts.put_nowait(None)

    async def _verdict(self, number: int, line: bytes) -> Json:
        try:
            return {"line": number, **await self._slices.run(self._create(number, line))}
        except HoraeError as error:
            return _refused(number, error)
        except Exception as fault:
            occurrence = secrets.token_hex(8)
            logger.error("line %d of a batch failed: id=%s", number, occurrence, exc_info=fault)
            return _refused(number, Unexpected(f"{Unexpected.__doc__} Id: {occurrence}"))
        finally:
            for _ in range(_weight(line)):
                self._room.release()

    async def _create(self, number: int, line: bytes) -> Json:
        draft = build(JobRequest, decode_json(line, what="The line"))
        check_idempotency_key("idempotency_key", draft.idempotency_key)
        key = draft.idempotency_key or (None if self._key is None else f"{self._key}:{number}")
        for left in reversed(range(OVERLOADED_TRIES)):
            try:
                created = await self._scheduler.create_job(draft, idempotency_key=key)
                return {"status": 201 if created.created else 200, **render.job_created(created)}
            except Overloaded:
                if not left:
                    raise
                await asyncio.sleep(OVERLOADED_WAIT_S)
        raise AssertionError("the last try returns or raises")


def _weight(line: bytes) -> int:
    """Count a long line as several, which keeps about LINE_BYTES_MAX of JSON in flight: decoded, it is far larger."""
    return max(len(line) * IN_FLIGHT_MAX // LINE_BYTES_MAX, 1)


def _begin(tasks: set[asyncio.Task[Any]], work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    task = asyncio.create_task(work)
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    return task


def _refused(number: int, error: HoraeError) -> Json:
    return {"line": number, "status": error.status, "problem": problem(error, write=True)}


async def _refused_rest(number: int, error: HoraeError) -> Json:
    return _refused(number, error)


def encoded(verdict: Json) -> bytes:
    return msgspec.json.encode(verdict) + b"\n"
