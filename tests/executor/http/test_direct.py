"""Attempts that start without a task, on a pooled connection."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from msgspec.structs import replace

from executor.base.interface import Assignment, Outcome, OutcomeKind
from executor.http.executor import HttpExecutor
from tests.support.executor.servers import Collected, assignment, run, serving_raw

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


@dataclass
class Target:
    """A server that has responded to one request, and lets the test handle the next one on that connection."""

    http: HttpExecutor
    attempt: Assignment
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    output: Collected = field(default_factory=Collected)
    outcomes: asyncio.Queue[Outcome | None] = field(default_factory=asyncio.Queue)

    def start(self, team: str = "", **changes: Any) -> asyncio.Future[None] | None:
        return self.http.start(replace(self.attempt, **changes), self.output, team, self.outcomes.put_nowait)

    async def request(self) -> bytes:
        return await self.reader.readuntil(b"\r\n\r\n")


@pytest.fixture(autouse=True)
def long_keepalive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.http.client.KEEPALIVE_S", 60)


@contextlib.asynccontextmanager
async def connected(http: HttpExecutor) -> AsyncIterator[Target]:
    streams: list[Any] = []
    finished = asyncio.Event()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        streams.extend((reader, writer))
        writer.write(OK)
        await finished.wait()

    async with serving_raw(handle) as url, asyncio.timeout(20):
        plain = assignment(url, method="GET")
        attempt = replace(plain, prepared=http.prepare(plain.target, plain.args))
        assert http.start(attempt, Collected(), "", print) is None, "there is no connection yet"
        await run(http, attempt)
        try:
            yield Target(http, attempt, *streams)
        finally:
            finished.set()


async def test_responses_become_outcomes_and_the_connection_is_reused(http: HttpExecutor) -> None:
    async with connected(http) as target:
        for response in (OK, b"HTTP/1.1 503 Busy\r\nRetry-After: 7\r\nContent-Length: 0\r\n\r\n", b"nonsense"):
            call = target.start(fence_token=9)
            assert call is not None and b"Horae-Fence-Token: 9\r\n" in await target.request()
            target.writer.write(response)
            await asyncio.wait([call])
        assert [target.outcomes.get_nowait() for _ in range(3)] == [
            Outcome(kind=OutcomeKind.SUCCEEDED, status=200),
            Outcome(kind=OutcomeKind.FAILED, status=503, detail="HTTP 503 Busy", retry_after_s=7),
            Outcome(kind=OutcomeKind.FAILED, detail="the response is not valid HTTP"),
        ]
        assert target.output.data == b"ok"
        assert target.start() is None


async def test_attempts_that_need_their_own_connection_or_redirects_are_left_to_run(http: HttpExecutor) -> None:
    async with connected(http) as target:
        redirecting = replace(target.attempt.prepared, follow_redirects=True)
        for changes in ({"team": "other"}, {"is_last_attempt": True}, {"prepared": redirecting}, {"prepared": None}):
            assert target.start(**changes) is None


async def test_a_timeout_closes_the_connection(http: HttpExecutor) -> None:
    async with connected(http) as target:
        target.start(timeout_s=0.15)
        assert await target.outcomes.get() == Outcome(kind=OutcomeKind.TIMED_OUT, detail="no response within 0.15 s")
        assert (await target.reader.read()).startswith(b"GET /")


@pytest.mark.parametrize("is_sent", [False, True])
async def test_cancelling_closes_the_connection(http: HttpExecutor, is_sent: bool) -> None:
    async with connected(http) as target:
        call = target.start()
        assert call is not None
        if is_sent:
            await target.request()
        call.cancel()
        assert await target.outcomes.get() is None
        assert await target.reader.read() == b""
