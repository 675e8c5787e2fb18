"""Build the request that follows a redirect. Does no I/O.

The rules are those of browsers and curl (RFC 9110, 15.4; Fetch, 4.4), with two restrictions that protect secrets: a
job's own headers are never sent to another host, and https is never downgraded to http. The egress rules apply to every
hop.

A job must ask for redirects, because most turn a POST into a GET, whose response would look like completed work.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from multidict import CIMultiDict
from yarl import URL

from executor.http.request import DEFAULT_HEADERS, HttpCall
from executor.http.urls import InvalidUrl, plain_url, resolve_location, url_error

REDIRECTS_MAX = 5
"""Maximum redirects followed per attempt."""
STATUSES = frozenset({301, 302, 303, 307, 308})
_KEEPS_METHOD = frozenset({307, 308})
_BODY_HEADERS = frozenset({"content-type", "content-encoding", "content-language"})


class RedirectRejected(Exception):
    """A redirect that is not followed. The message gives the reason and contains no secret."""


def redirected(call: HttpCall, status: int, headers: Mapping[str, str], *, allow_link_local: bool) -> HttpCall:
    """Return the request that follows the redirect. Raises RedirectRejected."""
    url = _next_url(call.url, headers.get("Location", ""), allow_link_local)
    if _drops_body(status, call.method):
        call = _without_body(call)
    if url.origin() != call.url.origin():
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
    """Return the request without credentials or the job's headers. Raises RedirectRejected if the body is secret."""
    if call.is_body_secret:
        raise RedirectRejected(
            f"redirected to {plain_url(url)}, another host: not followed with a secret in the body or Content-Type; "
            f"set the job's url to the final address"
        )
    headers = CIMultiDict(DEFAULT_HEADERS)
    headers.update((name, value) for name, value in call.headers.items() if name.lower() not in call.private)
    tls = call.tls and replace(call.tls, client_cert=None, client_key=None)
    return replace(call, headers=headers, tls=tls, signing_key=None, is_other_host=True)


def _drops_body(status: int, method: str) -> bool:
    """Return True if the next request is a GET or HEAD: after a 303, or after a POST that received 301 or 302."""
    return status == 303 or (method == "POST" and status not in _KEEPS_METHOD)


def _without_body(call: HttpCall) -> HttpCall:
    headers = CIMultiDict((name, value) for name, value in call.headers.items() if name.lower() not in _BODY_HEADERS)
    method = "HEAD" if call.method == "HEAD" else "GET"
    return replace(call, method=method, headers=headers, body=None, is_body_secret=False)
