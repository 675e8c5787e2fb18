"""Idle connections are reused for longer only if the server has been seen to keep them."""

import asyncio
from collections.abc import Callable

import pytest

from executor.http import client
from executor.http.client import KeepaliveLimits
from executor.http.executor import HttpExecutor
from tests.support.executor.servers import assignment, run, serving_raw


@pytest.fixture
def end_probe(monkeypatch: pytest.MonkeyPatch) -> "asyncio.Queue[Callable[[], None]]":
    """Receives a function that ends each probe. Only a proven limit allows reuse, and two connections are probed."""
    probes: asyncio.Queue[Callable[[], None]] = asyncio.Queue()
    probe = KeepaliveLimits.probe

    def recording(limits: KeepaliveLimits, *arguments: object) -> None:
        probe(limits, *arguments)
        probes.put_nowait(lambda: limits._end_probe(*arguments))

    monkeypatch.setattr(KeepaliveLimits, "probe", recording)
    for name, value in {"KEEPALIVE_S": 0, "PROVEN_KEEPALIVE_S": 60, "PROBE_S": 60, "PROBE_CONNECTIONS_MIN": 2}.items():
        monkeypatch.setattr(client, name, value)
    monkeypatch.setattr(client, "EXPIRE_EVERY_S", 0.01)
    return probes


@pytest.mark.parametrize("server", ["keeps", "closes", "fails later"])
async def test_the_limit_follows_the_probe(
    http: HttpExecutor, end_probe: "asyncio.Queue[Callable[[], None]]", server: str
) -> None:
    served: list[asyncio.StreamWriter] = []
    closed: asyncio.Queue[None] = asyncio.Queue()
    is_failing = False

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while not is_failing:
                served.append(writer)
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
                await reader.readuntil(b"\r\n\r\n")
        finally:
            closed.put_nowait(None)

    async with serving_raw(handle) as url, asyncio.timeout(30):
        call = assignment(url, method="GET")
        while end_probe.empty():
            await asyncio.gather(*(run(http, call) for _ in range(4)))
            await asyncio.sleep(0.02)
        if server == "closes":
            for writer in served:
                if not writer.is_closing():
                    writer.write_eof()
            for _ in served:
                await closed.get()
        end_probe.get_nowait()()
        if server == "fails later":
            is_failing = True
            await run(http, call)
            is_failing = False
        for _ in range(2):
            await run(http, call)
    assert (served[-1] is served[-2]) == (server == "keeps")
