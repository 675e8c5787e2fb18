"""A scripted Docker Engine, for failures that a real one rarely shows."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from aiohttp import web

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


class FakeEngine:
    """An engine whose containers exit immediately with code 0 and the output `wrote`. Handlers in `handlers`, keyed by
    path suffix, take precedence.
    """

    def __init__(self, path: Path) -> None:
        self.path = str(path)
        self.api_version = "1.41"
        self.oldest_version = "1.24"
        self.wrote = b"\1\0\0\0\0\0\0\3hi\n"
        self.handlers: dict[str, Handler] = {}
        self.calls: list[str] = []
        self.called = asyncio.Event()
        self._runner: web.AppRunner | None = None

    async def open(self) -> None:
        app = web.Application()
        app.router.add_route("*", "/{tail:.*}", self._handle)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.UnixSite(self._runner, self.path).start()

    async def close(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        self.calls.append(f"{request.method} {request.path}")
        self.called.set()
        if (version := request.path.split("/")[1][1:])[0].isdigit() and not self._supports(version):
            return web.json_response({"message": f"client version {version} is not supported"}, status=400)
        for end, response in self.handlers.items():
            if request.path.endswith(end):
                return await response(request)
        return await self._usual(request)

    def _supports(self, version: str) -> bool:
        return self.oldest_version <= version <= self.api_version

    async def _usual(self, request: web.Request) -> web.StreamResponse:
        match request.path.rpartition("/")[2]:
            case "_ping":
                return web.Response(headers={"Api-Version": self.api_version})
            case "attach":
                return web.Response(body=self.wrote)
            case "wait":
                return web.json_response({"StatusCode": 0})
            case "json" if request.path.endswith("/containers/json"):
                return web.json_response([])
            case "json":
                return web.json_response({"Id": "sha256:1", "State": {"OOMKilled": False}})
            case _:
                return web.Response(status=204)


@asynccontextmanager
async def fake_engine(path: Path) -> AsyncIterator[FakeEngine]:
    engine = FakeEngine(path)
    await engine.open()
    yield engine
    await engine.close()


def responding(text: str, status: int = 200) -> Handler:
    async def response(request: web.Request) -> web.StreamResponse:
        return web.Response(text=text, status=status)

    return response


async def hanging(request: web.Request) -> web.StreamResponse:
    await asyncio.Event().wait()
    raise AssertionError("nobody ends it")


async def breaking_off(request: web.Request) -> web.StreamResponse:
    """Drop the connection during the call."""
    assert request.transport is not None
    request.transport.abort()
    return web.Response()
