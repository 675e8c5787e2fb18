"""The hostile-tenant workload against real nodes: a token per team, and the attacks that need real HTTP."""

import asyncio
import gzip
import random
from contextlib import ExitStack
from operator import methodcaller
from typing import Any
from urllib.parse import urlsplit

import aiohttp

from chaos.history.events import BYSTANDER_TEAM, HOSTILE_TEAM
from chaos.live.client import HttpScheduler
from chaos.live.cluster import NODE_SLOTS, LiveCluster
from chaos.workload.hostile import ADMIN, HostileWorkload
from chaos.workload.requests import Call, NodeUnreachable, Requests

SELECTORS = 2000
INFLATED_BYTES = 31 * 1024 * 1024
"""Decompressed size of an attack's body: just under the size limit of a batch, and about 32 KB compressed."""
UNFINISHED_POSTS = 300
HOLD_S = 5.0


class Attacker(HttpScheduler):
    """A client of one node that can also misuse HTTP. Each method may raise NodeUnreachable or a HoraeError."""

    async def send_gzip_flood(self, body: bytes) -> None:
        headers = {"Content-Type": "application/x-ndjson", "Content-Encoding": "gzip"}
        await self.request("POST", "/v1/jobs:batch", body=body, headers=headers)

    async def hold_unfinished_posts(self) -> None:
        """Open many requests, send one byte of each body, and wait."""
        url = urlsplit(self.url)
        request = (
            f"POST /v1/jobs HTTP/1.1\r\nHost: {url.netloc}\r\nAuthorization: Bearer {self._token}\r\n"
            "Content-Type: application/json\r\nContent-Length: 1000\r\n\r\n{"
        )
        with ExitStack() as connections:
            for _ in range(UNFINISHED_POSTS):
                try:
                    _, writer = await asyncio.open_connection(url.hostname, url.port)
                except OSError:
                    raise NodeUnreachable(definite=True) from None
                connections.callback(writer.close)
                writer.write(request.encode())
            await asyncio.sleep(HOLD_S)


async def hostile_workload(
    cluster: LiveCluster, admin: aiohttp.ClientSession, rng: random.Random, epoch_ms: int
) -> HostileWorkload:
    """Create an editor token for each team and return the workload, not yet started."""
    urls = {name: node.place.url for name, node in cluster.nodes.items()}
    api = HttpScheduler(admin, next(iter(urls.values())))
    tokens: dict[str, str | None] = {ADMIN: None}
    for team in (HOSTILE_TEAM, BYSTANDER_TEAM):
        created, _ = await api.request("POST", "/v1/tokens", body={"name": team, "role": "editor", "team": team})
        tokens[team] = created["token"]

    def connect(name: str) -> Requests:
        async def reach(node: str, call: Call) -> Any:
            return await call(Attacker(admin, urls[node], tokens[name]))  # type: ignore[arg-type]  # a partial Scheduler

        return Requests(name, tuple(urls), reach, cluster.now, rng)

    return HostileWorkload(
        connect,
        sink_url=cluster.sink_url,
        epoch_ms=epoch_ms,
        slots=NODE_SLOTS * len(urls),
        selectors=SELECTORS,
        more_attacks={
            "gzip-flood": methodcaller("send_gzip_flood", gzip.compress(b"\n" * INFLATED_BYTES)),
            "unfinished-posts": methodcaller("hold_unfinished_posts"),
        },
    )
