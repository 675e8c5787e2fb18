"""Scripted targets and notification receivers. They record every call, and a target behaves as the job's args say.

`takes_s` is the duration of a call. `outcome` is succeeded (the default), failed, flaky (the first attempt fails),
uneven (it fails on n2), never (a failure with Horae-Retry), gone (one with status 410), accepted (the target answers
202 and leaves the result to a later request), or one of REFUSALS, which the first four attempts get.

HTTP attempts go through the real executor, over connections in memory. The path `/moved/STATUS/HOST` redirects.
"""

import asyncio
import json
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from types import SimpleNamespace
from typing import Any, NamedTuple

from executor.base import pacing
from executor.base.interface import Assignment, CallObserver, Cancellable, Executor, Outcome, OutcomeKind, OutputSink
from executor.http.connection import Connection
from executor.http.connector import Connector
from executor.http.egress import EgressRules
from executor.http.executor import TIMEOUT_SLACK_S, HttpExecutor
from executor.http.urls import Endpoint
from node.alerts.message import Message
from node.alerts.sender import AlertSender

STATUSES = {"2xx": (200, 500), "202-204": (204, 200), "202,4xx": (404, 201)}
"""The status of a success and of a failure, for each value of `success_codes`."""
NO_RETRY_STATUSES = {None: {410}, "410": {410}, "none": set(), "200-201,5xx": {200, 201, 500, 502, 503, 504}}
"""The failures that each value of an HTTP target's `no_retry_codes` lists."""
RETRY_AFTER_S = 4
REFUSALS = {
    "limited": f"429\r\nRetry-After: {RETRY_AFTER_S}",
    "crashed": "502",
    "busy": f"503\r\nRetry-After: {RETRY_AFTER_S}",
    "stalled": "504",
    "broken": "",
}
"""The status and headers of a rate limit and of each outage answer. Without a status, the connection breaks."""
FAILURE_CODES = {"failed": 1, "never": 3, "gone": 3} | dict.fromkeys(REFUSALS, 14) | {"limited": 8}
"""The exit code or gRPC status code of each scripted failure."""
NO_RETRY_CODES = "2-3"
BUSY_ATTEMPTS = 4
CONFIDENTIAL = "hush"
"""A part of every secret, which no response of the API may contain."""
MOVED = re.compile(r"/moved/(\d+)/([\w.:]+)")


class Request(NamedTuple):
    """An HTTP request as the server read it."""

    endpoint: Endpoint
    method: str
    path: str
    headers: dict[str, str]
    """By lowercase name."""
    body: str

    @property
    def authority(self) -> str:
        """The host of the connection, with its port unless that is the scheme's default."""
        host, port = self.endpoint.host, self.endpoint.port
        return host if port == (443 if self.endpoint.is_tls else 80) else f"{host}:{port}"


@dataclass(slots=True)
class Call:
    """One attempt as its target saw it. `outcome` stays None if the call was aborted."""

    assignment: Assignment
    node: str
    at_ms: int
    outcome: OutcomeKind | None = None
    duration_ms: float = 0
    """Duration of the call unless it is aborted."""
    requests: list[Request] = field(default_factory=list)
    token_request: Request | None = None
    """The request that obtained the OAuth2 token of the first of `requests`."""
    reported: OutcomeKind | None = None
    """The HTTP executor's view of `outcome`."""
    retry_after_s: float = 0
    refuses_retry: bool = False
    has_output: bool = False
    refusal: str | None = None
    """The one of REFUSALS with which an HTTP or gRPC server answered."""

    @property
    def is_rate_limited(self) -> bool:
        """True if the answer was a 429 or RESOURCE_EXHAUSTED, and no redirect came before it."""
        return self.refusal == "limited" and len(self.requests) <= 1

    @property
    def is_outage(self) -> bool:
        """True for an outage answer that allows another attempt."""
        return self.refusal not in (None, "limited") and not self.refuses_retry

    @property
    def is_unconfirmed(self) -> bool:
        """True if an HTTP server got the request, and nothing has told its caller that the work has ended."""
        return bool(self.requests) and (self.outcome == "timed_out" or self.refusal in ("stalled", "broken"))

    @property
    def output(self) -> str:
        """The output, if the call `has_output`. It echoes a secret, which the run log must mask."""
        assignment = self.assignment
        return f"{assignment.run_id} {assignment.attempt} {assignment.target.get('env', {}).get('KEY', '')}"


class Notification(NamedTuple):
    at_ms: int
    destination: str
    body: str
    """The payload of a webhook, or the title of a message for people."""
    headers: Mapping[str, str] | None = None


def scripted_executors(
    node: str, calls: list[Call], now_ms: Callable[[], int], disabled_types: Mapping[str, Sequence[str]]
) -> dict[str, Executor]:
    """Return a node's executor for each target type that is not disabled on it. All of them append to `calls`."""
    kinds = {"http": _HttpTarget, "kubernetes": _RemoteTarget, "noop": _NoopTarget}
    kinds |= dict.fromkeys(("command", "container", "grpc"), _Target)
    return {name: kind(node, calls, now_ms) for name, kind in kinds.items() if name not in disabled_types.get(node, ())}


class _Target:
    def __init__(self, node: str, calls: list[Call], now_ms: Callable[[], int]) -> None:
        self._node = node
        self._calls = calls
        self._now_ms = now_ms

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        call = self._start(assignment)
        await asyncio.sleep(call.duration_ms / 1000)
        return _end(call, output)

    def _start(self, assignment: Assignment) -> Call:
        duration_s = min(_script(assignment, self._node)[0], assignment.timeout_s)
        self._calls.append(Call(assignment, self._node, self._now_ms(), duration_ms=duration_s * 1000))
        return self._calls[-1]

    async def close(self) -> None:
        """Do nothing; there are no resources to release."""


def _script(assignment: Assignment, node: str, slack_s: float = 0) -> tuple[float, str]:
    """Return the duration in seconds and the outcome that the args ask for."""
    script = json.loads(assignment.args) or {}
    takes_s, outcome = script.get("takes_s", 0), script.get("outcome", "succeeded")
    if outcome == "flaky":
        outcome = "failed" if assignment.attempt == 1 else "succeeded"
    elif outcome in REFUSALS and assignment.attempt > BUSY_ATTEMPTS:
        outcome = "succeeded"
    elif outcome == "limited" and "4xx" in assignment.target.get("success_codes", ""):
        outcome = "busy"  # A 429 would be a success.
    elif outcome == "uneven":
        outcome = "failed" if node == "n2" else "succeeded"
    return takes_s, "timed_out" if takes_s > assignment.timeout_s + slack_s else outcome


def _end(call: Call, output: OutputSink) -> Outcome:
    outcome = _script(call.assignment, call.node)[1]
    code = FAILURE_CODES.get(outcome)
    call.outcome = OutcomeKind("failed" if code else "succeeded" if outcome == "accepted" else outcome)
    call.refuses_retry = code == 3 and call.assignment.target["no_retry_codes"] == NO_RETRY_CODES
    call.refusal = outcome if outcome in REFUSALS and call.assignment.target["type"] == "grpc" else None
    output.write(call.output.encode())
    call.has_output = True
    return Outcome(kind=call.outcome, status=code)


class _NoopTarget(_Target):
    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self._calls.append(Call(assignment, self._node, self._now_ms(), OutcomeKind.SUCCEEDED))
        return Outcome(kind=OutcomeKind.SUCCEEDED)


class _RemoteTarget(_Target):
    """A RemoteExecutor. Its calls continue without their node, and another node can follow them."""

    _handles = 0

    def new_handle(self, target: Mapping[str, Any], job_name: str) -> str:
        self._handles += 1
        return f"{target['namespace']}/{self._node.replace('/', '-')}-{self._now_ms()}-{self._handles}"

    def release(self, run_id: str, handle: str) -> None:
        """Do nothing; the record of the call is kept."""

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        remote = assignment.remote
        assert remote is not None
        started = {call.assignment.remote.handle: call for call in self._calls if call.assignment.remote}
        if remote.handle not in started and not remote.may_create:
            return Outcome(kind=OutcomeKind.LOST)
        if remote.handle not in started and remote.stop.is_set():
            return Outcome(kind=OutcomeKind.CANCELLED)
        call = started.get(remote.handle) or self._start(assignment)
        with suppress(TimeoutError):
            async with asyncio.timeout((call.at_ms + call.duration_ms - self._now_ms()) / 1000):
                await remote.stop.wait()
                return Outcome(kind=OutcomeKind.CANCELLED)
        return _end(call, output)


class _HttpTarget(_Target, HttpExecutor):
    """The real HTTP executor, and the servers that it calls."""

    def __init__(self, node: str, calls: list[Call], now_ms: Callable[[], int]) -> None:
        _Target.__init__(self, node, calls, now_ms)
        HttpExecutor.__init__(self)
        self.client._connector = _MemoryConnector(self._respond)
        self._running: dict[str, Call] = {}
        self._token_requests: dict[str, Request] = {}

    def start(self, team: str, assignment: Assignment, output: OutputSink, observer: CallObserver) -> Cancellable:
        def on_end(outcome: Outcome | None) -> None:
            if outcome is not None:
                self._record(call, outcome)
            elif not call.requests:  # It was withdrawn or cancelled while it waited for a connection.
                self._calls.remove(call)
            observer.on_end(outcome)

        pacing._budgets.setdefault(self.client.loop, _UnlimitedBudget())
        call = self._running[assignment.run_id] = self._start(assignment)
        recording = SimpleNamespace(on_queued=observer.on_queued, on_dequeued=observer.on_dequeued, on_end=on_end)
        return HttpExecutor.start(self, team, assignment, output, recording)

    def _record(self, call: Call, outcome: Outcome) -> None:
        assignment, call.reported = call.assignment, outcome.kind
        # A timeout takes effect at the second check after it, so a response that arrives before then still counts.
        slack_s = 0 if outcome.kind is OutcomeKind.TIMED_OUT else 2 * TIMEOUT_SLACK_S
        takes_s, scripted = _script(assignment, self._node, slack_s)
        if call.requests and MOVED.match(call.requests[-1].path):
            is_cut_short = outcome.kind is OutcomeKind.TIMED_OUT and assignment.timeout_s <= TIMEOUT_SLACK_S
            scripted, call.duration_ms = "timed_out" if is_cut_short else "failed", 0
        elif abs(takes_s - assignment.timeout_s) < 0.001 and outcome.kind is OutcomeKind.TIMED_OUT:
            scripted = "timed_out"  # The response and the timeout coincided.
        elif scripted == "succeeded" and (assignment.target["success_text"] or "") not in call.output:
            scripted = "failed"
        call.outcome = OutcomeKind("failed" if scripted in FAILURE_CODES else scripted)
        call.refuses_retry &= scripted in FAILURE_CODES
        call.refusal = scripted if scripted in REFUSALS else None
        call.retry_after_s = RETRY_AFTER_S if "Retry-After" in REFUSALS.get(scripted, "") else 0

    def _respond(self, request: Request) -> tuple[float, str, str]:
        """Return the delay in seconds, the status with any headers, and the body of the response."""
        if request.path == "/token":
            token = f"{CONFIDENTIAL}-token-{len(self._token_requests)}"
            self._token_requests[f"Bearer {token}"] = request
            return 0, "200", json.dumps({"access_token": token, "expires_in": 20})
        if (call := self._running.get(request.headers.get("horae-run-id", ""))) is None:
            return 0, "400", ""
        call.requests.append(request)
        call.token_request = self._token_requests.get(call.requests[0].headers.get("authorization", ""))
        if moved := MOVED.match(request.path):
            return 0, f"{moved[1]}\r\nLocation: //{moved[2]}/final", ""
        takes_s, outcome = _script(call.assignment, call.node, slack_s=inf)
        success, failure = STATUSES[call.assignment.target["success_codes"]]
        special = {"accepted": "202\r\nHorae-Completion: async", **REFUSALS}
        special |= {"never": f"{failure}\r\nHorae-Retry: never", "gone": str(failure if success == 404 else 410)}
        status = special.get(outcome, str(failure if outcome == "failed" else success))
        listed = NO_RETRY_STATUSES[call.assignment.target["no_retry_codes"]]
        call.refuses_retry = outcome == "never" or int(status[:3] or 0) in listed
        echo = " ".join(request.headers.get(name, "") for name in ("x-key", "authorization"))
        call.has_output = (
            request.method != "HEAD" and status not in ("204", "") and takes_s <= call.assignment.timeout_s
        )
        return takes_s, status, call.output + echo if call.has_output else ""


class _UnlimitedBudget(pacing._Budget):
    """A CPU budget that never runs out. The real one measures real time, which would differ between two runs."""

    def submit(self, stream: pacing.PacedStream) -> None:
        self._spent_s = -inf
        super().submit(stream)


class _MemoryConnector(Connector):
    """Opens connections without sockets or TLS handshakes. The server sees the TLS settings of each instead."""

    def __init__(self, respond: Callable[[Request], tuple[float, str, str]]) -> None:
        super().__init__(EgressRules(), None)
        self._respond = respond
        self._sampled = inf, 0.0  # A sample of the real CPU time would differ between two runs.

    async def open(self, team: str, endpoint: Endpoint) -> Connection:
        connection = Connection()
        connection.connection_made(_ServerTransport(endpoint, connection, self._respond))
        return connection

    async def wait_accepted(self, endpoint: Endpoint) -> None:
        """Return at once, because the server accepts every connection."""


class _ServerTransport(asyncio.Transport):
    def __init__(
        self, endpoint: Endpoint, client: Connection, respond: Callable[[Request], tuple[float, str, str]]
    ) -> None:
        super().__init__()
        self._endpoint = endpoint
        self._client = client
        self._respond = respond

    def write(self, data: bytes | bytearray | memoryview) -> None:
        head, _, body = bytes(data).decode().partition("\r\n\r\n")
        first, *lines = head.split("\r\n")
        method, path, _ = first.split()
        headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        delay_s, status, text = self._respond(Request(self._endpoint, method, path, headers, body))
        response = f"HTTP/1.1 {status}\r\nContent-Length: {len(text)}\r\n\r\n{text}"
        send = partial(self._send, response.encode()) if status else self._break
        asyncio.get_running_loop().call_later(delay_s, send)

    def _break(self) -> None:
        """Reset the connection after the first bytes of a response, so that it cannot pass for a stale one."""
        self._send(b"HTTP/1.1 ")
        self._client.connection_lost(ConnectionResetError())

    def _send(self, response: bytes) -> None:
        if self._client.is_open:
            self._client.data_received(response)

    def get_write_buffer_size(self) -> int:
        return 0

    def abort(self) -> None:
        """Do nothing; the client has marked the connection as closed."""

    pause_reading = resume_reading = abort


@dataclass(frozen=True)
class Webhooks:
    """A webhook sender that succeeds, except for URLs that end in /down."""

    received: list[Notification]
    now_ms: Callable[[], int]

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        self.received.append(Notification(self.now_ms(), url, body.decode(), headers))
        return "connection refused" if url.endswith("/down") else None


class Alerts(AlertSender):
    """A sender of messages for people that needs no Apprise process."""

    def __init__(self, received: list[Notification], now_ms: Callable[[], int]) -> None:
        super().__init__()
        self._received = received
        self._now_ms = now_ms

    def unavailable(self, destination: str) -> None:
        return None

    async def send(self, destination: str, message: Message) -> None:
        self._received.append(Notification(self._now_ms(), destination, message.title))
