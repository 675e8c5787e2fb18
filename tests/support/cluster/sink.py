"""A recording HTTP target that runs in the test process."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

from aiohttp import web

Responder = Callable[["RecordedRequest"], Awaitable[int]]


@dataclass(frozen=True, kw_only=True)
class RecordedRequest:
    """A request received by the target. `arrived_s` is in Unix seconds."""

    path: str
    run_id: str
    job_id: str
    attempt: int
    token: int
    due_at: str
    idempotency_key: str
    callback_url: str
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    body: bytes = field(default=b"", repr=False)
    completion_token: str
    arrived_s: float


async def respond_ok(request: RecordedRequest) -> int:
    return 200


class Sink:
    """A target that appends each request to `requests`, then responds with the status that `respond` returns."""

    def __init__(self) -> None:
        self.requests: list[RecordedRequest] = []
        self.respond: Responder = respond_ok
        self.headers: dict[str, str] = {}
        """Headers added to every response."""
        self.arrived = asyncio.Event()
        self._runner: web.AppRunner | None = None
        self.url = ""

    async def open(self, port: int = 0) -> None:
        app = web.Application()
        app.router.add_post("/{path:.*}", self._handle)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", port).start()
        self.url = f"http://127.0.0.1:{self._runner.addresses[0][1]}"

    async def close(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()

    async def wait_count(self, count: int, timeout_s: float) -> None:
        """Wait until `count` requests have arrived."""
        async with asyncio.timeout(timeout_s):
            while len(self.requests) < count:
                self.arrived.clear()
                await self.arrived.wait()

    async def _handle(self, incoming: web.Request) -> web.Response:
        headers = incoming.headers
        request = RecordedRequest(
            path=incoming.match_info["path"],
            run_id=headers["Horae-Run-Id"],
            job_id=headers["Horae-Job-Id"],
            attempt=int(headers["Horae-Attempt"]),
            token=int(headers["Horae-Fence-Token"]),
            due_at=headers["Horae-Due-At"],
            idempotency_key=headers["Idempotency-Key"],
            callback_url=headers.get("Horae-Callback-Url", ""),
            completion_token=headers.get("Horae-Completion-Token", ""),
            headers=dict(headers),
            arrived_s=time.time(),
            body=await incoming.read(),
        )
        self.requests.append(request)
        self.arrived.set()
        status = await self.respond(request)
        return web.Response(status=status, headers=self.headers, text=f"request {len(self.requests)}")
