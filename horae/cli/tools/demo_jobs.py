"""The demo's sample jobs and the HTTP servers that they call."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from aiohttp import web

FLAKY_FAILS = 0.4
"""Probability that the flaky endpoint fails: high enough to show retries, low enough that few runs die."""
SLOW_S = 4.5
"""Response delay of the slow endpoint. It exceeds its job's period, so that the demo shows skipped ticks."""
REPORT_S = 1.5
"""Response delay for the job `broken`. Doubling its timeout, as `horae job explain` suggests, repairs the job."""
FIRST_OUTAGE_AFTER_S, OUTAGE_S, BETWEEN_OUTAGES_S = 6.0, 10.0, 50.0
"""Timetable of the server that the job `outage` calls."""


def sink_application(rng: random.Random) -> web.Application:
    """Return an HTTP target with an immediate, a flaky and two slow endpoints."""

    async def hello(request: web.Request) -> web.Response:
        run_id, attempt = request.headers.get("Horae-Run-Id", "?"), request.headers.get("Horae-Attempt", "?")
        return web.Response(text=f"hello, run {run_id}, attempt {attempt}\n")

    async def flaky(request: web.Request) -> web.Response:
        if rng.random() < FLAKY_FAILS:
            return web.Response(status=500, text="simulated failure\n")
        return web.Response(text="ok\n")

    async def slow(request: web.Request) -> web.Response:
        await asyncio.sleep(SLOW_S)
        return web.Response(text="done\n")

    async def report(request: web.Request) -> web.Response:
        await asyncio.sleep(REPORT_S)
        return web.Response(text="report sent\n")

    app = web.Application()
    app.add_routes(web.post(f"/{handler.__name__}", handler) for handler in (hello, flaky, slow, report))
    return app


@contextmanager
def reserve_port() -> Iterator[int]:
    """Yield a free loopback port for `serve_sink`. It stays reserved, and refuses connections, between servers."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]


@asynccontextmanager
async def serve_sink(port: int) -> AsyncIterator[None]:
    """Serve the sink on a loopback port."""
    runner = web.AppRunner(sink_application(random.Random()), access_log=None, shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        yield
    finally:
        await runner.cleanup()


async def serve_with_outages(port: int, on_change: Callable[[str], None]) -> None:
    """Start and stop a sink until cancelled. `on_change` gets a message when an outage begins or ends."""
    up_s = FIRST_OUTAGE_AFTER_S
    while True:
        async with serve_sink(port):
            await asyncio.sleep(up_s)
        on_change(f"the target of job outage is down for {OUTAGE_S:g} s; its runs wait and use no retries")
        await asyncio.sleep(OUTAGE_S)
        on_change("the target of job outage is back; its waiting runs catch up")
        up_s = BETWEEN_OUTAGES_S


def sample_jobs(steady_port: int, outage_port: int) -> list[dict[str, Any]]:
    """Return request bodies for POST /v1/jobs that target the sinks on these ports."""

    def callback(path: str, port: int = steady_port) -> dict[str, str]:
        return {"type": "http", "url": f"http://127.0.0.1:{port}/{path}"}

    return [
        {"name": "hello", "schedule": "@every 2s", "target": callback("hello"), "args": {"greeting": "hello"}},
        {"name": "flaky", "schedule": "@every 5s", "target": callback("flaky"), "max_retries": 4, "backoff_base_s": 1},
        {"name": "slow", "schedule": "@every 3s", "target": callback("slow"), "overlap_policy": "skip"},
        {"name": "broken", "schedule": "@every 4s", "target": callback("report"), "timeout_s": 1, "max_retries": 0},
        {"name": "outage", "schedule": "@every 2s", "target": callback("hello", outage_port), "max_retries": 0},
        {"name": "nightly", "schedule": "0 2 * * *", "tz": "Europe/Berlin", "target": {"type": "noop"}},
    ]
