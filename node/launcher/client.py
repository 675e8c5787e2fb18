"""The tools' HTTP client for one node.

Unlike the SDK, it neither retries nor tries another node, because a chaos history must record every request.
"""

import asyncio
import json
from collections.abc import Mapping
from typing import Any, NamedTuple

import aiohttp


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str]
    content: bytes

    def json(self) -> Any:
        """Return the decoded body, or {} if it is empty or not JSON."""
        is_json = self.headers.get("Content-Type", "").partition(";")[0].endswith("json")
        return json.loads(self.content) if is_json and self.content else {}


class NodeClient:
    """A client for the node at `url`. The caller owns `session`, which sets the token, TLS and connection reuse."""

    def __init__(self, session: aiohttp.ClientSession, url: str) -> None:
        self.url = url
        self._session = session

    async def send(self, method: str, path: str, **options: Any) -> Response:
        """Send a request with aiohttp's `options`. Raises aiohttp.ClientError or OSError if there is no response."""
        async with self._session.request(method, self.url + path, **options) as response:
            return Response(response.status, response.headers, await response.read())

    async def try_request(self, method: str, path: str, body: Any = None, *, timeout_s: float) -> Any:
        """Send a request with a JSON `body`. Return the decoded response, or None unless it succeeds in time."""
        try:
            async with asyncio.timeout(timeout_s):
                response = await self.send(method, path, json=body)
        except aiohttp.ClientError, OSError:
            return None
        return response.json() if response.status == 200 else None
