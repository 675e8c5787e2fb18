"""Send notification webhooks, under the same egress rules as HTTP targets."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

import aiohttp
from aiohttp.abc import AbstractResolver

from executor.http.egress import EgressRules
from executor.http.errors import describe_error, describe_status
from executor.http.session import open_session
from executor.http.urls import parse_url, split_credentials

TIMEOUT_S = 10.0
"""Time limit for a delivery, from the DNS lookup until the response headers arrive."""
CONNECTIONS_MAX = 64


class WebhookSender:
    """Sends webhooks on its own connections. It can be created outside an event loop, but must be used in only one."""

    def __init__(
        self,
        *,
        allow_link_local: bool = False,
        timeout_s: float = TIMEOUT_S,
        resolver: AbstractResolver | None = None,
        rules: EgressRules | None = None,
    ) -> None:
        self._rules = rules or EgressRules(allow_link_local=allow_link_local)
        self._timeout_s = timeout_s
        self._resolver = resolver
        self._session: aiohttp.ClientSession | None = None

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        """POST `body`. Return None after a 2xx response, otherwise a one-line reason. Redirects are not followed."""
        try:
            async with asyncio.timeout(self._timeout_s) as limit:
                return await self._post(url, body, headers)
        # An unexpected library error must fail the delivery, not the node.
        except Exception as error:
            return f"no response within {self._timeout_s:g} s" if limit.expired() else describe_error(error)

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    async def _post(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        address, authorization = split_credentials(parse_url(url))
        # The response body is never read, so its size does not matter.
        async with self._open_session().post(
            address, data=body, headers={**headers, **authorization}, allow_redirects=False
        ) as response:
            return None if 200 <= response.status < 300 else describe_status(response)

    def _open_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = open_session(self._rules, self._resolver, limit=CONNECTIONS_MAX, force_close=True)
        return self._session
