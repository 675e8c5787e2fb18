"""Build the request that follows a redirect. Does no I/O.

The rules are those of browsers and curl (RFC 9110, 15.4; Fetch, 4.4), with two restrictions that protect secrets: a
job's own headers are never sent to another origin, and https is never downgraded to http. The egress rules apply to
every hop.

A request that would lose a credential is not sent at all. A 200 for it may be a login page, so it could not count as a
success, and the retries would repeat whatever it did.

A job must ask for redirects, because most turn a POST into a GET, whose response would look like completed work.
"""

from collections.abc import Mapping
from dataclasses import replace
from textwrap import shorten

from multidict import CIMultiDict
from yarl import URL

from executor.http.request import DEFAULT_HEADERS, HttpCall
from executor.http.urls import InvalidUrl, is_same_origin, plain_url, resolve_location, url_error

REDIRECTS_MAX = 5
"""Maximum redirects followed per attempt."""
STATUSES = frozenset({301, 302, 303, 307, 308})
_KEEPS_METHOD = frozenset({307, 308})
_BODY_HEADERS = frozenset({"content-type", "content-encoding", "content-language"})
_DISPENSABLE_HEADERS = frozenset(
    {"accept", "accept-encoding", "accept-language", "cache-control", "host", "traceparent", "user-agent"}
)
"""A request does the same work without these. Any other header of a job may be a credential."""
_DROPPED_CHARS_MAX = 80
"""Leaves room for the address in an attempt's detail."""


class RedirectRejected(Exception):
    """A redirect that is not followed. The message gives the reason and contains no secret."""


def redirected(call: HttpCall, status: int, headers: Mapping[str, str], *, allow_link_local: bool) -> HttpCall:
    """Return the request that follows the redirect. Raises RedirectRejected."""
    url = _next_url(call.url, headers.get("Location", ""), allow_link_local)
    if _drops_body(status, call.method):
        call = _without_body(call)
    if not is_same_origin(url, call.url):
        call = _for_another_host(call, url)
    return replace(call, url=url)


def _next_url(base: URL, location: str, allow_link_local: bool) -> URL:
    try:
        url = resolve_location(base, location)
        problem = url_error(str(url), allow_link_local)
    except InvalidUrl as error:
        raise RedirectRejected(f"redirected to an invalid address: the URL {error}") from None
    if problem is not None:
        raise RedirectRejected(f"redirected to an address that cannot be called: the URL {problem}")
    if base.scheme == "https" and url.scheme == "http":
        raise RedirectRejected(f"redirected to {plain_url(url)}: redirects from https to http are not followed")
    return url


def _for_another_host(call: HttpCall, url: URL) -> HttpCall:
    """Return the request without the job's headers. Raises RedirectRejected if it needs anything private."""
    if dropped := _private_parts(call):
        names = shorten(", ".join(dropped), _DROPPED_CHARS_MAX, placeholder=" …")
        raise RedirectRejected(
            f"did not follow a redirect to another origin, which would drop {names}: {plain_url(url)}"
        )
    headers = CIMultiDict(DEFAULT_HEADERS)
    headers.update((name, value) for name, value in call.headers.items() if name.lower() not in call.private)
    tls = call.tls and replace(call.tls, client_cert=None, client_key=None)
    return replace(call, headers=headers, tls=tls, is_other_host=True)


def _private_parts(call: HttpCall) -> list[str]:
    """Name the parts of a request that the target may depend on, and that another origin must not get."""
    needed = call.private - _DISPENSABLE_HEADERS
    others = {
        "Authorization": call.needs_credential,
        "webhook-signature": call.signing_key is not None,
        "the client certificate": call.url.scheme == "https" and call.tls and call.tls.client_cert,
        "the body with its secret": call.is_body_secret,
    }
    return [name for name in call.headers if name.lower() in needed] + [name for name in others if others[name]]


def _drops_body(status: int, method: str) -> bool:
    """Return True if the next request is a GET or HEAD: after a 303, or after a POST that received 301 or 302."""
    return status == 303 or (method == "POST" and status not in _KEEPS_METHOD)


def _without_body(call: HttpCall) -> HttpCall:
    headers = CIMultiDict((name, value) for name, value in call.headers.items() if name.lower() not in _BODY_HEADERS)
    method = "HEAD" if call.method == "HEAD" else "GET"
    return replace(call, method=method, headers=headers, body=None, is_body_args=False, is_body_secret=False)
