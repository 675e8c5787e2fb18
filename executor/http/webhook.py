"""Send notification webhooks, under the same egress rules as HTTP targets."""

import asyncio
from collections.abc import Mapping

from executor.base.resolver import Resolver
from executor.http.client import HttpClient
from executor.http.connection import Response
from executor.http.egress import EgressRules
from executor.http.errors import describe_error, describe_status
from executor.http.request import build_webhook
from executor.http.urls import endpoint_of

TIMEOUT_S = 10.0
"""Time limit for a delivery, from the DNS lookup until the response headers arrive."""
CONNECTIONS_MAX = 64


class WebhookSender:
    """Sends webhooks on its own connections. It can be created outside an event loop, but must be used in only one."""

    def __init__(
        self, *, timeout_s: float = TIMEOUT_S, resolver: Resolver | None = None, rules: EgressRules | None = None
    ) -> None:
        self._client = HttpClient(rules or EgressRules(), resolver, CONNECTIONS_MAX)
        self._timeout_s = timeout_s

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        """POST `body`. Return None after a 2xx response, otherwise a one-line reason. Redirects are not followed."""
        try:
            async with asyncio.timeout(self._timeout_s) as limit:
                return await self._post(url, body, headers)
        # An unexpected library error must fail the delivery, not the node.
        except Exception as error:
            return f"no response within {self._timeout_s:g} s" if limit.expired() else describe_error(error)

    async def close(self) -> None:
        await self._client.close()

    async def _post(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        address, request = build_webhook(url, body, headers)
        response = Response(None, skips_body=lambda _: True)  # so that its size does not matter
        await self._client.send(endpoint_of(address), request, response)
        return None if 200 <= response.status < 300 else describe_status(response, lambda: address)
