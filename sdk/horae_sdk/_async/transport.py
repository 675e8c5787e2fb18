"""The loop that sends a request until a node gives a conclusive response."""

import asyncio
import base64
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager

import httpx

from horae_sdk._async.pool import AsyncPool
from horae_sdk._failover import Timeouts, Tries, network_error
from horae_sdk._requests import encode_headers
from horae_sdk.errors import BadArgument, NotFound

CLUSTER_ID_HEADER = "Horae-Cluster-Id"
STREAM_SILENCE_S = 45.0
"""A stream that delivers nothing for this long, not even a heartbeat, counts as broken."""
TRUSTED_S = 0.1
"""Time after a response during which a node is not probed."""


class AsyncTransport:
    """A sender that fails over between addresses and prefers the one that responded last."""

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        timeout_s: float,
        retry_s: float,
        deadline_s: float,
        token: str,
        cluster_id: str,
        tls: ssl.SSLContext | None,
        custom: httpx.AsyncBaseTransport | None,
    ) -> None:
        self.addresses = tuple(addresses)
        self.cluster_id = cluster_id
        self._timeout_s = timeout_s
        self._retry_s = retry_s
        self._trusted_until: dict[str, float] = {}
        self._deadline_s = deadline_s
        self._pool = custom or AsyncPool(addresses, tls)
        self._owns_pool = custom is None
        self._headers = encode_headers(
            {"User-Agent": "horae"} | ({"Authorization": f"Bearer {token}"} if token else {})
        )

    async def aclose(self) -> None:
        """Close the idle connections now, and the others when their requests end."""
        if self._owns_pool:
            await self._pool.aclose()

    async def send(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        content: bytes | None = None,
        *,
        repeatable: bool = True,
        retry: bool = True,
        expected_s: float | None = None,
        on_headers: Callable[[Mapping[str, str]], None] = lambda headers: None,
    ) -> bytes:
        """Send a request and return the body of the first conclusive response. Raises ClientError.

        The body is empty if a DELETE finds that an earlier try has deleted the object. `on_headers` receives the
        headers of a successful response.

        `expected_s` is 0 for a request that a healthy node answers at once, or the wait of a long poll, which extends
        the time limits. A node that stays silent beyond it is left early. Pass it for a write only if an abandoned try
        cannot undo a later write.
        """
        retry_s = self._retry_s if retry else 0
        timeout_s, deadline_s = self._timeout_s + (expected_s or 0), self._deadline_s + (expected_s or 0)
        tries = Tries(
            self.addresses, read_only=method == "GET", repeatable=repeatable, retry_s=retry_s, deadline_s=deadline_s
        )
        for address, wait_s in tries:
            if wait_s:
                await asyncio.sleep(wait_s)
            if expected_s is None and tries.may_leave() and not await self._responds(address, tries):
                continue
            timeouts = tries.timeouts(timeout_s, expected_s)
            try:
                async with self._open(method, address + target, headers, content, timeouts) as response:
                    body = await self._read(response, timeouts)
            except httpx.RequestError as error:
                tries.failed(address, error, timeouts.silence_s)
                self._avoid_silent(tries)
                continue
            if response.is_success:
                self._prefer(address)
                on_headers(response.headers)
                return body
            if rejection := tries.rejected(address, response, body):
                self._prefer(address)
                if method == "DELETE" and isinstance(rejection, NotFound) and not tries.definite:
                    return b""
                raise rejection
        raise tries.error()

    async def stream(self, target: str, headers: Mapping[str, str], *, retry: bool = True) -> AsyncGenerator[bytes]:
        """Yield the response body of a GET request. Raises ClientError. A stream is not retried once it has started."""
        tries = Tries(self.addresses, read_only=True, repeatable=True, retry_s=self._retry_s if retry else 0)
        for address, wait_s in tries:
            if wait_s:
                await asyncio.sleep(wait_s)
            started, timeouts = False, tries.timeouts(STREAM_SILENCE_S)
            try:
                async with self._open("GET", address + target, headers, None, timeouts) as response:
                    if response.is_success:
                        self._prefer(address)
                        async for chunk in response.aiter_bytes():
                            started = True
                            yield chunk
                        return
                    if rejection := tries.rejected(address, response, await self._read(response, timeouts)):
                        raise rejection
            except httpx.RequestError as error:
                if started:
                    raise network_error(address, error, read_only=True, timeout_s=STREAM_SILENCE_S) from None
                tries.failed(address, error, STREAM_SILENCE_S)
        raise tries.error()

    async def _responds(self, address: str, tries: Tries) -> bool:
        """Return False if a node is frozen. This precedes a request that cannot be abandoned once it is sent."""
        if len(self.addresses) == 1 or time.monotonic() < self._trusted_until.get(address, 0.0):
            return True
        timeouts = tries.timeouts(self._timeout_s, 0)
        try:
            async with self._open("GET", address + "/healthz", {}, None, timeouts) as response:
                await self._read(response, timeouts)
        except httpx.RequestError as error:
            tries.failed(address, error, timeouts.silence_s, is_probe=True)
            self._avoid_silent(tries)
            return False
        return True

    def _avoid_silent(self, tries: Tries) -> None:
        """Make the next call start elsewhere, even if this one runs out of time."""
        self.addresses = tuple(sorted(self.addresses, key=tries.silent.__contains__))

    def _prefer(self, address: str) -> None:
        self._trusted_until[address] = time.monotonic() + TRUSTED_S
        if address != self.addresses[0]:
            self.addresses = (address, *(other for other in self.addresses if other != address))

    async def _read(self, response: httpx.Response, timeouts: Timeouts) -> bytes:
        """Read a body. httpx limits only the time between two chunks."""
        deadline = min(time.monotonic() + self._timeout_s, timeouts.deadline)
        chunks = []
        async for chunk in response.aiter_bytes():
            chunks.append(chunk)
            if time.monotonic() > deadline:
                raise httpx.ReadTimeout("")
        return b"".join(chunks)

    @asynccontextmanager
    async def _open(
        self, method: str, url: str, headers: Mapping[str, str], content: bytes | None, timeouts: Timeouts
    ) -> AsyncIterator[httpx.Response]:
        sent = self._headers | encode_headers(headers)
        if self.cluster_id:
            sent |= encode_headers({CLUSTER_ID_HEADER: self.cluster_id})
        try:
            request = httpx.Request(method, url, headers=sent, content=content, extensions={"timeout": timeouts})
        except httpx.InvalidURL as error:
            raise BadArgument(f"A name or filter cannot be sent: {error}") from None
        if request.url.userinfo:
            credentials = base64.b64encode(f"{request.url.username}:{request.url.password}".encode())
            request.headers.setdefault("Authorization", f"Basic {credentials.decode()}")
        async with aclosing(await self._pool.handle_async_request(request)) as opened:
            if not self.cluster_id and opened.is_success:
                self.cluster_id = opened.headers.get(CLUSTER_ID_HEADER, "")
            yield opened
