"""Build the request of an HTTP attempt. Does no I/O.

A job cannot override or add to the Horae-* and Idempotency-Key headers, which targets use for deduplication.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec
from msgspec.structs import replace
from multidict import CIMultiDict
from yarl import URL

from executor.base.interface import Assignment
from executor.base.secret_refs import BODY_IS_SECRET
from executor.base.status_codes import parse_codes
from executor.http.signing import attempt_signature, signature_headers, signing_key
from executor.http.tls import TlsSettings, tls_settings
from executor.http.urls import Endpoint, endpoint_of, parse_url, split_credentials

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
PRIVATE_HEADERS = frozenset({"authorization", "cookie", "proxy-authorization"})
"""Headers that are dropped on a redirect to another host, along with the job's own headers."""
CLOSE = "Connection: close\r\n"
ACCEPTED = 202
COMPLETION_HEADER = "Horae-Completion"
COMPLETES_LATER = "async"
RETRY_HEADER = "Horae-Retry"
NO_ARGS = b"null"

_TOKEN = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


class PreparedCall(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The part of a request that all runs of a job share. It is small, because each claim of a burst has one."""

    endpoint: Endpoint
    method: str
    path: str
    """With the query."""
    headers: bytes
    """Host and the job's headers, encoded."""
    body: bytes | None
    is_body_args: bool
    traceparent: str | None
    """The job's own header, which an attempt's trace replaces."""
    success: frozenset[int]
    success_text: bytes
    follow_redirects: bool
    signing_key: bytes | None
    is_other_host: bool

    def __repr__(self) -> str:
        return f"<PreparedCall to {self.endpoint.host}>"  # the other fields may hold secrets

    def varied(self, path: str, args: bytes) -> PreparedCall:
        return replace(self, path=path or self.path, body=args if self.is_body_args else self.body)

    def encode(self, assignment: Assignment, unix_s: float) -> bytes:
        """Return the request of an attempt, signed with the given Unix time in seconds if the job has a secret."""
        body = self.body or b""
        lines = (
            f"{_content_length(self.body)}"
            f"Horae-Run-Id: {assignment.run_id}\r\n"
            f"Horae-Job-Id: {assignment.job_id}\r\n"
            f"Horae-Attempt: {assignment.attempt}\r\n"
            f"Horae-Due-At: {assignment.due_at}\r\n"
            f"Horae-Fence-Token: {assignment.fence_token}\r\n"
            f"Idempotency-Key: {assignment.run_id}\r\n"
        )
        if traceparent := assignment.traceparent or self.traceparent:
            lines += f"traceparent: {traceparent}\r\n"
        callbacks = token = ""
        if (urls := assignment.api_urls) and not self.is_other_host:
            path = f"/v1/runs/{assignment.run_id}"
            callbacks = f"{f'{path} '.join(urls)}{path}"
            lines += f"Horae-Callback-Url: {urls[0]}{path}\r\nHorae-Callback-Urls: {callbacks}\r\n"
        if assignment.completion_token is not None and not self.is_other_host:
            token = assignment.completion_token
            lines += f"Horae-Completion-Token: {token}\r\n"
        if self.signing_key is not None:
            key = self.signing_key
            headers = signature_headers(key, message_id=assignment.run_id, timestamp_s=int(unix_s), body=body)
            values = (assignment.run_id, assignment.attempt, assignment.due_at, assignment.fence_token)
            signature = attempt_signature(key, headers["webhook-signature"], (*values, callbacks, token))
            lines += f"{_header_lines(headers)}Horae-Signature: {signature}\r\n"
        return b"".join((_request_line(self.method, self.path), self.headers, lines.encode(), b"\r\n", body))


@dataclass(frozen=True, kw_only=True, slots=True)
class HttpCall:
    """A job's request without the headers of an attempt, and the rules for evaluating its response."""

    method: str
    url: URL = field(repr=False)
    """The URL without credentials, which are moved to the headers."""
    headers: CIMultiDict[str] = field(repr=False)
    private: frozenset[str]
    """Lowercase names of the headers that must not be sent to another host."""
    body: bytes | None = field(repr=False)
    is_body_args: bool
    is_body_secret: bool
    """True if the body and its Content-Type must not be sent to another host."""
    needs_credential: bool
    """True if a `Credential` adds the Authorization header."""
    success: frozenset[int]
    success_text: bytes
    """The text that a successful response's body must contain. May be empty."""
    verify_tls: bool
    tls: TlsSettings | None
    follow_redirects: bool
    signing_key: bytes | None = field(repr=False)
    is_other_host: bool = False
    """True after a redirect to another host, which must not get the callback URLs or the completion token."""

    def prepare(self) -> PreparedCall:
        headers = self.headers.copy()
        traceparent = headers.pop("traceparent", None)
        return PreparedCall(
            endpoint=endpoint_of(self.url, self.verify_tls, self.tls),
            method=self.method,
            path=self.url.raw_path_qs,
            headers=_encode_headers(self.url, headers),
            body=self.body,
            is_body_args=self.is_body_args,
            traceparent=traceparent,
            success=self.success,
            success_text=self.success_text,
            follow_redirects=self.follow_redirects,
            signing_key=self.signing_key,
            is_other_host=self.is_other_host,
        )


def build_call(target: Mapping[str, Any], args: bytes) -> HttpCall:
    """Build the request for a target and a run's args. Raises ValueError or KeyError if the target is invalid."""
    method = str(target.get("method", "POST")).upper()
    if method not in METHODS:
        raise ValueError(f"its method must be one of {', '.join(METHODS)}")
    body, content_type = _body(method, target.get("body"), args)
    own: Mapping[str, str] = target.get("headers") or {}
    url, authorization = _url(target["url"], own)
    secret = target.get("signing_secret")
    headers = _headers(own, content_type)
    headers.update(authorization)
    return HttpCall(
        method=method,
        url=url,
        headers=headers,
        private=(frozenset(map(str.lower, own)) | PRIVATE_HEADERS) - {"content-type"} if own else PRIVATE_HEADERS,
        body=body,
        is_body_args=body is not None and target.get("body") is None,
        is_body_secret=bool(target.get(BODY_IS_SECRET, False)),
        needs_credential=needs_credential(target),
        success=parse_codes(target.get("success_codes", "2xx")),
        success_text=(target.get("success_text") or "").encode(),
        verify_tls=bool(target.get("verify_tls", True)),
        tls=tls_settings(target),
        follow_redirects=bool(target.get("follow_redirects", False)),
        signing_key=None if secret is None else _signing_key(secret),
    )


def needs_credential(target: Mapping[str, Any]) -> bool:
    return bool(target.get("oauth2") or target.get("aws"))


def build_webhook(url: str, body: bytes, own: Mapping[str, str]) -> tuple[URL, bytes]:
    """Return the URL and the encoded request of a notification. Raises InvalidUrl, or ValueError for a bad header."""
    address, authorization = split_credentials(parse_url(url))
    headers = _headers(own, None)
    headers.update(authorization)
    return address, encode_head("POST", address, headers, body) + f"{CLOSE}\r\n".encode() + body


def encode_head(method: str, url: URL, headers: CIMultiDict[str], body: bytes | None) -> bytes:
    """Encode the request line, Host, Content-Length and `headers`, which must have passed `header_error`."""
    return _request_line(method, url.raw_path_qs) + _encode_headers(url, headers) + _content_length(body).encode()


def _request_line(method: str, path: str) -> bytes:
    return f"{method} {path} HTTP/1.1\r\n".encode()


def _encode_headers(url: URL, headers: CIMultiDict[str]) -> bytes:
    host = "" if "Host" in headers else f"Host: {url.host_port_subcomponent}\r\n"
    return f"{host}{_header_lines(headers)}".encode()


def _content_length(body: bytes | None) -> str:
    return "" if body is None else f"Content-Length: {len(body)}\r\n"


def _header_lines(headers: Mapping[str, str]) -> str:
    return "".join([f"{name}: {value}\r\n" for name, value in headers.items()])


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
    except ValueError, TypeError:
        raise ValueError("its url cannot be parsed") from None
    if authorization and any(name.lower() == "authorization" for name in own):
        raise ValueError("it has both credentials in the url and an Authorization header")
    return url, authorization


def is_accepted(headers: Mapping[str, str]) -> bool:
    """Return True if the headers of a 202 announce asynchronous completion. A plain 202 is an ordinary success."""
    return headers.get(COMPLETION_HEADER, "").lower() == COMPLETES_LATER


def refuses_retry(headers: Mapping[str, str]) -> bool:
    """Return True if the headers of a response ask that a failed attempt is not retried."""
    return headers.get(RETRY_HEADER, "").lower() == "never"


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


def _headers(own: Mapping[str, Any], content_type: str | None) -> CIMultiDict[str]:
    headers = CIMultiDict(DEFAULT_HEADERS)
    if content_type is not None:
        headers["Content-Type"] = content_type
    for name, value in own.items():
        problem = header_error(name, value)
        if problem is not None:
            raise ValueError(f"header {name!r} {problem}")
        headers[name] = value
    return headers
