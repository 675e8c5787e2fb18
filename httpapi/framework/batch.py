"""Bulk creation and replacement of jobs over NDJSON.

Each line gets its own result, as if it were a separate request. Lines are validated in order and written in groups,
several of which are in flight at a time.

Reading never waits for the client to consume results, because many clients send everything before they read.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web
from msgspec.structs import replace

from httpapi.aiohttp_adapter import HttpProcessingError
from httpapi.formats import render
from httpapi.formats.problem import Forbidden, Interrupted, TooSlow, Unexpected, problem, unreadable_body
from httpapi.framework.job_requests import job_request
from httpapi.framework.parsing import BODY_BYTES_MAX, BODY_TIMEOUT_S, check_idempotency_key, decode_json
from httpapi.framework.time_slices import SLICE_S
from node.interface.access import CALLER
from node.interface.audit_trail import trail
from node.interface.errors import HoraeError, Invalid, Overloaded, TooLarge, damage_error
from node.interface.jobs import JobCreated, JobName, JobPut, NewJob
from node.service.audit import CONFLICTS, Subject
from node.service.scheduler import Scheduler
from statemachine.protocol.commands import CREATED_JOBS_MAX

BATCH_LINES_MAX = 10_000
TRAILING_BLANKS_MAX = 100
"""Blank lines allowed beyond BATCH_LINES_MAX."""
BATCH_BYTES_MAX = 32 * 1024 * 1024
LINE_BYTES_MAX = BODY_BYTES_MAX
"""Maximum size of one line: the same as for the body of a request that creates a single job."""
GROUP_BYTES_MAX = 48 * 1024
"""Size of its lines at which a group is full, like at CREATED_JOBS_MAX lines."""
GROUPS_IN_FLIGHT_MAX = 4
TURN_S = SLICE_S * 0.6
"""Time spent on validation before yielding to the event loop."""
BATCH_WAIT_S = 120.0
"""Total time to wait for the body, so that a slow client cannot hold a write slot indefinitely."""
OVERLOADED_WAIT_S = 0.2
OVERLOADED_TRIES = 25
"""Attempts per line while the Raft log is overloaded. Retrying here saves every client from doing it."""

Json = dict[str, Any]
Line = NewJob | JobPut | HoraeError
"""A job to write, or the reason why its line was rejected."""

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
            _check_length(rest)
            yield bytes(rest)
            rest = bytearray(other)
        _check_length(rest)
        await asyncio.sleep(0)  # reading buffered data does not yield
    if rest:
        yield bytes(rest)


def _check_length(line: bytearray) -> None:
    if len(line) > LINE_BYTES_MAX:
        raise TooLarge(f"A line is longer than {LINE_BYTES_MAX} bytes. It and the following lines were not processed.")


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


@dataclass(slots=True)
class _Group:
    """Consecutive lines that are written together."""

    lines: dict[int, Line] = field(default_factory=dict)
    size: int = 0
    is_open: bool = True
    is_due: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when it is complete, or when no earlier group is being written. Until then it grows, to save log entries."""


class Batch:
    """One bulk request. Lines without their own idempotency key use `key` plus the line number.

    With `replaces`, a line replaces the job of its name if there is one.
    """

    def __init__(self, scheduler: Scheduler, *, key: str | None, replaces: bool = False) -> None:
        self._replaces = replaces
        self._line_by_name: dict[JobName, int] = {}
        self._scheduler = scheduler
        self._key = key
        self._capacity = asyncio.Semaphore(GROUPS_IN_FLIGHT_MAX)
        self._group = _Group(is_open=False)
        self._writing = 0
        self._lines_read = 0
        self._results: asyncio.Queue[tuple[_Group, Awaitable[list[Json]]] | None] = asyncio.Queue()
        self._tasks: set[asyncio.Task[Any]] = set()

    async def results(self, lines: AsyncIterator[bytes]) -> AsyncGenerator[list[Json]]:
        """Yield the results of the non-blank lines in order, a group at a time, while later lines are still being read.

        Reading never waits for the consumer, because a client that sends everything before it reads would deadlock.
        """
        # Not a TaskGroup: it would wrap the GeneratorExit that closes this generator in an exception group.
        reading = self._start(self._read(lines))
        try:
            while (pending := await self._results.get()) is not None:
                yield await _written(*pending)
            await reading
        except HoraeError as error:
            yield [_result(self._lines_read + 1, error)]  # the first line that was not processed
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
        try:
            await self._read_lines(lines)
        finally:
            self._group.is_due.set()
            self._results.put_nowait(None)

    async def _read_lines(self, lines: AsyncIterator[bytes]) -> None:
        clock = asyncio.get_running_loop().time
        turn_ends_s = clock() + TURN_S
        async for line in lines:
            is_blank, number = not line.strip(), self._lines_read + 1
            if number > BATCH_LINES_MAX + (TRAILING_BLANKS_MAX if is_blank else 0):
                raise TooLarge(f"More than {BATCH_LINES_MAX} lines; send this line and the rest in another request.")
            if not is_blank:
                if clock() >= turn_ends_s:
                    await asyncio.sleep(0)
                    turn_ends_s = clock() + TURN_S
                if not self._has_capacity_for(line):
                    must_wait = self._capacity.locked()
                    await self._open_group()
                    if must_wait:
                        turn_ends_s = clock() + TURN_S
                self._group.lines[number] = self._prepare(number, line)
                self._group.size += len(line)
            self._lines_read = number

    def _has_capacity_for(self, line: bytes) -> bool:
        group = self._group
        return group.is_open and len(group.lines) < CREATED_JOBS_MAX and group.size + len(line) <= GROUP_BYTES_MAX

    async def _open_group(self) -> None:
        """Start a group. Its task closes and writes it once it is due and reading yields to the event loop."""
        self._group.is_due.set()
        await self._capacity.acquire()
        self._group = _Group()
        if not self._writing:
            self._group.is_due.set()
        self._results.put_nowait((self._group, self._start(self._write(self._group))))

    def _prepare(self, number: int, line: bytes) -> Line:
        try:
            job = job_request(decode_json(line, subject="The line"))
            check_idempotency_key("idempotency_key", job.idempotency_key)
            key = job.idempotency_key or (None if self._key is None else f"{self._key}:{number}")
            if not self._replaces:
                return self._scheduler.jobs.prepare(job, idempotency_key=key)
            name = JobName(job.team, job.name)
            if (first := self._line_by_name.setdefault(name, number)) != number:  # Lines are written concurrently.
                raise Invalid.of_field("name", f"line {first} has the same name; send each job once")
            return JobPut(job=name, request=replace(job, idempotency_key=None), idempotency_key=key)
        except HoraeError as error:
            if isinstance(error, Forbidden) and (caller := CALLER.get()):
                self._scheduler.audit.denials.record(caller, caller.address, "POST /v1/jobs:batch", error)
            return error.with_traceback(None)  # The frames would keep the decoded line in memory.
        except Exception as error:
            return _unexpected(number, error)

    async def _write(self, group: _Group) -> list[Json]:
        await group.is_due.wait()
        group.is_open = False
        self._writing += 1
        try:
            return await self._create(group.lines)
        finally:
            self._writing -= 1
            self._capacity.release()
            if not self._writing:
                self._group.is_due.set()

    async def _create(self, lines: dict[int, Line]) -> list[Json]:
        write: Any = self._put_many if self._replaces else self._scheduler.jobs.create_many
        waiting = {number: line for number, line in lines.items() if not isinstance(line, HoraeError)}
        outcomes: dict[int, JobCreated | HoraeError] = {
            number: line for number, line in lines.items() if isinstance(line, HoraeError)
        }
        for attempt in range(OVERLOADED_TRIES):
            if not waiting:
                break
            if attempt:
                await asyncio.sleep(OVERLOADED_WAIT_S)
            try:
                outcomes.update(zip(waiting, await write([*waiting.values()]), strict=True))
            except Interrupted:  # in a task of this group
                raise
            except Exception as error:
                outcomes |= dict.fromkeys(waiting, _unexpected(min(waiting), error))
            waiting = {number: job for number, job in waiting.items() if isinstance(outcomes[number], Overloaded)}
        return [_result(number, outcomes[number]) | _warnings(line, outcomes[number]) for number, line in lines.items()]

    async def _put_many(self, puts: Sequence[JobPut]) -> Sequence[JobCreated | HoraeError]:
        """Put the jobs, and record the conflicts that the state machine has not."""
        with trail() as recorded:
            outcomes = await self._scheduler.jobs.put_many(puts)
        pairs = zip(puts, outcomes, strict=True)
        refusals = [(Subject(job=put.job), outcome) for put, outcome in pairs if isinstance(outcome, CONFLICTS)]
        await self._scheduler.audit.record_refusals("update_job", refusals, recorded=recorded)
        return outcomes


async def _written(group: _Group, writing: Awaitable[list[Json]]) -> list[Json]:
    try:
        return await writing
    except Interrupted as error:
        return [_result(number, error) for number in group.lines]


def _unexpected(number: int, error: Exception) -> HoraeError:
    if damaged := damage_error(error, write=True):
        return damaged
    unexpected = Unexpected()
    logger.error("line %d of a batch failed: id=%s", number, unexpected.occurrence, exc_info=error)
    return unexpected


def _warnings(line: Line, outcome: JobCreated | HoraeError) -> Json:
    if isinstance(line, HoraeError) or isinstance(outcome, HoraeError):
        return {}
    if isinstance(line, JobPut):
        return render.warnings(line.request, outcome)
    return {} if isinstance(line.command, Invalid) else render.warnings(line.command.job, outcome)


def _result(number: int, outcome: JobCreated | HoraeError) -> Json:
    if isinstance(outcome, HoraeError):
        return {"line": number, "status": outcome.status, "problem": problem(outcome, write=True)}
    result = {"line": number, "status": 201 if outcome.created else 200, **render.job_created(outcome)}
    return result if outcome.effective is None else result | render.effects(outcome)
