"""URL parsing for targets and webhooks. Validation, requests and redirects all use `parse_url`.

A valid path and query stay byte for byte as written. yarl would normalize their escapes and dot segments, which changes
their meaning and breaks signed URLs, so it parses only the authority.
"""

import base64
import re
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote

from yarl import URL

from executor.http.egress import block_reason, literal_address
from executor.http.tls import TlsSettings

_AUTHORITY = re.compile(
    r"https?://([^/?#\\\[\]]*@)?(\[[0-9a-f:.]+(%[\w.-]+)?\]|[^/?#\\\[\]@:]*)(:[0-9]*)?([/?#]|\Z)", re.I | re.ASCII
)
"""Brackets only around an IPv6 address, and no backslash: URL libraries disagree about anything else."""
_HOST = re.compile(r"(?=.{1,254}\Z)([\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)
"""The syntax of a host name in ASCII."""
_LONG_HOST = re.compile(r"[^/?#]*+//(?:[^/?#@]*+@)*+[^/?#]{300}")
"""Checked before yarl sees a URL, because the time to encode an international host name is quadratic."""
_SPACE_OR_CONTROL = re.compile(r"[\x00-\x20\x7f]")
_PARTS = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*+:)?(//[^/?#]*+)?([^?#]*+)([^#]*+)")
"""The scheme, authority, path and query of a URL or relative reference, with their delimiters (RFC 3986, B)."""
_NOT_ALLOWED = re.compile(r"(?:[^\w.~!$&'()*+,;=:@/?%-]|%(?![0-9A-Fa-f]{2}))++", re.ASCII)
"""Characters that RFC 3986 does not allow in a path or query."""
_LITERAL_PATH = re.compile(r"(https?://[\w.:-]++)((?:/(?:[\w.~!&'()*+,;=:@/?-]++|%[0-9A-Fa-f]{2})*+)?)", re.ASCII)
"""An origin, and a path and query of allowed characters other than the `$` of a reference."""
ENDPOINTS_SHARED_MAX = 1024


class Endpoint(NamedTuple):
    """The server of a request. Only requests to the same endpoint can share a connection."""

    host: str
    port: int
    is_tls: bool
    verify_tls: bool
    tls: TlsSettings | None = None


_shared_endpoint = lru_cache(maxsize=ENDPOINTS_SHARED_MAX)(Endpoint)


def endpoint_of(url: URL, verify_tls: bool = True, tls: TlsSettings | None = None) -> Endpoint:
    """Return the endpoint of a URL from `parse_url`."""
    if tls is not None and url.scheme == "https":
        return Endpoint(str(url.raw_host), url.port or 0, True, verify_tls, tls)
    return _shared_endpoint(url.raw_host, url.port, url.scheme == "https", verify_tls)


class InvalidUrl(ValueError):
    """An invalid URL. The message continues "The URL ..." and never quotes the URL, which may hold a secret."""


def parse_url(text: str) -> URL:
    """Parse and fully validate an absolute http or https URL, so that using it cannot raise. Raises InvalidUrl.

    The result has no fragment, and characters that a URL cannot have are percent-encoded.
    """
    if _SPACE_OR_CONTROL.search(text):
        raise InvalidUrl("has a space or control character; percent-encode it")
    if not text.lower().startswith(("http://", "https://")):
        raise InvalidUrl("must start with http:// or https://")
    if not _AUTHORITY.match(text):
        raise InvalidUrl("is not a valid URL; check host and port, and percent-encode the user name and password")
    _check_host_length(text)
    scheme, authority, path, query = _split(text)
    try:
        url = with_target(URL(scheme + authority), _encode_invalid(path + query))
        has_host = url.host and url.port  # yarl validates lazily
        split_credentials(url)
    except ValueError, IndexError:
        raise InvalidUrl("is not a valid URL") from None
    if not has_host:
        raise InvalidUrl("has no host; write an absolute URL such as https://example.com/hook")
    if not _HOST.fullmatch(str(url.raw_host)) and not (":" in str(url.raw_host) and literal_address(str(url.raw_host))):
        raise InvalidUrl("has an invalid host name; each label must have 1 to 63 characters")
    return url


def split_literal_path(text: str) -> tuple[str, str]:
    """Return a URL's origin and its path with the query, if those are sent as written. Otherwise return it and ""."""
    found = _LITERAL_PATH.fullmatch(text)
    return (text, "") if found is None else (found[1], found[2])


def _check_host_length(text: str) -> None:
    if _LONG_HOST.match(text):
        raise InvalidUrl("has an invalid host name; it must have at most 253 characters")


def with_target(url: URL, target: str) -> URL:
    """Return the URL with another encoded path and query. Its `raw_path_qs` is exactly `target`, or / for none."""
    path, _, query = target.partition("?")
    path = path if query else target  # yarl would drop the `?` of an empty query
    path = f"/{path}" if target.startswith("?") else path
    return URL.build(scheme=url.scheme, authority=url.raw_authority, path=path, query_string=query, encoded=True)


def resolve_location(base: URL, location: str) -> URL:
    """Resolve a Location header (RFC 3986, 5.2), without its credentials and fragment. Raises InvalidUrl."""
    scheme, authority, path, query = _split(location)
    if not authority and scheme.lower() in ("", f"{base.scheme}:"):
        _, authority, base_path, base_query = _split(str(base))
        if not path:
            path, query = base_path, query or base_query
        else:
            folder = "" if path.startswith("/") else base_path.rpartition("/")[0] + "/"
            path = _without_dot_segments(folder + path)
    return parse_url(f"{scheme or base.scheme + ':'}{authority}{_encode_invalid(path + query)}").with_user(None)


def _split(text: str) -> tuple[str, ...]:
    parts = _PARTS.match(text)
    assert parts is not None
    return parts.groups("")


def _encode_invalid(text: str) -> str:
    """Percent-encode what a path or query cannot have. A header's bytes that are not UTF-8 are kept."""
    return _NOT_ALLOWED.sub(lambda found: quote(found[0], safe="", errors="surrogateescape"), text)


def _without_dot_segments(path: str) -> str:
    """Resolve `.` and `..` in an absolute path. urljoin and normpath would also drop empty segments."""
    kept: list[str] = []
    for segment in path.split("/")[1:]:
        if segment == "..":
            del kept[-1:]
        elif segment != ".":
            kept.append(segment)
    if path.endswith(("/.", "/..")):
        kept.append("")
    return "/" + "/".join(kept)


def split_credentials(url: URL) -> tuple[URL, dict[str, str]]:
    """Return the URL without user name and password, and the Authorization header that carries them, if any.

    Raises ValueError for a colon in the user name, which the header cannot carry (RFC 7617).
    """
    if url.raw_user is None and url.raw_password is None:
        return url, {}
    user, password = url.user or "", url.password or ""
    if ":" in user:
        raise ValueError("the user name contains a colon")
    encoded = base64.b64encode(f"{user}:{password}".encode()).decode()
    return url.with_user(None), {"Authorization": f"Basic {encoded}"}


def url_error(text: str, allow_link_local: bool) -> str | None:
    """Return why a job may not call this URL, or None. Does not resolve names."""
    try:
        host = str(parse_url(text).raw_host)
    except InvalidUrl as error:
        return str(error)
    address = literal_address(host.removesuffix("."))  # a trailing dot must not hide an IP address
    return None if address is None else _address_error(host, address, allow_link_local)


def _address_error(host: str, address: str, allow_link_local: bool) -> str | None:
    reason = None if allow_link_local else block_reason(address)
    if reason is None and ":" not in host and host != address:
        return f"has an IP address in a non-standard form; write {address}"
    return reason


def is_same_origin(first: URL, second: URL) -> bool:
    """Compare scheme, host and port. Unlike `URL.origin`, this ignores whether a default port is written out."""
    return (first.scheme, first.raw_host, first.port) == (second.scheme, second.raw_host, second.port)


def plain_url(url: URL) -> str:
    """Return the URL without the parts that may hold a secret: user and query."""
    return str(url.with_user(None)).partition("?")[0]
