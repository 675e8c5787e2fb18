"""One node's API over HTTP, as far as all calls are alike: what is asked, what is answered, and what refusals mean."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import aiohttp
import msgspec

from chaos.workload.requests import NodeUnreachable
from node.interface import HoraeError

CONNECT_S = 3.0
Json = dict[str, Any]


class Answered(HoraeError):
    """A node's refusal, as its problem document says it."""

    def __init__(self, status: int, problem: Mapping[str, Any]) -> None:
        super().__init__(str(problem.get("detail") or problem.get("title") or status))
        self.status = status
        self.definite = problem.get("outcome") == "definite"


class NodeHttp:
    """Where a node is asked. `ask` may raise NodeUnreachable or a HoraeError."""

    def __init__(self, session: aiohttp.ClientSession, url: str, token: str | None = None) -> None:
        """`token` overrides the session's own."""
        self._token = token
        self._session = session
        self._url = url

    async def ask(
        self, method: str, path: str, *, key: str | None = None, body: object = None
    ) -> tuple[Any, Mapping[str, str]]:
        sent = {"Content-Type": "application/json"} if body is not None else {}
        sent |= {"Idempotency-Key": key} if key is not None else {}
        return await self.send(method, path, None if body is None else msgspec.json.encode(body), sent)

    async def send(
        self, method: str, path: str, data: bytes | None, headers: dict[str, str]
    ) -> tuple[Any, Mapping[str, str]]:
        """Send a raw body; return the decoded JSON response (None if it is not JSON) and its headers."""
        sent = headers if self._token is None else headers | {"Authorization": f"Bearer {self._token}"}
        sends: list[None] = []
        try:
            async with self._session.request(
                method, self._url + path, data=data, headers=sent, trace_request_ctx=sends
            ) as response:
                content = await response.read()
        except aiohttp.ClientConnectorError:
            raise NodeUnreachable(definite=not sends) from None
        except (aiohttp.ClientError, OSError):
            raise NodeUnreachable(definite=False) from None
        if response.status >= 300:
            raise Answered(response.status, _decoded(content) or {})
        return _decoded(content), response.headers


def open_session() -> aiohttp.ClientSession:
    """What NodeHttp asks with: a connection a request, and each time that one leaves is noted. aiohttp repeats a PUT or
    DELETE whose connection broke by itself, and would hide that the first may have been done."""

    async def note(session: aiohttp.ClientSession, context: Any, sent: aiohttp.TraceRequestHeadersSentParams) -> None:
        if context.trace_request_ctx is not None:
            context.trace_request_ctx.append(None)

    trace = aiohttp.TraceConfig()
    trace.on_request_headers_sent.append(note)
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(force_close=True, limit=0),
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S),
        trace_configs=[trace],
    )


def unix_ms(text: str | None) -> int | None:
    """RFC 3339 as the API writes it."""
    return None if text is None else round(msgspec.convert(text, datetime).timestamp() * 1000)


def _decoded(content: bytes) -> Any:
    try:
        return msgspec.json.decode(content) if content else None
    except msgspec.DecodeError:
        return None


def instant_text(at_ms: int) -> str:
    """As the API reads it."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds")
