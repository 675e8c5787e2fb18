"""The executor for HTTP targets.

An attempt sends at most one request, plus one per redirect if the job follows redirects. Only the scheduler retries,
with a new attempt number. The response body is streamed to the run log.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from math import inf
from typing import Any

from executor.base import watchdog
from executor.base.interface import Assignment, CallObserver, Cancellable, Outcome, OutcomeKind, OutputSink
from executor.base.masking import MaskedOutput, masked_paced
from executor.base.pacing import CURRENT_RUN, CURRENT_TEAM
from executor.base.resolver import Resolver
from executor.base.text import one_line
from executor.http.auth.aws import AwsIdentities
from executor.http.auth.credential import Credential
from executor.http.auth.oauth2 import TokenCache
from executor.http.client import HttpClient, Request
from executor.http.connection import ConnectFailed, ConnectionBroken, Response, StaleConnection
from executor.http.egress import EgressRules
from executor.http.errors import describe_error, describe_status, retry_after_s
from executor.http.redirects import REDIRECTS_MAX, STATUSES, RedirectRejected, redirected
from executor.http.request import (
    ACCEPTED,
    HttpCall,
    PreparedCall,
    build_call,
    is_accepted,
    needs_credential,
    refuses_retry,
)
from executor.http.urls import plain_url

CONNECTIONS_MAX = 512
"""Default limit on connections, below the usual limit of 1,024 file descriptors."""
TIMEOUT_SLACK_S = 0.01
"""Least time between two checks of the timeouts, so that those of a burst are found together."""
READ_DELAY_MAX_S = 30.0
"""The most by which a timeout is extended because this node is slow to read. Streams get no extension."""
_GATEWAY_TIMEOUTS = (504, 524)
"""The statuses with which a proxy gives up waiting for the target. Cloudflare uses 524."""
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
        self.rules = rules or EgressRules()
        self.client = HttpClient(self.rules, resolver, connections_max)
        self._tokens = TokenCache(self.client)
        self._aws = AwsIdentities(aws_identity_teams)
        self.timeouts = Timeouts()

    def prepare(self, target: Mapping[str, Any], args: bytes) -> PreparedCall | None:
        try:
            return build_call(target, args).prepare()
        except ValueError, KeyError:
            return None

    def warm_up(self, calls: Sequence[tuple[str, object, bool]], in_s: float) -> None:
        """Open connections for the HTTPS calls. A plain one is cheap."""
        requests = (
            (team, one.endpoint, tolerates_loss)
            for team, one, tolerates_loss in calls
            if isinstance(one, PreparedCall) and one.endpoint.is_tls
        )
        self.client.warm_up(requests, in_s)

    def start(self, team: str, assignment: Assignment, output: OutputSink, observer: CallObserver) -> Cancellable:
        attempt = _Attempt(self, team, assignment, output, observer)
        attempt.begin()
        return attempt

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        observer = _Awaited(self.client.loop.create_future())
        attempt = self.start(CURRENT_TEAM.get(), assignment, output, observer)
        try:
            return await observer.outcome
        finally:
            attempt.cancel()

    async def credential(self, target: Mapping[str, Any], call: HttpCall) -> Credential:
        """Return the current team's credential for a target with `oauth2` or `aws`. Raises RequestFailed."""
        if target.get("oauth2"):
            return await self._tokens.token(target["oauth2"], call)
        return await self._aws.signer(target["aws"])

    async def close(self) -> None:
        await self.client.close()


@dataclass(slots=True)
class _Awaited:
    outcome: asyncio.Future[Outcome]

    def on_queued(self) -> None:
        pass

    def on_dequeued(self) -> bool:
        return True

    def on_end(self, outcome: Outcome | None) -> None:
        if outcome is not None and not self.outcome.done():
            self.outcome.set_result(outcome)


class Timeouts:
    """The deadlines of all attempts, with one timer. A timer for each would cost a tenth of a short attempt.

    An attempt expires at the second check after its deadline. In between, the event loop reads and handles the
    responses that arrived in time while the process was paused or busy.
    """

    def __init__(self) -> None:
        self.deadlines_s: dict[_Attempt, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._next_s, self._checked_s = inf, -inf

    def set(self, attempt: _Attempt, deadline_s: float) -> None:
        self.deadlines_s[attempt] = deadline_s
        if deadline_s < self._next_s:
            self._schedule(deadline_s)

    def _schedule(self, at_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._next_s = at_s
        loop = asyncio.get_running_loop()
        self._timer = loop.call_at(max(at_s, self._checked_s + TIMEOUT_SLACK_S), loop.call_soon, self._expire)

    def _expire(self) -> None:
        read_s, self._checked_s, self._next_s = self._checked_s, asyncio.get_running_loop().time(), inf
        for attempt in [attempt for attempt, at_s in self.deadlines_s.items() if at_s <= read_s]:
            attempt.expire()
        if self.deadlines_s:
            self._schedule(min(self.deadlines_s.values()))


class _Attempt(Request):
    """The current request of an attempt, and the part of its response that has arrived.

    It needs a task only to get or mask a credential. Its timeout does not run while its request or response waits
    for its turn.
    """

    # Most attempts never change these.
    credential: Credential | None = None
    _call: HttpCall | None = None
    _task: asyncio.Task[None] | None = None
    _is_queued = False
    _extended_s = 0.0
    """The part of the response's delay that has been added to the timeout."""
    _redirects = 0
    _status: int | None = None
    """The status of the last redirect."""

    def __init__(
        self, executor: HttpExecutor, team: str, assignment: Assignment, output: OutputSink, observer: CallObserver
    ) -> None:
        self.team, self.is_repeatable, self.pool = team, assignment.may_redeliver, None
        self.tolerates_loss = assignment.tolerates_loss
        self.response = Response(output, None, assignment.run_id)
        self._executor, self._assignment, self._output = executor, assignment, output
        self._observer: CallObserver | None = observer
        self._prepared: PreparedCall = assignment.prepared
        self._started_s = executor.client.loop.time()
        self._left_s = assignment.timeout_s

    def begin(self) -> None:
        if self._prepared is None and (failure := self._step(self._prepare)) is not None:
            self._executor.client.loop.call_soon(self._end, failure)
        elif needs_credential(self._assignment.target):
            self._executor.timeouts.set(self, self._started_s + self._left_s)
            self._task = asyncio.create_task(self._authorize())
        else:
            self._submit()

    def cancel(self) -> None:
        if (observer := self._observer) is not None:
            self._stop()
            self._observer = None
            self._executor.client.loop.call_soon(observer.on_end, None)

    def expire(self) -> None:
        client = self._executor.client
        if self._is_queued and not client.is_unreachable(self):
            self._executor.timeouts.set(self, client.loop.time() + max(self._left_s, 1))
        elif (delay_s := self._read_delay_s()) > self._extended_s + TIMEOUT_SLACK_S:
            self._executor.timeouts.set(self, client.loop.time() + delay_s - self._extended_s)
            self._extended_s = delay_s
        elif self._is_unacknowledged():
            self._stop()
            self._finish(Outcome(kind=OutcomeKind.LOST, detail="the server did not acknowledge the request"))
        else:
            self._stop()
            self._finish(self._step(self.timed_out))

    def _is_unacknowledged(self) -> bool:
        """Return whether the first request has probably not arrived, as when a listen queue overflows."""
        connection = None if self.pool is None or self._redirects else self.connection
        # Before a retransmission, the server may only be delaying its acknowledgement.
        return connection is not None and connection.has_retransmitted() and connection.is_unacknowledged()

    def _read_delay_s(self) -> float:
        connection = None if self.pool is None else self.connection
        return 0 if connection is None or connection.may_be_endless() else min(connection.delay_s(), READ_DELAY_MAX_S)

    def on_queued(self) -> None:
        self._executor.timeouts.set(self, self._executor.client.loop.time() + self._left_s)
        if not self._redirects and self._observer is not None:
            self._is_queued = True
            self._observer.on_queued()

    def encode(self) -> bytes | None:
        if self._is_queued:
            self._is_queued = False
            if self._observer is None or not self._observer.on_dequeued():
                self.cancel()
                return None
        now_s = self._executor.client.loop.time()
        self._executor.timeouts.set(self, now_s + self._left_s)
        return self._prepared.encode(self._assignment, self._unix_s(now_s))

    def _unix_s(self, loop_s: float) -> float:
        return self._assignment.started_ms / 1000 + loop_s - self._started_s

    def on_end(self, error: BaseException | None) -> None:
        status = self.response.status
        is_success = error is None and status in self._prepared.success and not self.response.missing_text
        if is_success and status != ACCEPTED and self.credential is None:
            self._executor.timeouts.deadlines_s.pop(self, None)
            self._end(_succeeded(status))
            return
        self._pause_timeout()
        if (outcome := self._step(partial(self._evaluate, error))) is not None:
            self._finish(outcome)
        else:
            self._submit()

    def _step[T](self, step: Callable[[], T]) -> T | Outcome:
        """Handle the job's or the target's data. An unexpected library error must fail the attempt, not the node."""
        try:
            return watchdog.call(self.team, self._assignment.run_id, step)
        except Exception as error:
            return Outcome(
                kind=OutcomeKind.FAILED,
                status=self._status,
                detail=describe_error(error),
                is_status_foreign=bool(self._status),
            )

    def _prepare(self) -> Outcome | None:
        try:
            self._prepared = self.full_call().prepare()
        except (ValueError, KeyError) as error:
            return Outcome.failure(f"invalid target: {error}")
        return None

    def _evaluate(self, error: BaseException | None) -> Outcome | None:
        """Return the attempt's outcome, or None if it continues with a redirect."""
        if error is not None:
            return self.interrupted(error)
        if not (self._prepared.follow_redirects and _is_followed(self._prepared, self.response)):
            return self.completed()
        self.follow_redirect(self._executor.rules)
        return None

    def _submit(self) -> None:
        prepared = self._prepared
        self.endpoint, self.response.missing_text = prepared.endpoint, prepared.success_text
        if prepared.follow_redirects:
            self.response.skips_body = partial(_is_followed, prepared)
        self._executor.client.submit(self)

    def _pause_timeout(self) -> None:
        if (deadline_s := self._executor.timeouts.deadlines_s.pop(self, None)) is not None:
            self._left_s = deadline_s - self._executor.client.loop.time()

    def _stop(self) -> None:
        self._pause_timeout()
        self._executor.client.cancel(self)
        if self._task is not None:
            self._task.cancel()
            self._task = None

    def _finish(self, outcome: Outcome) -> None:
        if self.credential is None:
            self._end(outcome)
        else:
            self._task = asyncio.create_task(self._end_masked(outcome))

    def _end(self, outcome: Outcome) -> None:
        observer, self._observer = self._observer, None
        if observer is not None:
            observer.on_end(outcome)

    async def _as_team[T](self, work: Awaitable[T]) -> T:
        CURRENT_TEAM.set(self.team)
        CURRENT_RUN.set(self._assignment.run_id)
        return await watchdog.run(self.team, self._assignment.run_id, work)

    async def _authorize(self) -> None:
        try:
            await self._as_team(self._use_credential())
        except Exception as error:
            self.on_end(error)
        else:
            self._pause_timeout()
            self._submit()

    async def _end_masked(self, outcome: Outcome) -> None:
        try:
            outcome = await self._as_team(self._mask(outcome))
        except watchdog.Stalled as stalled:
            outcome = Outcome.failure(str(stalled))
        self._end(outcome)

    def full_call(self) -> HttpCall:
        if self._call is None:
            self._call = build_call(self._assignment.target, self._assignment.args)
        return self._call

    async def _use_credential(self) -> None:
        """Authenticate the requests to the target's origin, and mask the credential in the output."""
        credential = self.credential = await self._executor.credential(self._assignment.target, self.full_call())
        self._output = self.response.output = MaskedOutput(self._output, credential.secrets)
        self._prepared = credential.authorize(self.full_call()).prepare()

    async def _mask(self, outcome: Outcome) -> Outcome:
        """Write the output that masking has held back, and return the outcome with the credential masked."""
        assert isinstance(self._output, MaskedOutput)
        self._output.close()
        return replace(outcome, detail=outcome.detail and await masked_paced(outcome.detail, self._output.values))

    def follow_redirect(self, rules: EgressRules) -> None:
        """Replace the request with the one that the response redirects to. Raises RedirectRejected."""
        response, self.response = self.response, Response(self._output, None, self._assignment.run_id)
        self._status = response.status
        self._call = redirected(
            self.full_call(), response.status, response.headers, allow_link_local=rules.allow_link_local
        )
        self._prepared = (self._call if self.credential is None else self.credential.authorize(self._call)).prepare()
        self._redirects += 1
        if self._redirects > REDIRECTS_MAX:
            raise RedirectRejected(f"redirected more than {REDIRECTS_MAX} times")

    def completed(self) -> Outcome:
        status = self.response.status
        if self.credential is not None and (error := self.credential.check_response(self.response)) is not None:
            return self._failed(error)
        if status not in self._prepared.success:
            return self._failed(describe_status(self.response, lambda: self.full_call().url))
        if self._is_accepted():
            return self._outcome(OutcomeKind.ACCEPTED, None)
        if self.response.missing_text:
            return self._failed(f"HTTP {status}, but the body does not contain the job's success_text")
        return _succeeded(status)

    def _failed(self, error: str) -> Outcome:
        """Return the failure of a complete response, and say who sent it if that is not the job's URL."""
        origin = f" (after a redirect to {plain_url(self.full_call().url)})" if self._redirects else ""
        return self._outcome(OutcomeKind.FAILED, one_line(error + origin))

    def interrupted(self, error: BaseException) -> Outcome:
        if isinstance(error, StaleConnection):
            return Outcome(kind=OutcomeKind.LOST, detail=describe_error(error))
        if self._is_accepted():  # losing the rest of the body must not cause a retry
            return self._outcome(OutcomeKind.ACCEPTED, None)
        is_unsent = isinstance(error, ConnectFailed) and self._is_unsent()
        outcome = self._outcome(OutcomeKind.FAILED, describe_error(error), is_unsent=is_unsent, is_cut_off=True)
        is_broken = not is_unsent and isinstance(error, ConnectionBroken | ConnectFailed)
        has_error_status = self.response.status >= 400  # It stands, even if its page is cut off.
        return replace(outcome, is_broken=is_broken and not has_error_status)

    def timed_out(self) -> Outcome:
        part = "the response was not complete" if self.response.status or self._status else "no response"
        if self._is_unsent():
            part = "no connection"
        if self.credential is None and needs_credential(self._assignment.target):
            part = "no OAuth2 token" if self._assignment.target.get("oauth2") else "no AWS credentials"
        cause = "; the node was busy reading other responses" if self._extended_s >= READ_DELAY_MAX_S / 2 else ""
        return self._outcome(
            OutcomeKind.TIMED_OUT,
            f"{part} within {self._assignment.timeout_s:g} s{cause}",
            is_unsent=self._is_unsent(),
            is_cut_off=True,
        )

    def _is_unsent(self) -> bool:
        """Return whether the target has received nothing. After a redirect, it has received the first request."""
        return self._status is None and not self.response.is_requested

    def _is_accepted(self) -> bool:
        response = self.response
        return response.status == ACCEPTED and ACCEPTED in self._prepared.success and is_accepted(response.headers)

    def _outcome(
        self, kind: OutcomeKind, detail: str | None, *, is_unsent: bool = False, is_cut_off: bool = False
    ) -> Outcome:
        status, headers = self.response.status, self.response.headers
        return Outcome(
            kind=kind,
            status=status or self._status,
            detail=detail,
            retry_after_s=retry_after_s(status, headers, self._unix_s(self._executor.client.loop.time())),
            refuses_retry=bool(status) and refuses_retry(headers),
            is_status_foreign=(self.response.is_forwarded and status in _PROXY_STATUSES)
            if status
            else bool(self._status),
            is_redirected=bool(self._redirects),
            is_unsent=is_unsent,
            is_unconfirmed=(is_cut_off and self.response.is_requested) or status in _GATEWAY_TIMEOUTS,
        )


def _is_followed(call: PreparedCall, response: Response) -> bool:
    return response.status in STATUSES and response.status not in call.success and "Location" in response.headers


@cache
def _succeeded(status: int) -> Outcome:
    return Outcome(kind=OutcomeKind.SUCCEEDED, status=status)
