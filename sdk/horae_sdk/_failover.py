"""Failover and retry decisions, and the conversion of failures to exceptions. This module does no I/O."""

import math
import os
import random
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any

import httpx
import msgspec

from horae_sdk._json import decode_json
from horae_sdk._proxies import ProxiedError
from horae_sdk._requests import without_password
from horae_sdk.errors import (
    FOREIGN_PROBLEM_TYPE,
    ClientError,
    NoQuorum,
    RateLimited,
    Refused,
    Unreachable,
    WrongCluster,
    from_problem,
)

CONNECT_TIMEOUT_S = 3.0
SILENCE_S = 1.5
"""A node that is silent for this long is left. It outlasts an election, and the repetition of a lost SYN packet."""
TIMEOUT_S_MIN = 0.001
"""A socket takes a timeout of 0 to mean non-blocking."""
BACKOFF_S = 0.1
BACKOFF_S_MAX = 2.0
DETAIL_LENGTH_MAX = 200
"""Maximum characters quoted from an error response that is not Horae's, such as a proxy's error page."""
PROXY_DENIALS = ("401", "403", "407")
"""The statuses with which a proxy refuses a client. Repeating a wrong password could lock the account."""


class Timeouts(Mapping[str, float]):
    """httpx's timeouts for one try. Each is cut to the time left before `deadline` when its step starts."""

    def __init__(self, connect_s: float, silence_s: float, deadline: float) -> None:
        self._limits_s = {"connect": min(connect_s, silence_s), "read": silence_s, "write": silence_s}
        self.deadline = deadline
        self.silence_s = round(self["read"], 2)

    def __getitem__(self, step: str) -> float:
        return max(min(self._limits_s[step], self.deadline - time.monotonic()), TIMEOUT_S_MIN)

    def __iter__(self) -> Iterator[str]:
        return iter(self._limits_s)

    def __len__(self) -> int:
        return len(self._limits_s)


class Tries:
    """The tries of one request. Iterating yields each address to try, and the seconds to wait before it.

    A round tries every address. Further rounds start for up to `retry_s` seconds. A request that is not `repeatable`
    is sent again only while no try may have been applied. Everything ends after `deadline_s`.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        read_only: bool,
        repeatable: bool,
        retry_s: float,
        deadline_s: float = math.inf,
    ) -> None:
        self._addresses = addresses
        self._read_only = read_only
        self._repeatable = repeatable
        self._has_retries = retry_s > 0
        self._retry_until = time.monotonic() + min(retry_s, deadline_s)
        self._deadline = time.monotonic() + deadline_s
        self.silent: set[str] = set()
        """The addresses at which a try has timed out."""
        self._round: dict[str, ClientError] = {}
        self._broken = False
        self._hopeless: set[str] = set()
        self.definite = True
        """False once a try may have been applied."""

    def __iter__(self) -> Iterator[tuple[str, float]]:
        wait_s, backoff_s = 0.0, BACKOFF_S
        while True:
            self._round, self._hopeless = {}, set()
            for address in sorted(self._addresses, key=self.silent.__contains__):
                yield address, wait_s
                wait_s = 0.0
                if self._broken and self._repeatable:  # The node may just have closed an idle connection.
                    yield address, 0.0
                if not (self.definite or self._repeatable) or time.monotonic() >= self._deadline:
                    return
                if isinstance(self._round[address], RateLimited):  # Another node would be a way around the limit.
                    break
            failures = [error for address, error in self._round.items() if address not in self._hopeless]
            wait_s = min((error.retry_after_s for error in failures if isinstance(error, Refused)), default=0.0)
            wait_s += random.uniform(backoff_s / 2, backoff_s)
            backoff_s = min(backoff_s * 2, BACKOFF_S_MAX)
            if self._hopeless.issuperset(self._round) or time.monotonic() + wait_s > self._retry_until:
                return

    def may_leave(self) -> bool:
        """Return whether a silent node is left early. Once most are silent, the cluster or the network is slow."""
        return self._has_retries and len(self.silent) <= len(set(self._addresses)) / 2

    def timeouts(self, timeout_s: float, expected_s: float | None = None) -> Timeouts:
        """Return the limits of the next try. `expected_s` is the time in which a healthy node responds, if known."""
        if not self.may_leave():
            return Timeouts(CONNECT_TIMEOUT_S, timeout_s, self._deadline)
        silence_s = timeout_s if expected_s is None else min(timeout_s, expected_s + SILENCE_S)
        return Timeouts(SILENCE_S, silence_s, self._deadline)

    def failed(self, address: str, error: httpx.RequestError, timeout_s: float, *, is_probe: bool = False) -> None:
        """Record a try, or the probe before it, that got no complete response."""
        failure = network_error(address, error, read_only=self._read_only or is_probe, timeout_s=timeout_s)
        self._record(address, failure)
        error = error.error if isinstance(error, ProxiedError) else error
        if failure.certificate_rejected or _proxy_status(error) in PROXY_DENIALS:
            self._hopeless.add(address)
        if isinstance(error, httpx.TimeoutException):
            self.silent.add(address)
        self._broken = isinstance(error, httpx.ReadError | httpx.WriteError | httpx.RemoteProtocolError)

    def rejected(self, address: str, response: httpx.Response, content: bytes) -> Refused | None:
        """Record an error response. Return its exception if it is conclusive, or None if another try may succeed."""
        error = _response_error(address, response, content, read_only=self._read_only)
        if isinstance(error, WrongCluster):
            self._hopeless.add(address)
        if isinstance(error, NoQuorum | RateLimited | Unreachable | WrongCluster):
            self._record(address, error)
            return None
        return self._with_outcome(error)

    def error(self) -> ClientError:
        """Merge the errors of the last round, preferring a node's response."""
        if responses := [error for error in self._round.values() if isinstance(error, Refused)]:
            own = [error for error in responses if not isinstance(error, WrongCluster)]
            return self._with_outcome((own or responses)[-1])
        unreachable = [error for error in self._round.values() if isinstance(error, Unreachable)]
        return Unreachable(
            [message for error in unreachable for message in error.tries],
            definite=self.definite,
            certificate_rejected=any(error.certificate_rejected for error in unreachable),
            connected=any(error.connected for error in unreachable),
            proxied=any(error.proxied for error in unreachable),
        )

    def _record(self, address: str, error: ClientError) -> None:
        self._round[address] = error
        self._broken = False
        self.definite &= error.definite

    def _with_outcome(self, error: Refused) -> Refused:
        if self.definite:
            return error
        return from_problem({**error.problem, "outcome": "indefinite"}, error.retry_after_s)


def network_error(address: str, error: httpx.RequestError, *, read_only: bool, timeout_s: float) -> Unreachable:
    """Return the exception for a try that got no complete response."""
    route, stage = without_password(address), None
    if isinstance(error, ProxiedError):
        route, stage, error = f"{route} via {error.proxy}", error.stage, error.error
    cause = _root_cause(error)
    unsent = stage != "sent" if stage else isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
    timed_out = isinstance(error, httpx.TimeoutException)
    if isinstance(cause, ssl.SSLCertVerificationError):
        reason = f"its certificate is not accepted: {getattr(cause, 'verify_message', '') or cause}"
    elif isinstance(error, httpx.ProxyError):
        reason = f"the proxy responded with {str(error)[:DETAIL_LENGTH_MAX]}"
    elif timed_out:
        reason = "the connection timed out" if unsent else f"no response within {timeout_s:g} s"
    elif unsent and isinstance(cause, ssl.SSLError):
        reason = "TLS handshake failed; if it does not use TLS, use an http:// address"
    elif isinstance(cause, OSError) and cause.errno and not isinstance(cause, ssl.SSLError):
        reason = (os.strerror(cause.errno) if cause.errno > 0 else str(cause.strerror)).lower()
    else:
        reason = str(error)[:DETAIL_LENGTH_MAX] or "the connection was closed"
    return Unreachable(
        [f"{route}: cannot connect to the proxy: {reason}" if stage == "connect" else f"{route}: {reason}"],
        definite=read_only or unsent or _proxy_status(error) in ("401", "407"),
        certificate_rejected=isinstance(cause, ssl.SSLCertVerificationError) and stage != "connect",
        connected=timed_out and not unsent,
        proxied=stage is not None,
    )


def is_proxy_error(response: httpx.Response) -> bool:
    """Return whether a forwarding proxy responded in place of the node. Proxies use 500 to 504 for a dead node."""
    return (response.is_server_error or str(response.status_code) in PROXY_DENIALS) and not _is_problem(response)


def _proxy_status(error: httpx.RequestError) -> str:
    return str(error)[:3] if isinstance(error, httpx.ProxyError) else ""


def _is_problem(response: httpx.Response) -> bool:
    return bool(response.headers.get("Content-Type", "").startswith("application/problem+json"))


def _root_cause(error: BaseException) -> BaseException:
    """Return the operating system's or the TLS library's error, which httpx wraps several times."""
    while not (isinstance(error, OSError) and error.errno):
        inner = error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error.__cause__ or error.__context__
        if inner is None:
            break
        error = inner
    return error


def _response_error(
    address: str, response: httpx.Response, content: bytes, *, read_only: bool
) -> Refused | Unreachable:
    status = response.status_code
    problem = json_object(content) if _is_problem(response) else None
    if problem is None and status in (HTTPStatus.BAD_GATEWAY, HTTPStatus.GATEWAY_TIMEOUT):
        reason = f"the proxy cannot reach a node (status {status})"
        return Unreachable([f"{without_password(address)}: {reason}"], definite=read_only)
    if problem is None:  # A proxy responded, so the outcome of a write is unknown.
        text = " ".join(content[: DETAIL_LENGTH_MAX * 4].decode("utf-8", "replace").split())[:DETAIL_LENGTH_MAX]
        title = httpx.codes.get_reason_phrase(status) or "Unknown status"
        if status == HTTPStatus.NOT_FOUND:
            text = "this response is not from Horae. Check the address, and the routes of any proxy."
        detail = f"Status {status} from {without_password(address)}: {text or title}"
        problem = {"type": FOREIGN_PROBLEM_TYPE, "title": title, "detail": detail}
        problem |= {} if read_only else {"outcome": "indefinite"}
    retry_after = response.headers.get("Retry-After", "")
    return from_problem(problem | {"status": status}, float(retry_after) if retry_after.isdecimal() else 0)


def json_object(content: bytes, decode: Callable[[bytes], Any] = decode_json) -> dict[str, Any] | None:
    """Decode a JSON object, or return None if the content is something else."""
    try:
        value = decode(content)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    return value if isinstance(value, dict) else None
