"""HTTP requests to one node. Each failure says whether the request may still have taken effect."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import aiohttp
import msgspec

from chaos.workload.requests import NodeUnreachable
from node.interface.errors import HoraeError
from node.launcher.client import NodeClient

CONNECT_S = 3.0
Json = dict[str, Any]


class ErrorResponse(HoraeError):
    """An error response from a node, built from its problem document."""

    def __init__(self, status: int, problem: Mapping[str, Any]) -> None:
        super().__init__(str(problem.get("detail") or problem.get("title") or status))
        self.status = status
        self.definite = problem.get("outcome") == "definite"


class NodeHttp(NodeClient):
    """A client for one node, whose errors say whether the request may still have taken effect."""

    def __init__(self, session: aiohttp.ClientSession, url: str, token: str | None = None) -> None:
        """Use `token`, if given, instead of the session's."""
        super().__init__(session, url)
        self._token = token

    async def request(
        self,
        method: str,
        path: str,
        *,
        key: str | None = None,
        body: object = None,
        headers: dict[str, str] | None = None,
    ) -> tuple[Any, Mapping[str, str]]:
        """Send `body`, as JSON unless it is bytes, and return the decoded response and its headers.

        `key` is the idempotency key. Raises NodeUnreachable or ErrorResponse.
        """
        sent = {"Content-Type": "application/json"} if body is not None else {}
        sent |= {"Idempotency-Key": key} if key is not None else {}
        sent |= {"Authorization": f"Bearer {self._token}"} if self._token is not None else {}
        data = body if body is None or isinstance(body, bytes) else msgspec.json.encode(body)
        sends: list[None] = []
        try:
            response = await self.send(method, path, data=data, headers=sent | (headers or {}), trace_request_ctx=sends)
        except aiohttp.ClientConnectorError:
            raise NodeUnreachable(definite=not sends) from None
        except (aiohttp.ClientError, OSError):
            raise NodeUnreachable(definite=False) from None
        if response.status >= 300:
            raise ErrorResponse(response.status, response.json())
        return response.json(), response.headers


def open_session() -> aiohttp.ClientSession:
    """Return a session that uses one connection per request and counts how often each request is sent.

    aiohttp silently retries a PUT or DELETE whose connection broke. A count above one means that an earlier try may
    have been applied.
    """

    async def count_send(
        session: aiohttp.ClientSession, context: Any, sent: aiohttp.TraceRequestHeadersSentParams
    ) -> None:
        if context.trace_request_ctx is not None:
            context.trace_request_ctx.append(None)

    trace = aiohttp.TraceConfig()
    trace.on_request_headers_sent.append(count_send)
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(force_close=True, limit=0),
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S),
        trace_configs=[trace],
    )


def unix_ms(text: str | None) -> int | None:
    """Convert an RFC 3339 timestamp to Unix milliseconds."""
    return None if text is None else round(msgspec.convert(text, datetime).timestamp() * 1000)


def format_instant(at_ms: int) -> str:
    """Convert Unix milliseconds to an RFC 3339 timestamp."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds")
