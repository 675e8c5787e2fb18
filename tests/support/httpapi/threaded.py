"""A Backend served from its own thread, for synchronous tests and for code that runs its own event loop."""

import asyncio
import inspect
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.support.httpapi.backend import Backend, open_backend


class BlockingProxy:
    """A proxy that runs an object's methods, async or not, in another thread's event loop and waits for the result."""

    def __init__(self, target: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._target, self._loop = target, loop

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._target, name)
        if not callable(member):
            return member

        async def call(*args: Any, **kwargs: Any) -> Any:
            result = member(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

        return lambda *args, **kwargs: asyncio.run_coroutine_threadsafe(call(*args, **kwargs), self._loop).result(30)


@dataclass
class Server:
    """A running node. The methods of `backend` may be called from any other thread, without `await`."""

    backend: Any
    address: str


@contextmanager
def serve_in_thread(create_app: Callable[[Backend], web.Application] = Backend.app) -> Iterator[Server]:
    """Serve a new backend until the block ends."""
    with open_backend() as backend, asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        loop = runner.get_loop()
        thread = threading.Thread(target=loop.run_forever, daemon=True)
        thread.start()
        http = BlockingProxy(TestServer(create_app(backend)), loop)
        try:
            http.start_server(shutdown_timeout=0.1)
            yield Server(BlockingProxy(backend, loop), f"http://127.0.0.1:{http.port}")
        finally:
            http.close()
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
