"""Forward a client's request to another node, such as the leader or the node that has a run's log.

A forwarded request carries FORWARDED_HEADER and is never forwarded again, so loops are impossible.
"""

import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Mapping

import aiohttp
import msgspec
from aiohttp import web

from executor.base.aiohttp_resolver import CachingResolver
from executor.base.keepalive import keepalive_socket
from executor.base.output_limits import ATTEMPT_LOG_MIB_MAX, MIB
from httpapi.formats.problem import PeerResponseLost, PeerUnreachable
from node.interface.access import CALLER
from node.interface.errors import NotFound

FORWARDED_HEADER = "Horae-Forwarded-By"
ARCHIVE_PEER_PATH = "/internal/archive"
ARCHIVE_REQUEST_HEADER = "Horae-Archive-Request"
"""The request is in a header, because an unauthenticated client could hold request slots by sending bodies slowly."""
PEER_TIMEOUT_S = 10.0
PEER_SILENCE_S = 45.0
"""Idle timeout for a forwarded stream: three missed heartbeats."""
ARCHIVE_SILENCE_S = 120.0
"""Idle timeout for an archive request. A node responds to a copy request only when it has the whole file."""
PROBLEM_BYTES_MAX = 16 * 1024
"""Bytes read from another node's error response."""
PEER_BYTES_MAX = (ATTEMPT_LOG_MIB_MAX + 1) * MIB
"""Size limit for another node's response. Larger than any run log."""


class Peers:
    """An HTTP client for the other nodes. `node` is this node's ID; `tls` verifies them if the cluster uses TLS."""

    def __init__(self, node: str, tls: ssl.SSLContext | None = None) -> None:
        self.node = node
        self._tls = tls
        self._resolver = CachingResolver()

    async def request(
        self,
        method: str,
        address: str,
        path: str,
        *,
        unreachable: str,
        params: Mapping[str, str] | None = None,
        body: bytes | None = None,
        kept_headers: tuple[str, ...] = (),
    ) -> web.Response:
        """Forward a request to 'host:port' and return its status, body, content type and `kept_headers`.

        `body` is JSON. Raise PeerUnreachable with the message `unreachable` if the node does not respond.
        """
        headers = self._forwarding_headers()
        if body is not None:
            headers["Content-Type"] = "application/json"
        try:
            # Forwarding is rare, so each request has its own session and there is no pool to close.
            async with (
                self._session(aiohttp.ClientTimeout(total=PEER_TIMEOUT_S)) as session,
                session.request(
                    method, self._url(address, path), params=params, data=body, headers=headers, allow_redirects=False
                ) as response,
            ):
                return await _copy_response(response, kept_headers)
        except (TimeoutError, aiohttp.ClientError, ValueError) as error:
            raise (PeerUnreachable if method == "GET" else PeerResponseLost)(_message(unreachable, error)) from error

    async def stream(
        self, address: str, path: str, *, unreachable: str, params: Mapping[str, str], headers: Mapping[str, str]
    ) -> AsyncIterator[bytes]:
        """Yield the chunks of another node's streamed response.

        Raise PeerUnreachable with the message `unreachable` if the node does not respond or the stream breaks, and
        NotFound
        with the node's message for a 404.
        """
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=PEER_TIMEOUT_S, sock_read=PEER_SILENCE_S)
        sent = self._forwarding_headers() | dict(headers)
        try:
            async with (
                self._session(timeout) as session,
                session.get(self._url(address, path), params=params, headers=sent, allow_redirects=False) as response,
            ):
                if response.status == 404:
                    raise NotFound(await _problem_detail(response))
                if response.status != 200:
                    raise PeerUnreachable(unreachable)
                async for chunk in response.content.iter_any():
                    yield chunk
        except (TimeoutError, aiohttp.ClientError) as error:
            raise PeerUnreachable(_message(unreachable, error)) from error

    async def archive_request(self, address: str, signed: bytes) -> AsyncGenerator[bytes]:
        """Send a request of node/archive/peers.py and yield the response. Raise OSError."""
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=PEER_TIMEOUT_S, sock_read=ARCHIVE_SILENCE_S)
        sent = {ARCHIVE_REQUEST_HEADER: signed.hex()}
        try:
            async with (
                self._session(timeout) as session,
                session.get(self._url(address, ARCHIVE_PEER_PATH), headers=sent, allow_redirects=False) as response,
            ):
                if response.status != 200:
                    raise OSError(await _problem_detail(response) or f"HTTP status {response.status}")
                async for chunk in response.content.iter_any():
                    yield chunk
        except (TimeoutError, aiohttp.ClientError) as error:
            raise OSError(_message(f"no response from {address}", error)) from error

    def _url(self, address: str, path: str) -> str:
        return f"{'http' if self._tls is None else 'https'}://{address}{path}"

    def _session(self, timeout: aiohttp.ClientTimeout) -> aiohttp.ClientSession:
        connector = aiohttp.TCPConnector(
            ssl=self._tls or True, resolver=self._resolver, socket_factory=keepalive_socket
        )
        return aiohttp.ClientSession(connector=connector, timeout=timeout, auto_decompress=False)

    def _forwarding_headers(self) -> dict[str, str]:
        """Pass on the caller's own token. The other node authenticates it again, so forged headers gain nothing."""
        caller = CALLER.get()
        token = {} if caller is None or caller.credential is None else {"Authorization": caller.credential}
        return {FORWARDED_HEADER: self.node} | token


PEERS = web.AppKey("peers", Peers)


def _message(unreachable: str, error: Exception) -> str:
    """Return the `unreachable` message, adding the cause if it is a certificate error, which a retry cannot fix."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return f"{unreachable.removesuffix('.')}: its certificate is not trusted by this node (--tls-ca)."
    return unreachable


async def _problem_detail(response: aiohttp.ClientResponse) -> str | None:
    try:
        return str(msgspec.json.decode(await response.content.read(PROBLEM_BYTES_MAX))["detail"])
    except msgspec.DecodeError, KeyError, TypeError:
        return None


async def _copy_response(response: aiohttp.ClientResponse, kept_headers: tuple[str, ...]) -> web.Response:
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > PEER_BYTES_MAX:
            raise ValueError("the response is too large")
    kept = {name: response.headers[name] for name in kept_headers if name in response.headers}
    kept["Content-Type"] = response.headers.get("Content-Type", "application/octet-stream")
    return web.Response(body=bytes(body), status=response.status, headers=kept)
