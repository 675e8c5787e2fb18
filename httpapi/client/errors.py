"""Exceptions raised by the client."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any


class ClientError(Exception):
    """Base class of all client errors."""

    definite = True
    """True if the request changed nothing and never will. False if a write may have been applied."""


class BadAddress(ClientError):
    """A node address is not a valid HTTP or HTTPS URL."""


class BadHeader(ClientError):
    """A token or idempotency key contains a control character and cannot be sent."""


class Refused(ClientError):
    """A node rejected the request. `problem` is its problem document (RFC 9457); `errors` lists the invalid fields."""

    def __init__(self, problem: Mapping[str, Any]) -> None:
        super().__init__(str(problem.get("detail") or problem.get("title") or "The request was rejected."))
        self.problem = problem
        self.status = int(problem.get("status", 0))
        self.errors: Sequence[Mapping[str, Any]] = problem.get("errors", ())
        self.definite = problem.get("outcome", "definite") == "definite"


class NoQuorum(Refused):
    """Nodes responded, but none could reach a majority in time or, for a run log, the log store (503)."""


class Unreachable(ClientError):
    """No node responded.

    `tries` has one error message per address. `certificate_rejected` is True if the TLS certificate of any node failed
    verification. `connected` is True if any node accepted the request and then did not respond in time.
    """

    def __init__(
        self, tries: Sequence[str], *, definite: bool, certificate_rejected: bool = False, connected: bool = False
    ) -> None:
        super().__init__("; ".join(tries))
        self.tries = tuple(tries)
        self.certificate_rejected = certificate_rejected
        self.connected = connected
        self.definite = definite
