"""The HTTP server that the stored jobs call."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from aiohttp import web
from aiohttp.typedefs import Handler


@contextlib.asynccontextmanager
async def serving(address: str, handler: Handler) -> AsyncIterator[None]:
    """Answer every request to HOST:PORT with `handler`. Raises OSError if the address is in use."""
    host, _, port = address.partition(":")
    application = web.Application()
    application.router.add_route("*", "/{path:.*}", handler)
    runner = web.AppRunner(application, access_log=None, handler_cancellation=True, shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, host, int(port)).start()
        yield
    finally:
        await runner.cleanup()


class Receiver:
    """A target whose path selects its behaviour."""

    def __init__(self) -> None:
        self.completion_tokens: dict[str, str] = {}
        """The tokens with which the runs that called /async can be completed, by run ID."""
        self.refused_notifications: set[str] = set()
        """The IDs of the notifications to /notify, which all stay pending."""

    async def answer(self, request: web.Request) -> web.Response:
        match request.path:
            case "/fail":
                return web.Response(status=500, text="the ledger is locked")
            case "/busy":
                return web.Response(status=429)
            case "/hang":
                await asyncio.Event().wait()
            case "/async":
                self.completion_tokens[request.headers["Horae-Run-Id"]] = request.headers["Horae-Completion-Token"]
                return web.Response(status=202, headers={"Horae-Completion": "async"})
            case "/notify":
                self.refused_notifications.add(request.headers["webhook-id"])
                return web.Response(status=503)
        return web.Response(text=f"done: {request.headers.get('Horae-Run-Id')}")
