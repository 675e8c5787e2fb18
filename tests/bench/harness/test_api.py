"""Tests for the benchmark API client."""

import asyncio

import pytest
from aiohttp import web

from bench.harness.api import Api, Refused, spread


async def serve(handler: object) -> tuple[web.AppRunner, str]:
    app = web.Application()
    app.router.add_route("*", "/{tail:.*}", handler)  # type: ignore[arg-type]
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return runner, f"http://127.0.0.1:{runner.addresses[0][1]}"


async def test_call_retries_on_another_node() -> None:
    requests: list[str] = []

    async def unavailable(request: web.Request) -> web.Response:
        requests.append("a")
        return web.json_response({}, status=503)

    async def fine(request: web.Request) -> web.Response:
        requests.append("b")
        return web.json_response(await request.json(), status=201)

    (item, url_a), (two, url_b) = await serve(unavailable), await serve(fine)
    async with Api({"a": url_a, "b": url_b, "gone": "http://127.0.0.1:1"}) as api:
        assert await api.call("POST", "/v1/jobs", json={"x": 1}) == {"x": 1}
        assert requests == ["a", "b"]
        with pytest.raises(TimeoutError):
            await api.call("GET", "/", node="a", retry_for_s=0.05)
    await asyncio.gather(item.cleanup(), two.cleanup())


async def test_rejected_request_is_not_retried() -> None:
    requests = 0

    async def reject(request: web.Request) -> web.Response:
        nonlocal requests
        requests += 1
        return web.json_response({"title": "no"}, status=422)

    runner, url = await serve(reject)
    async with Api({"a": url}) as api:
        with pytest.raises(Refused, match=r"422.*no"):
            await api.call("POST", "/v1/jobs", json={})
    await runner.cleanup()
    assert requests == 1


async def test_pages_follows_cursors_to_the_end() -> None:
    async def page(request: web.Request) -> web.Response:
        start = int(request.query.get("cursor", "0"))
        return web.json_response({"items": [{"n": start}], "next_cursor": str(start + 1) if start < 2 else None})

    runner, url = await serve(page)
    async with Api({"a": url}) as api:
        assert await api.pages("/v1/jobs?limit=1") == [{"n": 0}, {"n": 1}, {"n": 2}]
    await runner.cleanup()


async def test_spread_preserves_order_and_limits_concurrency() -> None:
    in_progress = most = 0

    async def work(item: int) -> int:
        nonlocal in_progress, most
        in_progress += 1
        most = max(most, in_progress)
        await asyncio.sleep(0)
        in_progress -= 1
        return item * 2

    assert await spread(range(50), work, at_once=4) == [item * 2 for item in range(50)]
    assert most == 4
    assert await spread([], work) == []
