"""Delays and lost responses between the browser and an in-process node."""

import asyncio
import threading

from aiohttp import web
from aiohttp.typedefs import Handler

from tests.support.browser.dev_node import wait_until

READS = ("/v1/jobs:preview", "/v1/changes:validate")


class Network:
    """A middleware that holds writes or loses their responses. Reads always pass."""

    def __init__(self) -> None:
        self.writes = 0
        self._responses_to_lose = 0
        self._is_open = threading.Event()
        self._is_open.set()

    def hold_writes(self) -> None:
        self._is_open.clear()

    def release(self) -> None:
        self._is_open.set()

    def lose_next_response(self) -> None:
        """Apply the next write, and answer as a proxy does whose connection to the node has broken."""
        self._responses_to_lose += 1

    def wait_for_writes(self, count: int) -> None:
        wait_until(f"{count} writes have arrived", lambda: self.writes >= count, 30, lambda: f"{self.writes} arrived")

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" or request.path in READS:
            return await handler(request)
        self.writes += 1
        await asyncio.to_thread(self._is_open.wait)
        response = await handler(request)
        if not self._responses_to_lose:
            return response
        self._responses_to_lose -= 1
        return web.Response(status=502, text="Bad Gateway")
