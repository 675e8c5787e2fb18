"""One-line descriptions of failed HTTP attempts.

A description never contains a traceback or the full URL, whose query or user part may hold a secret.
"""

from collections.abc import Callable, Mapping
from datetime import UTC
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


def retry_after_s(status: int, headers: Mapping[str, str], now_s: float) -> float | None:
    """Return the Retry-After delay of a 429 or 503 response in seconds, uncapped, or None.

    A date is measured from the response's own Date header, so that the clocks need not agree. Without a valid one, it
    is measured from the Unix time `now_s` (RFC 9110, 6.6.1).
    """
    text = headers.get("Retry-After", "").strip()
    if status not in _RETRY_AFTER_STATUSES:
        return None
    if text.isascii() and text.isdigit():
        return float(text)
    if (until_s := _unix_s(text)) is None:
        return None
    sent_s = _unix_s(headers.get("Date", ""))
    return max(until_s - (now_s if sent_s is None else sent_s), 0.0)


def _unix_s(http_date: str) -> float | None:
    try:
        moment = parsedate_to_datetime(http_date)
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    except ValueError, OverflowError:
        return None


def _where(base: URL, location: str) -> str:
    try:
        return plain_url(resolve_location(base, location))
    except ValueError:
        return "an invalid address"
