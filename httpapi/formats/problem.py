"""Error responses as RFC 9457 problem details, and the errors that are specific to HTTP.

Every error is returned through `problem_response`. An error class's docstring is its default message.
"""

import re
import secrets
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

import msgspec
from aiohttp import web

from httpapi.formats.decode import ERRORS_MAX
from node.interface.errors import HoraeError, Malformed

CONTENT_TYPE = "application/problem+json"
RETRY_AFTER_S = 1
"""The Retry-After value for 429 and 503. Elections and queues usually progress within a second."""
TEXT_LENGTH_MAX = 2_000
"""Error texts may quote the request, so they are truncated."""
SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
"""Read-only methods. An error response to any other method says whether the write may have been applied."""


class Forbidden(HoraeError):
    """This request is not allowed."""

    status = 403


class NoSuchPath(HoraeError):
    """No resource exists at this path."""

    status = 404


class MethodNotAllowed(HoraeError):
    """This path does not support the request method."""

    status = 405


class TooSlow(HoraeError):
    """Timed out waiting for the request body."""

    status = 408


class UnsupportedMediaType(HoraeError):
    """The request body has an unsupported content type."""

    status = 415


class ExpectationFailed(HoraeError):
    """The Expect header has an unsupported value."""

    status = 417


class WrongCluster(HoraeError):
    """This node does not belong to the cluster that the request names."""

    status = 421


class TooMany(HoraeError):
    """Rate limit exceeded; the request was not processed."""

    status = 429

    def __init__(self, detail: str | None = None, *, retry_after_s: int = RETRY_AFTER_S) -> None:
        super().__init__(detail)
        self.retry_after_s = retry_after_s


class Unexpected(HoraeError):
    """Internal error. Search the node's log for the ID in `instance`."""

    status = 500
    definite = False

    def __init__(self) -> None:
        self.occurrence = secrets.token_hex(8)
        """The ID under which the caller logs the cause."""
        super().__init__(f"{Unexpected.__doc__} Id: {self.occurrence}")


class Interrupted(HoraeError):
    """The request stalled the node and was interrupted. Send a smaller one, and report this as a bug in Horae."""

    status = 500
    definite = False


class PeerUnreachable(HoraeError):
    """The node that holds the requested data is unreachable."""

    status = 502


class PeerResponseLost(PeerUnreachable):
    """The request was forwarded to a node that did not respond; it may have been applied."""

    definite = False


def unreadable_body(error: Exception) -> Malformed:
    """Return the error for a corrupt or incomplete body. aiohttp gives the cause on the last line of its message."""
    reason = str(error).strip().splitlines()[-1:]
    return Malformed(f"Cannot read the request body: {''.join(reason).strip()}")


def problem_type(error: HoraeError) -> str:
    """Return the stable error type: a URN derived from the class name."""
    return "urn:horae:error:" + re.sub(r"(?<!^)(?=[A-Z])", "-", type(error).__name__).lower()


def problem(error: HoraeError, *, write: bool) -> dict[str, Any]:
    """Return the problem document for an error."""
    detail = str(error) if write else str(error).replace("; nothing was changed", "")
    members: dict[str, Any] = {
        "type": problem_type(error),
        "title": HTTPStatus(error.status).phrase,
        "status": error.status,
        "detail": detail[:TEXT_LENGTH_MAX],
    }
    if error.errors:
        members["errors"] = [
            {"path": field.path[:TEXT_LENGTH_MAX], "message": field.message[:TEXT_LENGTH_MAX]}
            for field in error.errors[:ERRORS_MAX]
        ]
    if write:
        members["outcome"] = "definite" if error.definite else "indefinite"
    return members


def problem_response(error: HoraeError, *, method: str, headers: Mapping[str, str] | None = None) -> web.Response:
    """Return the response to a failed request."""
    body = problem(error, write=method not in SAFE_METHODS)
    if isinstance(error, Unexpected):
        body["instance"] = f"urn:horae:occurrence:{error.occurrence}"
    response = web.Response(
        body=msgspec.json.encode(body), status=error.status, content_type=CONTENT_TYPE, headers=headers
    )
    if error.status == HTTPStatus.UNAUTHORIZED:
        response.headers["WWW-Authenticate"] = 'Bearer realm="horae"'
    if error.status in (429, 503):
        response.headers["Retry-After"] = str(getattr(error, "retry_after_s", RETRY_AFTER_S))
    return response
