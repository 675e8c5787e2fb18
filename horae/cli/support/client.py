"""The CLI's variants of the SDK's client and pool."""

import asyncio
import ssl
from collections.abc import Callable, Sequence

import httpx

from horae_sdk import AsyncClient, AsyncPool
from node.base.exact_json import decode_exact

THROTTLED_FOR_S = 30.0
THROTTLED_WAIT_S = 1.0


class CliClient(AsyncClient):
    """A client that reads numbers as a node does, so that the node's own code can validate and compare its jobs."""

    _decode_json = staticmethod(decode_exact)


class ThrottledPool(AsyncPool):
    """The SDK's pool, with retries for status 429 only. The client's `retry_s` would also wait for dead nodes.

    A bulk change can exceed a node's `requests_per_s`, and must slow down instead of failing.
    `renew` returns the token for each request, so that a command can outlast a short-lived one.
    """

    def __init__(
        self, addresses: Sequence[str], tls: ssl.SSLContext | None = None, renew: Callable[[], str] | None = None
    ) -> None:
        super().__init__(addresses, tls)
        self._renew = renew

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if self._renew is not None:
            request.headers["Authorization"] = f"Bearer {self._renew()}"
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + THROTTLED_FOR_S
        while clock() < deadline_s:
            response = await super().handle_async_request(request)
            if response.status_code != httpx.codes.TOO_MANY_REQUESTS:
                return response
            await response.aclose()
            await asyncio.sleep(THROTTLED_WAIT_S)
        return await super().handle_async_request(request)
