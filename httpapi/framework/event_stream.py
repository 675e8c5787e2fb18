"""Server-sent event streams, with heartbeats.

A stream buffers at most one event beyond the socket buffer. A client that stops reading is disconnected, and can resume
from its last event ID.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from aiohttp import web

from httpapi.formats.problem import problem
from httpapi.formats.sse import HEARTBEAT, Event, encoded
from httpapi.framework.respond import write_chunk
from node.interface.errors import HoraeError
from node.interface.shared_limit import SharedLimit

STREAMS_MAX = 512
"""Concurrent streams on a node. Further requests get 429. Each log stream polls the state twice a second."""
HEARTBEAT_S = 15.0
"""Well below the 60 s idle timeout that proxies commonly use."""
FIRST_EVENT_S = 1.0
"""Time to wait for the first event before sending headers. Errors until then are normal error responses."""
HEADERS = {"Content-Type": "text/event-stream; charset=utf-8", "Cache-Control": "no-cache", "X-Accel-Buffering": "no"}


class EventStreams:
    """The open streams of a node."""

    def __init__(self) -> None:
        self._limit = SharedLimit("open streams", STREAMS_MAX)
        self._open: set[asyncio.Task[object]] = set()

    async def serve(self, request: web.Request, events: AsyncIterator[Event]) -> web.StreamResponse:
        """Stream `events` until they end or the client disconnects.

        An early error from `events` is raised. A later one ends the stream with an `error` event.
        """
        task = asyncio.current_task()
        assert task is not None, "a handler is a task"
        self._open.add(task)
        try:
            with self._limit.hold():
                return await _serve(request, _EventSource(events))
        finally:
            self._open.discard(task)

    async def close(self, _: web.Application) -> None:
        """Cancel all streams, so that they do not delay shutdown."""
        for task in self._open:
            task.cancel()


STREAMS = web.AppKey("streams", EventStreams)


async def _serve(request: web.Request, source: _EventSource) -> web.StreamResponse:
    response = web.StreamResponse(headers=HEADERS)
    try:
        first = await source.wait(FIRST_EVENT_S)
        await response.prepare(request)
        with contextlib.suppress(ConnectionError):
            await write_chunk(request, response, first)
            try:
                while not source.ended:
                    await write_chunk(request, response, await source.wait(HEARTBEAT_S))
            except HoraeError as error:  # too late for an error status
                await write_chunk(request, response, encoded(Event(name="error", data=problem(error, write=False))))
    finally:
        await source.close()
    return response


class _EventSource:
    """An event iterator that can be awaited with a timeout without being cancelled."""

    def __init__(self, events: AsyncIterator[Event]) -> None:
        self._events = events
        self._next: asyncio.Task[Event | None] | None = None
        self.ended = False

    async def wait(self, seconds: float) -> bytes:
        """Return the next encoded event, a heartbeat after `seconds`, or empty bytes at the end."""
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
        return await anext(self._events, None)

    async def close(self) -> None:
        if self._next is not None:
            self._next.cancel()
            with contextlib.suppress(asyncio.CancelledError, Exception):
                await self._next
        aclose = getattr(self._events, "aclose", None)
        if aclose is not None:
            await aclose()
