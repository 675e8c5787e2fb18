"""Group commit for concurrent requests that each create one job.

A command costs every node many times as much as one more job in it, so a caller's concurrent creates share one. A
caller that sends one request at a time never waits, and no caller waits for another.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from node.base.tasks import Tasks
from node.interface.access import CALLER, Caller
from node.interface.audit_trail import REFUSED, add_to_trail
from statemachine.protocol.commands import CREATED_JOBS_MAX, AnyReply, PutJob

LINGER_S = 0.25
"""Longest wait of a create for the result of the caller's previous group."""
GATHER_S = 0.004
"""Further wait after that result for a caller's concurrent requests to return. After a slow write it is half of that
write's duration, because a loaded cluster needs larger groups.
"""
GATHER_MAX_S = 0.05
BUSY_CREATES = 3
"""Concurrent creates from which it pays to wait for more."""

Write = Callable[[tuple[PutJob, ...]], Awaitable[Sequence[AnyReply]]]
"""A function that proposes creates for the current caller, and returns either one reply each or none at all."""
_Creates = dict[asyncio.Future[AnyReply | None], PutJob]
_Replies = dict[asyncio.Future[AnyReply | None], AnyReply]


@dataclass(slots=True)
class _Queue:
    """The waiting creates of one caller. `is_full` is set once there are `expected` of them."""

    creates: _Creates = field(default_factory=dict)
    expected: int = 0
    is_full: asyncio.Event = field(default_factory=asyncio.Event)


class CreateGroups:
    """Queues of creates that are passed to `write` in groups."""

    def __init__(self, write: Write) -> None:
        self._write = write
        self._queues: dict[Caller | None, _Queue] = {}
        self._tasks = Tasks()

    async def add(self, create: PutJob) -> AnyReply | None:
        """Return the reply to a create, or None if `write` returned none. Raise what `write` raises."""
        caller = CALLER.get()
        if (queue := self._queues.get(caller)) is None:
            queue = self._queues[caller] = _Queue()
            self._tasks.spawn(self._drain(caller, queue))
        reply: asyncio.Future[AnyReply | None] = asyncio.get_running_loop().create_future()
        queue.creates[reply] = create
        if len(queue.creates) >= queue.expected:
            queue.is_full.set()
        if (result := await reply) is not None and result.code != "ok":
            add_to_trail(create, result)
        return result

    async def _drain(self, caller: Caller | None, queue: _Queue) -> None:
        REFUSED.set(None)  # This task has the context of one request, but works for many.
        clock = asyncio.get_running_loop().time
        try:
            while queue.creates:
                group = {reply: queue.creates.pop(reply) for reply in list(queue.creates)[:CREATED_JOBS_MAX]}
                sent_s = clock()
                await asyncio.wait([self._send(group)], timeout=LINGER_S)
                await _gather(queue, len(group), min(max((clock() - sent_s) / 2, GATHER_S), GATHER_MAX_S))
        finally:
            del self._queues[caller]

    def _send(self, group: _Creates) -> asyncio.Task[_Replies]:
        writing = self._tasks.spawn(self._write_group(group))
        writing.add_done_callback(partial(_answer, group))  # Also if the watchdog interrupts the task.
        return writing

    async def _write_group(self, group: _Creates) -> _Replies:
        group = {reply: create for reply, create in group.items() if not reply.cancelled()}
        return dict(zip(group, await self._write(tuple(group.values())), strict=False))


def _answer(group: _Creates, writing: asyncio.Task[_Replies]) -> None:
    if writing.cancelled():
        return
    error = writing.exception()
    for reply in group:
        if reply.cancelled():
            continue
        if error is None:
            reply.set_result(writing.result().get(reply))
        else:
            reply.set_exception(error)


async def _gather(queue: _Queue, answered: int, timeout_s: float) -> None:
    """Wait until the clients that were just answered have sent their next creates, if there are enough clients."""
    queue.expected = min(answered + len(queue.creates), CREATED_JOBS_MAX)
    if queue.expected >= BUSY_CREATES and len(queue.creates) < queue.expected:
        queue.is_full.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await queue.is_full.wait()
