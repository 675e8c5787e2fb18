"""The live run's HTTP session, its admin token, and its requests to one node."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import aiohttp
import msgspec

from chaos.workload.requests import NodeUnreachable
from node.interface.errors import HoraeError
from node.launcher.client import NodeClient
from node.launcher.process import run_horae

CONNECT_S = 3.0
LOGIN_TIMEOUT_S = 10.0


class LoginFailed(OSError):
    """No admin token could be created."""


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
        except aiohttp.ClientError, OSError:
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


async def log_in(session: aiohttp.ClientSession, url: str, secret_file: Path) -> None:
    """Create an admin token on the node at `url` and use it for all requests of `session`. Raises LoginFailed."""
    done = await run_horae("token", "bootstrap", "--cluster-secret-file", str(secret_file))
    if done.returncode:
        raise LoginFailed(f"horae token bootstrap: {done.stderr.strip()}")
    node = NodeHttp(session, url, done.stdout.strip())
    try:
        async with asyncio.timeout(LOGIN_TIMEOUT_S):
            created, _ = await node.request("POST", "/v1/tokens", body={"name": "chaos", "role": "admin"})
    except ErrorResponse as error:
        raise LoginFailed(f"cannot create a token at {url}: {error.status} {error}") from None
    except (NodeUnreachable, TimeoutError) as error:
        raise LoginFailed(f"cannot create a token at {url}: {type(error).__name__} {error}") from None
    session.headers["Authorization"] = f"Bearer {created['token']}"
