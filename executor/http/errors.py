"""One-line descriptions of failed HTTP attempts.

A description never contains a traceback or the full URL, whose query or user part may hold a secret.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from ssl import SSLCertVerificationError, SSLError

import aiohttp
from yarl import URL

from executor.base.text import one_line
from executor.http.egress import AddressBlocked
from executor.http.redirects import RedirectRejected
from executor.http.session import HeadTooLarge
from executor.http.urls import InvalidUrl, plain_url, resolve_location

_RETRY_AFTER_STATUSES = frozenset({429, 503})


def describe_status(response: aiohttp.ClientResponse) -> str:
    """Describe an unsuccessful status. For a redirect, add the location and a suggestion."""
    status = f"HTTP {response.status} {response.reason or ''}".strip()
    location = response.headers.get("Location")
    if 300 <= response.status < 400 and location is not None:
        where = _where(response.url, location)
        return one_line(f"{status} to {where}: not followed; set the job's url to the final address")
    return one_line(status)


def describe_error(error: BaseException) -> str:
    """Describe an error that occurred before the response was complete."""
    return one_line(_describe(error))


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


def _describe(error: BaseException) -> str:
    match error:
        case RedirectRejected() | HeadTooLarge():
            return str(error)
        case aiohttp.ClientConnectorDNSError():
            return f"cannot resolve {error.host}: {_os_reason(error.os_error)}"
        case aiohttp.ClientConnectorCertificateError():
            return f"the TLS certificate of {error.host}:{error.port} is not trusted: {_certificate_reason(error)}"
        case aiohttp.ClientConnectorSSLError():
            return f"the TLS handshake with {error.host}:{error.port} failed: {_os_reason(error.os_error)}"
        case aiohttp.ClientConnectorError():
            return f"cannot connect to {error.host}:{error.port}: {_os_reason(error.os_error)}"
        case aiohttp.ServerTimeoutError():
            return "cannot connect: the connection timed out"
        case aiohttp.ClientPayloadError():
            return "the response ended before it was complete"
        case aiohttp.ClientResponseError():
            return "the response is not valid HTTP"
        case InvalidUrl() | aiohttp.InvalidURL() | aiohttp.NonHttpUrlClientError():
            return "the target's url is not valid"
        case aiohttp.ClientError():
            return "the connection was closed without a response"
        case _:
            return f"the request failed: {type(error).__name__}"


def _os_reason(error: OSError) -> str:
    if isinstance(error, AddressBlocked):
        return str(error)
    if isinstance(error, SSLError):
        return error.reason or str(error)
    if error.errno is not None and error.errno > 0:  # DNS errors have negative numbers and their own text
        return os.strerror(error.errno)
    return error.strerror or str(error)


def _certificate_reason(error: aiohttp.ClientConnectorCertificateError) -> str:
    cause = error.certificate_error
    return cause.verify_message if isinstance(cause, SSLCertVerificationError) else str(cause)
