"""A recording HTTP target."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget


class Sink:
    """An HTTP target that records request headers and responds with `status` once `may_respond` is set."""

    def __init__(self) -> None:
        self.status = 200
        self.headers: dict[str, str] = {}
        self.seen: list[dict[str, str]] = []
        self.bodies: list[bytes] = []
        self.arrived = asyncio.Event()
        self.may_respond = asyncio.Event()
        self.may_respond.set()
        self.url = ""

    async def handle(self, request: web.Request) -> web.Response:
        self.seen.append(dict(request.headers))
        self.arrived.set()
        self.bodies.append(await request.read())
        await self.may_respond.wait()
        return web.Response(status=self.status, headers=self.headers, text="done")

    def job_request(self, name: str = "a", **fields: object) -> JobRequest:
        body = {"name": name, "schedule": "@every 1h", "target": HttpTarget(url=self.url)} | fields
        return JobRequest(**body)  # type: ignore[arg-type]


@pytest.fixture
async def sink() -> AsyncIterator[Sink]:
    created = Sink()
    app = web.Application()
    app.router.add_post("/hook", created.handle)
    async with TestServer(app) as server:
        created.url = str(server.make_url("/hook"))
        yield created
        created.may_respond.set()
