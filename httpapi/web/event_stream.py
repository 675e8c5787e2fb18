"""Server-sent events on the wire: heartbeats while nothing happens, and no endless patience with those who do not read.

A stream holds no more than one event and what the socket takes; a reader that stops reading is cut off, and comes back
with the id of the last event that it has seen.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from aiohttp import web

from httpapi.web.respond import write_piece
from httpapi.web.time_slices import TimeSlices
from httpapi.wire.sse import HEARTBEAT, Event, encoded
from node.interface import SharedLimit

STREAMS_MAX = 512
"""Streams of a node at once; the next is told to come back. Each looks at the state twice a second."""
HEARTBEAT_S = 15.0
"""Below the minute after which proxies give up on a connection in which nothing comes."""
FIRST_EVENT_S = 1.0
"""So long the answer waits for its first event: what is refused until then is a proper error."""
HEADERS = {"Content-Type": "text/event-stream; charset=utf-8", "Cache-Control": "no-cache", "X-Accel-Buffering": "no"}


class EventStreams:
    """All streams of a node."""

    def __init__(self, slices: TimeSlices) -> None:
        self._slices = slices
        self._limit = SharedLimit("open streams", STREAMS_MAX)
        self._open: set[asyncio.Task[object]] = set()

    async def serve(self, request: web.Request, events: AsyncIterator[Event]) -> web.StreamResponse:
        """Answer with these events, until they end or nobody reads them. What `events` raises at first is raised."""
        task = asyncio.current_task()
        assert task is not None, "a handler is a task"
        self._open.add(task)
        try:
            with self._limit.hold():
                return await _serve(request, _Upcoming(events, self._slices))
        finally:
            self._open.discard(task)

    async def close(self, _: web.Application) -> None:
        """The node leaves: streams must not hold it up."""
        for task in self._open:
            task.cancel()


async def _serve(request: web.Request, upcoming: _Upcoming) -> web.StreamResponse:
    response = web.StreamResponse(headers=HEADERS)
    try:
        first = await upcoming.wait(FIRST_EVENT_S)
        await response.prepare(request)
        with contextlib.suppress(ConnectionError):
            await write_piece(request, response, first)
            while not upcoming.ended:
                await write_piece(request, response, await upcoming.wait(HEARTBEAT_S))
    finally:
        await upcoming.close()
    return response


class _Upcoming:
    """The next event, waited for in pieces of time."""

    def __init__(self, events: AsyncIterator[Event], slices: TimeSlices) -> None:
        self._events = events
        self._slices = slices
        self._next: asyncio.Task[Event | None] | None = None
        self.ended = False

    async def wait(self, seconds: float) -> bytes:
        """The next event as it is sent; a heartbeat when none came in time; nothing at the end."""
        if self._next is None:
            self._next = asyncio.create_task(self._take())
        done, _ = await asyncio.wait([self._next], timeout=seconds)
        if not done:
            return HEARTBEAT
        event = self._next.result()
        self._next = None
        self.ended = event is None
        return b"" if event is None else encoded(event)

    async def _take(self) -> Event | None:
        return await self._slices.run(anext(self._events, None))

    async def close(self) -> None:
        if self._next is not None:
            self._next.cancel()
            with contextlib.suppress(asyncio.CancelledError, Exception):
                await self._next
        aclose = getattr(self._events, "aclose", None)
        if aclose is not None:
            await aclose()
