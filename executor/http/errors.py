"""One-line descriptions of failed HTTP attempts.

A description never contains a traceback or the full URL, whose query or user part may hold a secret.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

from yarl import URL

from executor.base.text import one_line
from executor.base.watchdog import Stalled
from executor.http.connection import RequestFailed, Response
from executor.http.redirects import RedirectRejected
from executor.http.urls import InvalidUrl, plain_url, resolve_location

_RETRY_AFTER_STATUSES = frozenset({429, 503})


def describe_status(response: Response, url: Callable[[], URL]) -> str:
    """Describe an unsuccessful status. For a redirect, add the location, relative to `url()`, and a suggestion."""
    status = f"HTTP {response.status} {response.reason}".strip()
    if 300 <= response.status < 400 and (location := response.headers.get("Location")) is not None:
        where = _where(url(), location)
        return one_line(f"{status} to {where}: not followed; set the job's url to the final address")
    return one_line(status)


def describe_error(error: BaseException) -> str:
    """Describe an error that occurred before the response was complete."""
    match error:
        case RequestFailed() | RedirectRejected() | Stalled():
            return one_line(str(error))
        case InvalidUrl():
            return "the target's url is not valid"
        case _:
            return f"the request failed: {type(error).__name__}"


def retry_after_s(status: int, headers: Mapping[str, str]) -> float | None:
    """Return the Retry-After delay of a 429 or 503 response in seconds, uncapped, or None.

    A date is measured from the response's own Date header, so this node's clock has no effect.
    """
    text = headers.get("Retry-After", "").strip()
    if status not in _RETRY_AFTER_STATUSES or not text:
        return None
    wait_s = float(text) if text.isascii() and text.isdigit() else _seconds_between(headers.get("Date"), text)
    return None if wait_s is None else max(wait_s, 0.0)


def _seconds_between(earlier: str | None, later: str) -> float | None:
    if earlier is None:
        return None
    try:
        return (_http_date(later) - _http_date(earlier)).total_seconds()
    except (ValueError, OverflowError):
        return None


def _http_date(text: str) -> datetime:
    moment = parsedate_to_datetime(text)
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)


def _where(base: URL, location: str) -> str:
    try:
        return plain_url(resolve_location(base, location))
    except ValueError:
        return "an invalid address"
