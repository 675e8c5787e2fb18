"""A reader of server-sent events."""

import asyncio

from aiohttp import ClientResponse

from httpapi.formats.sse import Event, read_events

WAIT_S = 10.0


class EventReader:
    """The events of one response, without heartbeats."""

    def __init__(self, response: ClientResponse) -> None:
        assert (response.status, response.content_type) == (200, "text/event-stream")
        self._events = read_events(response.content.iter_any())

    async def next(self) -> Event:
        async with asyncio.timeout(WAIT_S):
            while (event := await anext(self._events)) is None:
                pass
        return event

    async def until(self, name: str) -> list[Event]:
        """Return the events up to and including the next one with this name."""
        events = [await self.next()]
        while events[-1].name != name:
            events.append(await self.next())
        return events
