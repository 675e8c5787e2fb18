"""The load generator's view of a cluster: requests that are spread over all nodes, with or without retries."""

import asyncio
import io
import itertools
import math
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import msgspec

from node.launcher.client import NodeClient

REQUEST_TIMEOUT_S = 15.0
"""Request timeout. It exceeds the ten seconds after which a node without a quorum responds with an error."""
BATCH_TIMEOUT_S = 130.0
"""Timeout of a batch request. It exceeds the 120 s after which the node ends a batch."""
RETRY_FOR_S = 60.0
RETRY_EVERY_S = 0.2
CONNECTIONS_MAX = 128
"""Concurrent requests. The cluster commits concurrent writes together, so 32 would halve the job creation rate."""
_RETRYABLE = frozenset({429, 502, 503, 504})
_RESPONSE_HEAD = re.compile(rb"HTTP/1.1 (?P<status>\d+) .*?\r\nContent-Length: (?P<length>\d+)", re.DOTALL)

Json = dict[str, Any]


class Refused(Exception):
    """A non-retryable error response."""

    def __init__(self, status: int, body: Any) -> None:
        super().__init__(f"HTTP {status}: {body}")
        self.status = status
        self.body = body


class Api:
    """A round-robin client for `urls`. Writes sent through `call` are retried, so they must be idempotent."""

    def __init__(self, urls: Mapping[str, str], *, token: str | None = None) -> None:
        self._turn = itertools.cycle(urls)
        self._idle: dict[str, list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]] = {node: [] for node in urls}
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=CONNECTIONS_MAX),
            headers={} if token is None else {"Authorization": f"Bearer {token}"},
            timeout=aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S),
        )
        self._nodes = {node: NodeClient(self._session, url) for node, url in urls.items()}

    async def __aenter__(self) -> Api:
        return self

    async def __aexit__(self, *error: object) -> None:
        for _, writer in itertools.chain(*self._idle.values()):
            writer.close()
        await self._session.close()

    async def once(self, method: str, path: str, *, node: str | None = None, json: Any = None) -> tuple[int, Json]:
        """Send one request and return its status and body. Raises aiohttp.ClientError or TimeoutError."""
        response = await self._nodes[node or next(self._turn)].send(method, path, json=json)
        return response.status, response.json()

    async def batch(self, jobs: Sequence[Json]) -> list[Json]:
        """Send one batch of jobs, without retries, and return the result lines. Raises Refused."""
        response = await self._nodes[next(self._turn)].send(
            "POST",
            "/v1/jobs:batch",
            data=io.BytesIO(msgspec.json.Encoder().encode_lines(jobs)),
            headers={"Content-Type": "application/x-ndjson"},
            timeout=aiohttp.ClientTimeout(total=BATCH_TIMEOUT_S),
        )
        if response.status != 200:
            raise Refused(response.status, response.content.decode())
        return msgspec.json.Decoder(Json).decode_lines(response.content)

    async def post_lean(self, path: str, json: Any) -> tuple[int, Json]:
        """Like `once` for a POST, at a fraction of aiohttp's CPU time, which the nodes on this machine would lack.

        It uses plain HTTP without a token, and needs a response with a Content-Length. Raises OSError or EOFError.
        """
        url = urlsplit(self._nodes[node := next(self._turn)].url)
        idle, body = self._idle[node], msgspec.json.encode(json)
        head = f"POST {path} HTTP/1.1\r\nHost: {url.netloc}\r\nContent-Type: application/json\r\n"
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            reader, writer = idle.pop() if idle else await asyncio.open_connection(url.hostname, url.port)
            try:
                writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
                response = _RESPONSE_HEAD.match(await reader.readuntil(b"\r\n\r\n"))
                assert response is not None, "the response must have a Content-Length"
                content = await reader.readexactly(int(response["length"]))
            except BaseException:
                writer.close()
                raise
        idle.append((reader, writer))
        return int(response["status"]), msgspec.json.decode(content)

    async def text(self, path: str, *, node: str) -> tuple[int, str]:
        """Send one GET request and return its status and text body."""
        response = await self._nodes[node].send("GET", path)
        return response.status, response.content.decode()

    async def gauge(self, name: str, *, node: str) -> float:
        """Return the value of a metric, summed over its labels, or NaN if the node does not report it."""
        try:
            _, text = await self.text("/metrics", node=node)
        except aiohttp.ClientError, TimeoutError:
            return math.nan
        values = [float(line.split()[-1]) for line in text.splitlines() if line.startswith((f"{name} ", f"{name}{{"))]
        return sum(values) if values else math.nan

    async def call(
        self, method: str, path: str, *, node: str | None = None, json: Any = None, retry_for_s: float = RETRY_FOR_S
    ) -> Json:
        """Send a request, retrying transient failures. Raises Refused, or TimeoutError after `retry_for_s`."""
        async with asyncio.timeout(retry_for_s):
            while True:
                try:
                    status, body = await self.once(method, path, node=node, json=json)
                except aiohttp.ClientError, OSError, TimeoutError:
                    status, body = 503, {}
                if status < 400:
                    return body
                if status not in _RETRYABLE:
                    raise Refused(status, body)
                await asyncio.sleep(RETRY_EVERY_S)

    async def pages(self, path: str, *, node: str | None = None) -> list[Json]:
        """Return the items of all pages of a list. `path` may include a query string."""
        items: list[Json] = []
        cursor: str | None = ""
        while cursor is not None:
            separator = "&" if "?" in path else "?"
            more = f"{separator}cursor={cursor}" if cursor else ""
            page = await self.call("GET", path + more, node=node)
            items += page["items"]
            cursor = page["next_cursor"]
        return items


async def spread[Item, Result](
    items: Sequence[Item], work: Callable[[Item], Awaitable[Result]], *, at_once: int = CONNECTIONS_MAX
) -> list[Result]:
    """Run `work` on all items, `at_once` at a time, and return the results in order. Stops at the first failure."""
    results: dict[int, Result] = {}
    waiting = iter(enumerate(items))

    async def worker() -> None:
        for index, item in waiting:
            results[index] = await work(item)

    async with asyncio.TaskGroup() as group:
        for _ in range(min(at_once, len(items))):
            group.create_task(worker())
    return [results[index] for index in range(len(items))]
