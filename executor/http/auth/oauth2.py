"""The OAuth 2.0 client credentials grant (RFC 6749, 4.4), with a cache of access tokens."""

import asyncio
import base64
import re
from collections import OrderedDict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote_plus, urlencode

import msgspec
from multidict import CIMultiDict

from executor.base.masking import masked_paced
from executor.base.pacing import CURRENT_TEAM
from executor.base.secret_refs import FieldError
from executor.base.text import one_line
from executor.http.client import HttpClient
from executor.http.connection import ConnectFailed, RequestFailed, Response
from executor.http.request import CLOSE, DEFAULT_HEADERS, HttpCall, encode_head
from executor.http.urls import Endpoint, endpoint_of, parse_url, url_error

TOKENS_CACHED_MAX = 1024
FETCH_TIMEOUT_S = 30.0
RESPONSE_BYTES_MAX = 64 * 1024
LIFETIME_S_DEFAULT = 300.0
"""Assumed lifetime of a token without `expires_in`."""
LIFETIME_S_MAX = 24 * 3600.0
RENEW_BEFORE_S = 60.0
"""A token is not used in its last minute, or in the second half of a shorter lifetime."""
_OWN_PARAMS = ("grant_type", "client_id", "client_secret", "scope", "audience")
_SCOPE = re.compile(r"[!#-\[\]-~]+")
_TOKEN = re.compile(r"[!-~]{1,16384}")

_Key = tuple[str, Endpoint, bytes]
"""A team, a token endpoint with its TLS settings, and the complete token request."""


class _TokenResponse(msgspec.Struct):
    access_token: str
    token_type: str = "bearer"
    expires_in: float | None = None


class _ErrorResponse(msgspec.Struct):
    error: str
    error_description: str | None = None


@dataclass(kw_only=True, slots=True, repr=False)
class AccessToken:
    """A bearer token, shared by the attempts that use the same client credentials."""

    value: str
    usable_until_s: float
    """By the event loop's clock."""

    @property
    def secrets(self) -> tuple[str]:
        return (self.value,)

    def authorize(self, call: HttpCall) -> HttpCall:
        headers = call.headers.copy()
        headers["Authorization"] = f"Bearer {self.value}"
        return replace(call, headers=headers)

    def check_response(self, response: Response) -> None:
        if response.status == 401:
            self.usable_until_s = float("-inf")


@dataclass(slots=True)
class _Fetch:
    task: asyncio.Task[AccessToken]
    waiters: int = 0


class TokenCache:
    """Access tokens by team and credential. Concurrent attempts share one token request, and errors are not cached."""

    def __init__(self, client: HttpClient) -> None:
        self._client = client
        self._tokens: OrderedDict[_Key, AccessToken] = OrderedDict()
        self._fetches: dict[_Key, _Fetch] = {}

    async def token(self, settings: Mapping[str, Any], call: HttpCall) -> AccessToken:
        """Return a token for a target's `oauth2` field, with its secrets expanded. Raises RequestFailed."""
        key = CURRENT_TEAM.get(), *_token_request(settings, call)
        if (token := self._tokens.get(key)) is not None and self._client.loop.time() < token.usable_until_s:
            self._tokens.move_to_end(key)
            return token
        if (fetch := self._fetches.get(key)) is None or fetch.task.done():
            fetch = self._fetches[key] = _Fetch(asyncio.create_task(self._fetch(key, _basic_credentials(settings))))
        fetch.waiters += 1
        try:
            return await asyncio.shield(fetch.task)
        finally:
            fetch.waiters -= 1
            if not fetch.waiters:  # The request must not outlive the attempts whose connection slot it uses.
                fetch.task.cancel()
                if self._fetches.get(key) is fetch:
                    del self._fetches[key]

    async def _fetch(self, key: _Key, basic_credentials: str) -> AccessToken:
        _, endpoint, request = key
        body, sent_s = _Body(), self._client.loop.time()
        response = Response(body)
        try:
            async with asyncio.timeout(FETCH_TIMEOUT_S):
                await self._client.send(endpoint, request, response)
            value, lifetime_s = _parse_response(response, bytes(body.data))
        except (RequestFailed, TimeoutError) as error:
            reason = one_line(str(error) or f"no response within {FETCH_TIMEOUT_S:g} s")
            reason = await masked_paced(reason, [basic_credentials])
            kind = RequestFailed if response.is_requested else ConnectFailed
            raise kind(f"cannot get an OAuth2 token from {endpoint.host}: {reason}") from None
        token = AccessToken(value=value, usable_until_s=sent_s + max(lifetime_s - RENEW_BEFORE_S, lifetime_s / 2))
        self._tokens[key] = token
        self._tokens.move_to_end(key)
        if len(self._tokens) > TOKENS_CACHED_MAX:
            self._tokens.popitem(last=False)
        return token


def check_oauth2(settings: Mapping[str, Any], allow_link_local: bool) -> Iterator[FieldError]:
    """Yield the errors in a target's `oauth2` field."""
    url = settings["token_url"]
    if (error := url_error(url, allow_link_local)) is not None:
        yield "target.oauth2.token_url", error
    elif (parsed := parse_url(url)).user is not None or parsed.password is not None or "${" in url:
        yield "target.oauth2.token_url", "cannot contain credentials or secrets; use client_id and client_secret"
    for index, scope in enumerate(settings.get("scopes", ())):
        if not _SCOPE.fullmatch(scope):
            yield f"target.oauth2.scopes[{index}]", "must be one scope, in ASCII without spaces, quotes or backslashes"
    for name in _OWN_PARAMS:
        if name in settings.get("params", {}):
            yield f"target.oauth2.params.{name}", "is set by Horae; use the other fields of oauth2"


class _Body:
    """An OutputSink that keeps the first RESPONSE_BYTES_MAX bytes."""

    def __init__(self) -> None:
        self.data = bytearray()

    def write(self, data: bytes) -> None:
        self.data += data[: RESPONSE_BYTES_MAX - len(self.data)]

    def skip(self, size: int) -> None:
        pass


def _token_request(settings: Mapping[str, Any], call: HttpCall) -> tuple[Endpoint, bytes]:
    url = parse_url(settings["token_url"])
    form = {"grant_type": "client_credentials", **settings.get("params", {})}
    optional = {"scope": " ".join(settings.get("scopes", ())), "audience": settings.get("audience")}
    form |= {name: value for name, value in optional.items() if value}
    headers = CIMultiDict(DEFAULT_HEADERS)
    headers.update({"Accept": "application/json", "Content-Type": "application/x-www-form-urlencoded"})
    if settings.get("client_auth") == "body":
        form |= {name: settings[name] for name in ("client_id", "client_secret")}
    else:
        headers["Authorization"] = f"Basic {_basic_credentials(settings)}"
    body = urlencode(form).encode()
    # The identity provider may have a public certificate although the target has a private one.
    tls = call.tls and replace(call.tls, adds_system_cas=True)
    endpoint = endpoint_of(url, call.verify_tls or url.raw_host != call.url.raw_host, tls)
    return endpoint, encode_head("POST", url, headers, body) + f"{CLOSE}\r\n".encode() + body


def _basic_credentials(settings: Mapping[str, Any]) -> str:
    """Encode the client's ID and secret as RFC 6749, 2.3.1 requires."""
    pair = f"{quote_plus(settings['client_id'])}:{quote_plus(settings['client_secret'])}"
    return base64.b64encode(pair.encode()).decode()


def _parse_response(response: Response, body: bytes) -> tuple[str, float]:
    """Return the token and its lifetime in seconds. Raises RequestFailed, which never quotes a successful response."""
    if not 200 <= response.status < 300:
        raise RequestFailed(f"HTTP {response.status}{_describe_error(response.status, body)}")
    try:
        token = msgspec.json.decode(body, type=_TokenResponse, strict=False)  # some servers quote expires_in
    except ValueError, RecursionError:
        raise RequestFailed("the response is not JSON with an access_token; check oauth2.token_url") from None
    if token.token_type.lower() != "bearer" or not _TOKEN.fullmatch(token.access_token):
        raise RequestFailed("the response has no valid bearer token")
    return token.access_token, min(LIFETIME_S_MAX, LIFETIME_S_DEFAULT if token.expires_in is None else token.expires_in)


def _describe_error(status: int, body: bytes) -> str:
    if 300 <= status < 400:
        return "; redirects are not followed, so set oauth2.token_url to the final address"
    try:
        found = msgspec.json.decode(body, type=_ErrorResponse)
    except ValueError, RecursionError:
        return ""
    return f" {found.error}" + (f": {found.error_description}" if found.error_description else "")
