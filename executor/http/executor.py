"""The executor for HTTP targets.

An attempt sends at most one request, plus one per redirect if the job follows redirects. Only the scheduler retries,
with a new attempt number. The response body is streamed to the run log.
"""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

import aiohttp
from aiohttp.abc import AbstractResolver

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.base.pacing import write_paced
from executor.base.text import one_line
from executor.http.egress import EgressRules
from executor.http.errors import describe_error, describe_status, retry_after_s
from executor.http.redirects import REDIRECTS_MAX, STATUSES, RedirectRejected, redirected
from executor.http.request import HttpCall, build_call, is_accepted
from executor.http.session import open_session

CONNECTIONS_MAX = 512
"""Concurrent HTTP attempts per node, below the usual limit of 1,024 file descriptors. Time spent waiting for a
connection slot does not count towards an attempt's timeout.
"""
KEEPALIVE_S = 0.25
"""Time to keep an idle connection. It is well below any server's idle timeout, because an attempt fails if the server
closes a connection just as it is reused.
"""
RESPONSE_BYTES_MAX = 64 * 1024 * 1024
"""The connection is closed after this many bytes. The limit is far above what the run log keeps, so that a target that
streams its progress is not interrupted.
"""
RESOLVE_CACHE_S = 10


class _Disconnected(aiohttp.ClientError):
    """The connection broke after the request may have been sent."""


async def _send_once(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Prevent aiohttp from silently resending a GET, PUT or DELETE whose connection broke."""
    try:
        return await handler(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ServerDisconnectedError, aiohttp.ClientOSError) as error:
        raise _Disconnected from error


@dataclass(kw_only=True, slots=True)
class _Progress:
    """The part of the response received so far. It is still available after a timeout."""

    status: int | None = None
    failure: str | None = None
    """The reason why the status is not a success."""
    retry_after_s: float | None = None
    is_accepted: bool = False
    """The target will complete the attempt asynchronously. Losing the rest of the body must not cause a retry."""

    def complete_kind(self) -> OutcomeKind:
        """Return the outcome kind of a complete response."""
        if self.failure is not None:
            return OutcomeKind.FAILED
        return OutcomeKind.ACCEPTED if self.is_accepted else OutcomeKind.SUCCEEDED

    def outcome(self, kind: OutcomeKind, detail: str | None) -> Outcome:
        return Outcome(kind=kind, status=self.status, detail=detail, retry_after_s=self.retry_after_s)


class HttpExecutor:
    """Runs HTTP targets. It can be created outside an event loop, but must be used in only one."""

    def __init__(
        self,
        *,
        allow_link_local: bool = False,
        resolver: AbstractResolver | None = None,
        rules: EgressRules | None = None,
    ) -> None:
        self._rules = rules or EgressRules(allow_link_local=allow_link_local)
        self._resolver = resolver
        self._sessions: dict[bool, aiohttp.ClientSession] = {}
        """Sessions, keyed by whether they reuse connections."""
        self._slots = asyncio.Semaphore(CONNECTIONS_MAX)

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        try:
            call = build_call(assignment)
        except (ValueError, KeyError) as error:
            return Outcome(kind=OutcomeKind.FAILED, detail=one_line(f"invalid target: {error}"))
        ahead_s = assignment.started_ms / 1000 - asyncio.get_running_loop().time()
        async with self._slots:
            # The last attempt uses a new connection, because the server may already have closed a pooled one.
            session = self._session(reuse=not assignment.is_last_attempt)
            return await self._attempt(session, call, assignment.timeout_s, ahead_s, output)

    async def close(self) -> None:
        for session in self._sessions.values():
            await session.close()

    async def _attempt(
        self, session: aiohttp.ClientSession, call: HttpCall, timeout_s: float, ahead_s: float, output: OutputSink
    ) -> Outcome:
        progress = _Progress()
        try:
            async with asyncio.timeout(timeout_s) as limit:
                await self._exchange(session, call, ahead_s, progress, output)
        # An unexpected library error must fail the attempt, not the node.
        except Exception as error:
            if limit.expired():
                part = "no response" if progress.status is None else "the response was not complete"
                return progress.outcome(OutcomeKind.TIMED_OUT, f"{part} within {timeout_s:g} s")
            if progress.is_accepted:
                return progress.outcome(OutcomeKind.ACCEPTED, None)
            return progress.outcome(OutcomeKind.FAILED, describe_error(error))
        return progress.outcome(progress.complete_kind(), progress.failure)

    async def _exchange(
        self, session: aiohttp.ClientSession, call: HttpCall, ahead_s: float, progress: _Progress, output: OutputSink
    ) -> None:
        """Send the request and follow redirects. `ahead_s` is the wall clock's offset from the event loop's clock."""
        for _ in range(1 + REDIRECTS_MAX):
            async with self._request(session, call, ahead_s) as response:
                progress.status = response.status
                if not _should_follow(call, response):
                    await self._read_response(call, response, progress, output)
                    return
                call = redirected(
                    call, response.status, response.headers, allow_link_local=self._rules.allow_link_local
                )
        raise RedirectRejected(f"redirected more than {REDIRECTS_MAX} times")

    def _request(
        self, session: aiohttp.ClientSession, call: HttpCall, ahead_s: float
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        return session.request(
            call.method,
            call.url,
            data=call.body,
            headers=call.headers_at(asyncio.get_running_loop().time() + ahead_s),
            ssl=call.verify_tls,
            allow_redirects=False,
            middlewares=(_send_once,),
        )

    async def _read_response(
        self, call: HttpCall, response: aiohttp.ClientResponse, progress: _Progress, output: OutputSink
    ) -> None:
        progress.failure = None if response.status in call.success else describe_status(response)
        progress.is_accepted = progress.failure is None and is_accepted(response.status, response.headers)
        progress.retry_after_s = retry_after_s(response.status, response.headers)
        await _copy_body(response, output)

    def _session(self, *, reuse: bool) -> aiohttp.ClientSession:
        if reuse not in self._sessions:
            pooling = {"keepalive_timeout": KEEPALIVE_S} if reuse else {"force_close": True}
            self._sessions[reuse] = open_session(
                self._rules, self._resolver, limit=CONNECTIONS_MAX, ttl_dns_cache=RESOLVE_CACHE_S, **pooling
            )
        return self._sessions[reuse]


def _should_follow(call: HttpCall, response: aiohttp.ClientResponse) -> bool:
    if not call.follow_redirects or response.status in call.success:
        return False
    return response.status in STATUSES and "Location" in response.headers


async def _copy_body(response: aiohttp.ClientResponse, output: OutputSink) -> None:
    """Copy the response body to `output`, up to RESPONSE_BYTES_MAX."""
    received = 0
    async for chunk in response.content.iter_any():
        received += len(chunk)
        await write_paced(chunk, output.write)
        if received > RESPONSE_BYTES_MAX:
            response.close()
            return
