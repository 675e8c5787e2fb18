"""Build the request of an HTTP attempt. Does no I/O.

A job cannot override or add to the Horae-* and Idempotency-Key headers, which targets use for deduplication.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from multidict import CIMultiDict
from yarl import URL

from executor.base.interface import Assignment
from executor.base.secret_refs import BODY_IS_SECRET
from executor.http.signing import signature_headers, signing_key
from executor.http.success_codes import parse_success_codes
from executor.http.urls import parse_url, split_credentials

METHODS = ("GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE")
METHODS_WITHOUT_BODY = frozenset({"GET", "HEAD", "OPTIONS", "DELETE"})
"""These methods send no body unless the job has args or an explicit body."""
RESERVED_PREFIX = "horae-"
IDEMPOTENCY_KEY = "idempotency-key"
FRAMING_HEADERS = frozenset(
    {"connection", "content-length", "expect", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"}
)
"""Jobs may not set these, because a wrong value allows request smuggling."""
DEFAULT_HEADERS = {"User-Agent": "Horae", "Accept": "*/*", "Accept-Encoding": "identity"}
"""Compression is disabled so that the run log is readable and a small response cannot expand into a huge one."""
PRIVATE_HEADERS = frozenset(
    {"authorization", "cookie", "proxy-authorization", "horae-callback-url", "horae-completion-token"}
)
"""Headers that are dropped on a redirect to another host, along with the job's own headers."""
ACCEPTED = 202
COMPLETION_HEADER = "Horae-Completion"
COMPLETES_LATER = "async"
NO_ARGS = b"null"

_TOKEN = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


@dataclass(frozen=True, kw_only=True, slots=True)
class HttpCall:
    """A request that is ready to send, and the rules for evaluating its response."""

    method: str
    url: URL = field(repr=False)
    """The URL without credentials, which are moved to the headers."""
    headers: CIMultiDict[str] = field(repr=False)
    private: frozenset[str]
    """Lowercase names of the headers that must not be sent to another host."""
    body: bytes | None = field(repr=False)
    is_body_secret: bool
    """True if the body and its Content-Type must not be sent to another host."""
    success: frozenset[int]
    verify_tls: bool
    follow_redirects: bool
    signing_key: bytes | None = field(repr=False)
    run_id: str

    def headers_at(self, unix_s: float) -> CIMultiDict[str]:
        """Return the headers, signed with the given Unix time in seconds if the job has a signing secret."""
        if self.signing_key is None:
            return self.headers
        signature = signature_headers(
            self.signing_key, message_id=self.run_id, timestamp_s=int(unix_s), body=self.body or b""
        )
        headers = self.headers.copy()
        headers.update(signature)
        return headers


def build_call(assignment: Assignment) -> HttpCall:
    """Build the attempt's request. Raises ValueError or KeyError if the target is invalid."""
    target = assignment.target
    method = str(target.get("method", "POST")).upper()
    body, content_type = _body(method, target.get("body"), assignment.args)
    own: Mapping[str, str] = target.get("headers") or {}
    url, authorization = _url(target["url"], own)
    secret = target.get("signing_secret")
    headers = _headers(assignment, own, content_type)
    headers.update(authorization)
    return HttpCall(
        method=method,
        url=url,
        headers=headers,
        private=(frozenset(map(str.lower, own)) | PRIVATE_HEADERS) - {"content-type"},
        body=body,
        is_body_secret=bool(target.get(BODY_IS_SECRET, False)),
        success=parse_success_codes(target.get("success_codes", "2xx")),
        verify_tls=bool(target.get("verify_tls", True)),
        follow_redirects=bool(target.get("follow_redirects", False)),
        signing_key=None if secret is None else _signing_key(secret),
        run_id=assignment.run_id,
    )


def _signing_key(secret: str) -> bytes:
    """Parse the signing secret. It may be invalid, because `${secret:...}` values are unknown at job creation."""
    try:
        return signing_key(secret)
    except ValueError as error:
        raise ValueError(f"its signing_secret {error}") from None


def _url(text: str, own: Mapping[str, str]) -> tuple[URL, dict[str, str]]:
    """Parse the URL and move its credentials to an Authorization header, which redirects do not forward."""
    try:
        url, authorization = split_credentials(parse_url(text))
    except (ValueError, TypeError):
        raise ValueError("its url cannot be parsed") from None
    if authorization and any(name.lower() == "authorization" for name in own):
        raise ValueError("it has both credentials in the url and an Authorization header")
    return url, authorization


def is_accepted(status: int, headers: Mapping[str, str]) -> bool:
    """Return True if the target will complete the attempt asynchronously. A plain 202 is an ordinary success."""
    return status == ACCEPTED and headers.get(COMPLETION_HEADER, "").strip().lower() == COMPLETES_LATER


def header_error(name: str, value: str) -> str | None:
    """Return why a job may not send this header, or None if it may."""
    if not _TOKEN.fullmatch(name):
        return "is not a valid header name"
    if name.lower().startswith(RESERVED_PREFIX) or name.lower() == IDEMPOTENCY_KEY:
        return "is set by Horae on every attempt and cannot be overridden"
    if name.lower() in FRAMING_HEADERS:
        return "controls the connection and cannot be set by a job"
    if _CONTROL.search(value):
        return "has a line break or control character in its value"
    return None


def _body(method: str, body: str | None, args: bytes) -> tuple[bytes | None, str | None]:
    if body is not None:
        return body.encode(), "text/plain; charset=utf-8"
    if method in METHODS_WITHOUT_BODY and args == NO_ARGS:
        return None, None
    return args, "application/json"


def _headers(assignment: Assignment, own: Mapping[str, Any], content_type: str | None) -> CIMultiDict[str]:
    headers = CIMultiDict(DEFAULT_HEADERS)
    if content_type is not None:
        headers["Content-Type"] = content_type
    for name, value in own.items():
        problem = header_error(name, value)
        if problem is not None:
            raise ValueError(f"header {name!r} {problem}")
        headers[name] = value
    headers["Horae-Run-Id"] = assignment.run_id
    headers["Horae-Job-Id"] = assignment.job_id
    headers["Horae-Attempt"] = str(assignment.attempt)
    headers["Horae-Due-At"] = assignment.due_at
    headers["Horae-Fence-Token"] = str(assignment.fence_token)
    headers["Idempotency-Key"] = assignment.run_id
    if assignment.traceparent is not None:
        headers["traceparent"] = assignment.traceparent
    if assignment.callback_url is not None:
        headers["Horae-Callback-Url"] = assignment.callback_url
    if assignment.completion_token is not None:
        headers["Horae-Completion-Token"] = assignment.completion_token
    return headers
