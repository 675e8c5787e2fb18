"""Validation of HTTP targets when a job is created."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from executor.base.secret_refs import FieldError, has_reference
from executor.base.status_codes import parse_codes
from executor.http.auth.aws import check_aws
from executor.http.auth.oauth2 import check_oauth2
from executor.http.request import METHODS, header_error
from executor.http.signing import HEADER_PREFIX, signing_key
from executor.http.tls import check_tls, tls_settings
from executor.http.urls import parse_url, split_credentials, url_error

URL_CHARS_MAX = 2048
HEADERS_MAX = 64
HEADER_VALUE_CHARS_MAX = 4096
BODY_BYTES_MAX = 64 * 1024
_PLAIN_URL = re.compile(r"(https?://[\w.-]+(?::[0-9]+)?)(?:/[!-#%-~]*)?", re.ASCII)
"""A URL without credentials and secret references, whose validity depends only on its origin."""
_USER_INFO = re.compile(r"\w+://[^/?#]*@")


def without_plain_path(target: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return an HTTP target without the path and query of its URL, if these cannot affect its validation."""
    url = target.get("url")
    plain = _PLAIN_URL.fullmatch(url) if isinstance(url, str) and len(url) <= URL_CHARS_MAX else None
    return target if plain is None else {**target, "url": plain[1]}


def check_http(target: Mapping[str, Any], allow_link_local: bool) -> Iterator[FieldError]:
    """Yield the errors in an HTTP target."""
    headers = target.get("headers") or {}
    yield from _check_url(target.get("url"), headers, allow_link_local)
    if str(target.get("method", "POST")).upper() not in METHODS:
        yield "target.method", f"must be one of {', '.join(METHODS)}"
    if headers:
        yield from _check_headers(headers)
    if (secret := target.get("signing_secret")) is not None:
        yield from _check_signing(secret, headers)
    if target.get("oauth2") or target.get("aws"):
        yield from _check_authentication(target, headers, allow_link_local)
    if target.get("tls"):
        yield from check_tls(target)
        urls = (target.get("url"), (target.get("oauth2") or {}).get("token_url"))
        if tls_settings(target) and not any(str(url).lower().startswith("https:") for url in urls):
            yield "target.tls", "requires an https URL"
    body = target.get("body")
    if body is not None and len(body.encode()) > BODY_BYTES_MAX:
        yield "target.body", f"is longer than {BODY_BYTES_MAX} bytes"
    try:
        parse_codes(target.get("success_codes", "2xx"))
    except ValueError as error:
        yield "target.success_codes", str(error)
    if text := target.get("success_text"):
        yield from _check_success_text(text, str(target.get("method")))


def _check_success_text(text: str, method: str) -> Iterator[FieldError]:
    if method.upper() == "HEAD":
        yield "target.success_text", "needs a response body, which HEAD does not get; use GET"
    elif has_reference(text):
        yield "target.success_text", "is literal text and cannot contain a secret reference"


def _check_url(text: Any, headers: Mapping[str, str], allow_link_local: bool) -> Iterator[FieldError]:
    if not isinstance(text, str) or not text:
        yield "target.url", "is missing; use an absolute URL such as https://example.com/hook"
        return
    if len(text) > URL_CHARS_MAX:
        yield "target.url", f"is longer than {URL_CHARS_MAX} characters"
        return
    error = url_error(text, allow_link_local)
    if error is not None:
        yield "target.url", error
    elif split_credentials(parse_url(text))[1] and any(name.lower() == "authorization" for name in headers):
        yield "target.url", "contains credentials, but an Authorization header is also set; keep one of them"


def _check_headers(headers: Mapping[str, str]) -> Iterator[FieldError]:
    if len(headers) > HEADERS_MAX:
        yield "target.headers", f"has more than {HEADERS_MAX} headers"
        return
    seen: set[str] = set()
    for name, value in headers.items():
        path = f"target.headers.{name}"
        error = header_error(name, value)
        if error is not None:
            yield path, error
        elif max(len(name), len(value)) > HEADER_VALUE_CHARS_MAX:
            yield path, f"is longer than {HEADER_VALUE_CHARS_MAX} characters"
        elif name.lower() in seen:
            yield path, "is a duplicate (header names are case-insensitive)"
        seen.add(name.lower())


def _check_authentication(
    target: Mapping[str, Any], headers: Mapping[str, str], allow_link_local: bool
) -> Iterator[FieldError]:
    if oauth2 := target.get("oauth2"):
        yield from check_oauth2(oauth2, allow_link_local)
    if aws := target.get("aws"):
        yield from check_aws(aws, headers)
    path = "target.oauth2" if oauth2 else "target.aws"
    if oauth2 and aws:
        yield path, "cannot be combined with aws; keep one of them"
    elif any(name.lower() == "authorization" for name in headers) or _USER_INFO.match(str(target.get("url"))):
        yield path, "cannot be combined with an Authorization header or credentials in the url; keep one of them"


def _check_signing(secret: str, headers: Mapping[str, str]) -> Iterator[FieldError]:
    try:
        signing_key(secret)
    except ValueError as error:
        yield "target.signing_secret", str(error)
    for name in headers:
        if name.lower().startswith(HEADER_PREFIX):
            yield f"target.headers.{name}", "is set by Horae on targets with a signing_secret"
