"""The executor for HTTP targets.

An attempt sends at most one request, plus one per redirect if the job follows redirects. Only the scheduler retries,
with a new attempt number. The response body is streamed to the run log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.base.masking import MaskedOutput, masked_paced
from executor.base.text import one_line
from executor.http.auth.aws import AwsIdentities
from executor.http.auth.credential import Credential
from executor.http.auth.oauth2 import TokenCache
from executor.http.client import HttpClient
from executor.http.connection import ConnectFailed, Response, StaleConnection
from executor.http.egress import EgressRules
from executor.http.errors import describe_error, describe_status, retry_after_s
from executor.http.redirects import REDIRECTS_MAX, STATUSES, RedirectRejected, redirected
from executor.http.request import ACCEPTED, HttpCall, PreparedCall, build_call, is_accepted, refuses_retry
from executor.http.resolver import Resolver

CONNECTIONS_MAX = 512
"""Default limit on concurrent attempts, below the usual limit of 1,024 file descriptors."""
_PROXY_STATUSES = frozenset({400, 401, 403, 407, 408, 429, *range(500, 600)})
"""The statuses of a forward proxy's own error pages, which look like responses of the target."""


class HttpExecutor:
    """Runs HTTP targets. It can be created outside an event loop, but must be used in only one."""

    def __init__(
        self,
        *,
        resolver: Resolver | None = None,
        rules: EgressRules | None = None,
        aws_identity_teams: Collection[str] = (),
        connections_max: int = CONNECTIONS_MAX,
    ) -> None:
        self._rules = rules or EgressRules()
        self._client = HttpClient(self._rules, resolver, connections_max)
        self._tokens = TokenCache(self._client)
        self._aws = AwsIdentities(aws_identity_teams)
        self._slots = asyncio.Semaphore(connections_max)

    def prepare(self, target: Mapping[str, Any], args: bytes) -> PreparedCall | None:
        try:
            return build_call(target, args).prepare()
        except (ValueError, KeyError):
            return None

    def warm_up(self, team: str, prepared: Sequence[object], in_s: float) -> None:
        """Open connections for the HTTPS calls. A plain one is cheap, and could block a server with few threads."""
        endpoints = (call.endpoint for call in prepared if isinstance(call, PreparedCall) and call.endpoint.is_tls)
        self._client.warm_up(team, endpoints, in_s)

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        try:
            attempt = _Attempt(assignment, output, self._client.loop, self._start_timeout)
        except (ValueError, KeyError) as error:
            return Outcome.failure(f"invalid target: {error}")
        async with self._slots:
            task = asyncio.current_task(self._client.loop)
            assert task is not None
            attempt.start(task)
            try:
                if _needs_credential(assignment.target):
                    attempt.use_credential(await self._credential(assignment.target, attempt.full_call()))
                await attempt.send(self._client)
                while attempt.is_redirected():
                    attempt.follow_redirect(self._rules)
                    await attempt.send(self._client)
            except asyncio.CancelledError:
                if not attempt.is_expired or task.uncancel():  # The caller cancelled it.
                    raise
                outcome = attempt.timed_out()
            except Exception as error:  # An unexpected library error must fail the attempt, not the node.
                outcome = attempt.interrupted(error)
            else:
                outcome = attempt.completed()
            finally:
                attempt.timer.cancel()
        return outcome if attempt.credential is None else await attempt.mask(outcome)

    async def _credential(self, target: Mapping[str, Any], call: HttpCall) -> Credential:
        if target.get("oauth2"):
            return await self._tokens.token(target["oauth2"], call)
        return await self._aws.signer(target["aws"])

    def _start_timeout(self, timeout_s: float, expire: Callable[[], None]) -> asyncio.TimerHandle:
        """Start an attempt's timer. `asyncio.timeout` would cost a tenth of a short attempt."""
        return self._client.loop.call_later(timeout_s, expire)

    async def close(self) -> None:
        await self._client.close()


class _Attempt:
    """The current request of an attempt, and the part of its response that has arrived."""

    def __init__(
        self,
        assignment: Assignment,
        output: OutputSink,
        loop: asyncio.AbstractEventLoop,
        start_timeout: Callable[[float, Callable[[], None]], asyncio.TimerHandle],
    ) -> None:
        """Raises ValueError or KeyError if the target is invalid."""
        self._assignment = assignment
        self._output = output
        self._call: HttpCall | None = None
        self.credential: Credential | None = None
        prepared = assignment.prepared
        self._prepared = prepared if isinstance(prepared, PreparedCall) else self.full_call().prepare()
        self._loop = loop
        self._started_s = loop.time()
        self._start_timeout = start_timeout
        self.timer: asyncio.TimerHandle
        self._left_s = assignment.timeout_s
        self._deadline_s = 0.0
        self._task: asyncio.Task[Any]
        """The task that is cancelled when the attempt times out."""
        self.is_expired = False
        self._redirects = 0
        self._status: int | None = None
        """The status of the last redirect."""
        self.response = Response(output)

    def start(self, task: asyncio.Task[Any]) -> None:
        self._task = task
        self._start_timer()

    def _set_queued(self, is_queued: bool) -> None:
        """Stop the timer while the request waits for its turn, or a burst would time out calls that it never made."""
        if is_queued:
            self.timer.cancel()
            self._left_s = self._deadline_s - self._loop.time()
        else:
            self._start_timer()
        if self._assignment.on_queued is not None and not self._redirects:
            self._assignment.on_queued(is_queued)

    def _start_timer(self) -> None:
        self._deadline_s = self._loop.time() + self._left_s
        self.timer = self._start_timeout(self._left_s, self._expire)

    def full_call(self) -> HttpCall:
        if self._call is None:
            self._call = build_call(self._assignment.target, self._assignment.args)
        return self._call

    def use_credential(self, credential: Credential) -> None:
        """Authenticate the requests to the target's origin, and mask the credential in the output."""
        self.credential = credential
        self._output = MaskedOutput(self._output, credential.secrets)
        self._prepared = credential.authorize(self.full_call()).prepare()

    async def mask(self, outcome: Outcome) -> Outcome:
        """Write the output that masking has held back, and return the outcome with the credential masked."""
        assert isinstance(self._output, MaskedOutput)
        self._output.close()
        return replace(outcome, detail=outcome.detail and await masked_paced(outcome.detail, self._output.values))

    def send(self, client: HttpClient) -> Awaitable[None]:
        prepared, reuse = self._prepared, self._assignment.may_redeliver
        skips_body = partial(_is_followed, prepared) if prepared.follow_redirects else None
        self.response = Response(self._output, skips_body)
        return client.send(prepared.endpoint, self._encode, self.response, reuse=reuse, set_queued=self._set_queued)

    def _encode(self) -> bytes:
        unix_s = self._assignment.started_ms / 1000 + self._loop.time() - self._started_s
        return self._prepared.encode(self._assignment, unix_s, keep_alive=self._assignment.may_redeliver)

    def _expire(self) -> None:
        self.is_expired = self._task.cancel()

    def is_redirected(self) -> bool:
        return self._prepared.follow_redirects and _is_followed(self._prepared, self.response)

    def follow_redirect(self, rules: EgressRules) -> None:
        """Replace the request with the one that the response redirects to. Raises RedirectRejected."""
        response, self.response = self.response, Response(None)
        self._status = response.status
        self._call = redirected(
            self.full_call(), response.status, response.headers, allow_link_local=rules.allow_link_local
        )
        credential = None if self._call.is_other_host else self.credential
        self._prepared = (self._call if credential is None else credential.authorize(self._call)).prepare()
        self._redirects += 1
        if self._redirects > REDIRECTS_MAX:
            raise RedirectRejected(f"redirected more than {REDIRECTS_MAX} times")

    def completed(self) -> Outcome:
        status = self.response.status
        if self.credential is not None and (error := self._check_credential(self.credential)) is not None:
            return self._outcome(OutcomeKind.FAILED, one_line(error))
        if status not in self._prepared.success:
            return self._outcome(OutcomeKind.FAILED, describe_status(self.response, lambda: self.full_call().url))
        return self._outcome(OutcomeKind.ACCEPTED, None) if self._is_accepted() else _succeeded(status)

    def interrupted(self, error: Exception) -> Outcome:
        if isinstance(error, StaleConnection):
            return Outcome(kind=OutcomeKind.LOST, detail=describe_error(error))
        if self._is_accepted():  # losing the rest of the body must not cause a retry
            return self._outcome(OutcomeKind.ACCEPTED, None)
        return self._outcome(
            OutcomeKind.FAILED, describe_error(error), is_unsent=isinstance(error, ConnectFailed) and self._is_unsent()
        )

    def timed_out(self) -> Outcome:
        part = "the response was not complete" if self.response.status or self._status else "no response"
        if self._is_unsent():
            part = "no connection"
        if self.credential is None and _needs_credential(self._assignment.target):
            part = "no OAuth2 token" if self._assignment.target.get("oauth2") else "no AWS credentials"
        return self._outcome(
            OutcomeKind.TIMED_OUT, f"{part} within {self._assignment.timeout_s:g} s", is_unsent=self._is_unsent()
        )

    def _is_unsent(self) -> bool:
        """Return whether the target has received nothing. After a redirect, it has received the first request."""
        return self._status is None and not self.response.is_requested

    def _check_credential(self, credential: Credential) -> str | None:
        return None if self._prepared.is_other_host else credential.check_response(self.response)

    def _is_accepted(self) -> bool:
        response = self.response
        return response.status == ACCEPTED and ACCEPTED in self._prepared.success and is_accepted(response.headers)

    def _outcome(self, kind: OutcomeKind, detail: str | None, *, is_unsent: bool = False) -> Outcome:
        status, headers = self.response.status, self.response.headers
        return Outcome(
            kind=kind,
            status=status or self._status,
            detail=detail,
            retry_after_s=retry_after_s(status, headers),
            refuses_retry=bool(status) and refuses_retry(headers),
            is_status_foreign=(self.response.is_forwarded and status in _PROXY_STATUSES)
            if status
            else bool(self._status),
            is_unsent=is_unsent,
        )


def _needs_credential(target: Mapping[str, Any]) -> bool:
    return bool(target.get("oauth2") or target.get("aws"))


def _is_followed(call: PreparedCall, response: Response) -> bool:
    return response.status in STATUSES and response.status not in call.success and "Location" in response.headers


@cache
def _succeeded(status: int) -> Outcome:
    return Outcome(kind=OutcomeKind.SUCCEEDED, status=status)
