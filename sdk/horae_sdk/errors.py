"""Exceptions raised by the clients."""

from collections.abc import Mapping, Sequence
from typing import Any

FOREIGN_PROBLEM_TYPE = "about:blank"
"""The `type` of the problem that stands for an error page of a proxy or another server."""


class ClientError(Exception):
    """Base class of all client errors. `detail` states the problem; `str()` adds the invalid fields and the remedy."""

    definite = True
    """True if the request changed nothing and never will. False if a write may have been applied."""
    remedy = ""

    @property
    def detail(self) -> str:
        return super().__str__()

    def __str__(self) -> str:
        outcome = "" if self.definite else "The request may have been applied."
        return "\n".join(filter(None, [*self.lines(), self.remedy, outcome]))

    def lines(self) -> list[str]:
        """Return the detail, followed by an indented line for each invalid field."""
        return [self.detail]


class BadArgument(ClientError):
    """A setting or a value cannot be used. Nothing was sent."""


class BadAddress(BadArgument):
    """A node address is not a valid HTTP or HTTPS URL."""


class BadHeader(BadArgument):
    """A token or idempotency key contains a control character."""


class Refused(ClientError):
    """A node rejected the request. `problem` is its problem document (RFC 9457); `errors` lists the invalid fields."""

    def __init__(self, problem: Mapping[str, Any], retry_after_s: float = 0) -> None:
        super().__init__(problem)
        self.problem = problem
        self.status = int(problem.get("status", 0))
        self.errors: Sequence[Mapping[str, Any]] = problem.get("errors", ())
        self.definite = problem.get("outcome", "definite") == "definite"
        self.retry_after_s = retry_after_s

    @property
    def detail(self) -> str:
        return str(self.problem.get("detail") or self.problem.get("title") or "The request was rejected.")

    def lines(self) -> list[str]:
        return [self.detail, *(f"  {field.get('path') or 'body'}: {field.get('message')}" for field in self.errors)]


class Invalid(Refused):
    """The request is malformed, too large or has invalid fields (400, 413, 422)."""


class AuthError(Refused):
    """The token is missing, invalid or expired (401), or does not permit the request (403)."""

    remedy = "Check the `token` argument or HORAE_TOKEN. `horae whoami` shows a token's role and team."


class NotFound(Refused):
    """The object does not exist (404)."""


class Conflict(Refused):
    """The request conflicts with the object's state (409), or the object no longer has the given version (412)."""


class WrongCluster(Refused):
    """The nodes that responded belong to another cluster than the client's `cluster_id` (421)."""

    remedy = (
        "If the cluster was restored or recovered, restart this program, and update HORAE_CLUSTER_ID if it is set. "
        "Otherwise, run `horae doctor`."
    )


class RateLimited(Refused):
    """A rate limit was still exceeded after the retries (429). Try again in `retry_after_s` seconds."""


class NoQuorum(Refused):
    """Nodes responded, but none could reach a majority in time or, for a run log, the log store (503)."""

    remedy = "Run `horae doctor` to find the cause."


class Unreachable(ClientError):
    """No node responded.

    `tries` has one error message per address. `certificate_rejected` is True if the TLS certificate of any node failed
    verification. `connected` is True if any node accepted the request and then did not respond in time. `proxied`
    is True if any try used a proxy from the environment.
    """

    def __init__(
        self,
        tries: Sequence[str],
        *,
        definite: bool = False,
        certificate_rejected: bool = False,
        connected: bool = False,
        proxied: bool = False,
    ) -> None:
        super().__init__(tries)
        self.tries = tuple(tries)
        self.certificate_rejected = certificate_rejected
        self.connected = connected
        self.proxied = proxied
        self.definite = definite
        if certificate_rejected:
            self.remedy = "Set HORAE_CACERT to the file of the CA that signed the certificate, or pass `tls`."
        elif connected:
            self.remedy = NoQuorum.remedy
        elif proxied:
            self.remedy = "Check the proxy's URL and that it can reach a running node, or add the nodes to NO_PROXY."
        else:
            self.remedy = "Check that Horae is running, and the `addresses` argument or HORAE_URL."

    @property
    def detail(self) -> str:
        return "; ".join(self.tries)


_BY_STATUS: Mapping[int, type[Refused]] = {
    400: Invalid,
    401: AuthError,
    403: AuthError,
    404: NotFound,
    409: Conflict,
    412: Conflict,
    413: Invalid,
    421: WrongCluster,
    422: Invalid,
    429: RateLimited,
    503: NoQuorum,
}


def from_problem(problem: Mapping[str, Any], retry_after_s: float = 0) -> Refused:
    """Return the exception for a problem document, such as the `problem` in a result of a batch."""
    kind = _BY_STATUS.get(problem.get("status", 0), Refused)
    if kind in (NotFound, WrongCluster) and problem.get("type") == FOREIGN_PROBLEM_TYPE:
        kind = Refused  # A proxy without a route says nothing about the object or the cluster.
    return kind(problem, retry_after_s)
