"""One node asks another in the name of a client: for what only that node has, or only it may do.

The request that is sent on carries FORWARDED_HEADER, and a node that receives that header never sends it further, so no
loop can form.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Mapping

import aiohttp
import msgspec
from aiohttp import web

from httpapi.wire.problem import PeerFellSilent, PeerUnreachable
from node.interface import CALLER, NotFound

FORWARDED_HEADER = "Horae-Forwarded-By"
PEER_TIMEOUT_S = 10.0
PEER_SILENCE_S = 45.0
"""A stream in which nothing came for so long, not even a heartbeat, is broken: three of those have been missed."""
PROBLEM_BYTES_MAX = 16 * 1024
"""Of a problem document that is read."""
PEER_BYTES_MAX = 16 * 1024 * 1024
"""The most that is taken from another node; far above what the log of an attempt may keep."""


class Peers:
    """The other nodes, as they are called from here. `node` is this one; `tls` is how others prove who they are, if
    the nodes of this cluster speak TLS."""

    def __init__(self, node: str, tls: ssl.SSLContext | None = None) -> None:
        self.node = node
        self._tls = tls

    async def ask(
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
        """The answer of the node at that 'host:port' as ours: its body, its status, its content type, and those
        headers. `body` is JSON. Raises PeerUnreachable with the text `unreachable`."""
        headers = self._in_the_name_of_the_caller()
        if body is not None:
            headers["Content-Type"] = "application/json"
        try:
            # A session for each: people ask, and seldom; a kept connection would need an owner that closes it.
            async with (
                self._session(aiohttp.ClientTimeout(total=PEER_TIMEOUT_S)) as session,
                session.request(
                    method, self._url(address, path), params=params, data=body, headers=headers, allow_redirects=False
                ) as answer,
            ):
                return await _passed_on(answer, kept_headers)
        except (TimeoutError, aiohttp.ClientError, ValueError) as fault:
            raise (PeerUnreachable if method == "GET" else PeerFellSilent)(_said(unreachable, fault)) from fault

    async def stream(
        self, address: str, path: str, *, unreachable: str, params: Mapping[str, str], headers: Mapping[str, str]
    ) -> AsyncIterator[bytes]:
        """What the node sends for as long as it does. Raises PeerUnreachable with the text `unreachable` when it does
        not answer, or stops before the end, and NotFound with that node's words."""
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=PEER_TIMEOUT_S, sock_read=PEER_SILENCE_S)
        sent = self._in_the_name_of_the_caller() | dict(headers)
        try:
            async with (
                self._session(timeout) as session,
                session.get(self._url(address, path), params=params, headers=sent, allow_redirects=False) as answer,
            ):
                if answer.status == 404:
                    raise NotFound(await _detail(answer))
                if answer.status != 200:
                    raise PeerUnreachable(unreachable)
                async for chunk in answer.content.iter_any():
                    yield chunk
        except (TimeoutError, aiohttp.ClientError) as fault:
            raise PeerUnreachable(_said(unreachable, fault)) from fault

    def _url(self, address: str, path: str) -> str:
        return f"{'http' if self._tls is None else 'https'}://{address}{path}"

    def _session(self, timeout: aiohttp.ClientTimeout) -> aiohttp.ClientSession:
        connector = None if self._tls is None else aiohttp.TCPConnector(ssl=self._tls)
        return aiohttp.ClientSession(connector=connector, timeout=timeout, auto_decompress=False)

    def _in_the_name_of_the_caller(self) -> dict[str, str]:
        """What the caller showed goes along, and the other node judges by it anew: no node takes another's word for who
        somebody is, so nobody gains anything by sending these headers himself."""
        caller = CALLER.get()
        shown = {} if caller is None or caller.credential is None else {"Authorization": caller.credential}
        return {FORWARDED_HEADER: self.node} | shown


def _said(unreachable: str, fault: Exception) -> str:
    """A certificate that is not accepted does not mend itself."""
    if isinstance(fault, aiohttp.ClientConnectorCertificateError):
        return f"{unreachable.removesuffix('.')}: its certificate is not accepted here (--tls-ca)."
    return unreachable


async def _detail(answer: aiohttp.ClientResponse) -> str | None:
    """What a problem document says."""
    try:
        return str(msgspec.json.decode(await answer.content.read(PROBLEM_BYTES_MAX))["detail"])
    except (msgspec.DecodeError, KeyError, TypeError):
        return None


async def _passed_on(answer: aiohttp.ClientResponse, kept_headers: tuple[str, ...]) -> web.Response:
    body = bytearray()
    async for chunk in answer.content.iter_any():
        body += chunk
        if len(body) > PEER_BYTES_MAX:
            raise ValueError("more than an answer can hold")
    kept = {name: answer.headers[name] for name in kept_headers if name in answer.headers}
    kept["Content-Type"] = answer.headers.get("Content-Type", "application/octet-stream")
    return web.Response(body=bytes(body), status=answer.status, headers=kept)
