"""Wait after status 429. A large apply can exceed a node's `requests_per_s`, and must slow down instead of failing."""

from __future__ import annotations

import asyncio

import httpx

from horae_sdk import AsyncPool

THROTTLED_RETRIES = 3
THROTTLED_WAIT_S = 1.0


class ThrottledPool(AsyncPool):
    """The SDK's pool, with retries for status 429 only. The client's `retry_s` would also wait for dead nodes."""

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        for _ in range(THROTTLED_RETRIES):
            response = await super().handle_async_request(request)
            if response.status_code != httpx.codes.TOO_MANY_REQUESTS:
                return response
            await response.aclose()
            await asyncio.sleep(THROTTLED_WAIT_S)
        return await super().handle_async_request(request)
