"""HTTP transport of the client: sends each request to one address after another until a node responds.

Every request is safe to repeat: reads change nothing, creations carry an idempotency key, and a delete has succeeded
once the object is gone. So the transport also fails over in the middle of a write.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import AsyncIterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import msgspec

from executor.base.keepalive import keepalive_socket
from httpapi.client.errors import BadAddress, BadHeader, ClientError, NoQuorum, Refused, Unreachable
from httpapi.formats.problem import CONTENT_TYPE, SAFE_METHODS

CONNECT_TIMEOUT_S = 3.0
STREAM_SILENCE_S = 45.0
"""A stream that delivers nothing for this long, not even a heartbeat, counts as broken."""
RETRY_CONFLICT_STATUSES = (404, 409, 412)
"""Error statuses that a retry can get because an earlier try of the same request succeeded."""
DETAIL_LENGTH_MAX = 200
"""Maximum characters quoted from an error response that is not Horae's, such as a proxy's error page."""

_CONTROL = re.compile(r"[\x00-\x1f\x7f]")


def parse_addresses(text: str) -> tuple[str, ...]:
    """Return the base URLs in a list such as "http://a:8101,b:8101". Raises BadAddress."""
    addresses = tuple(_base_url(part.strip()) for part in text.split(",") if part.strip())
    if not addresses:
        raise BadAddress("No server address was given. Use a URL such as http://127.0.0.1:8101")
    return addresses


def _base_url(text: str) -> str:
    url = text if "://" in text else f"http://{text}"
    try:
        parts = urlsplit(url)
        usable = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        usable = False
    if not usable:
        raise BadAddress(f"{text} is not a valid server address. Use a URL such as http://127.0.0.1:8101")
    return url.rstrip("/")


def _check_headers(headers: Mapping[str, str]) -> Mapping[str, str]:
    """Return the headers unchanged. Raises BadHeader if a value contains a control character."""
    for name, value in headers.items():
        if _CONTROL.search(value):
            subject = "The token" if name == "Authorization" else name
            raise BadHeader(
                f"{subject} contains a line break or control character. Check that it was copied correctly."
            )
    return headers


class Transport:
    """A connection pool that fails over between addresses and prefers the one that responded last."""

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        timeout_s: float,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._addresses = list(addresses)
        self._tls = tls
        authorization = {} if token is None else {"Authorization": f"Bearer {token}"}
        self._headers = {"User-Agent": "horae", **_check_headers(authorization)}
        self._timeout = aiohttp.ClientTimeout(total=timeout_s, sock_connect=min(timeout_s, CONNECT_TIMEOUT_S))
        self._session: aiohttp.ClientSession | None = None

    @property
    def address(self) -> str:
        """The base URL that is tried first."""
        return self._addresses[0]

    async def open(self) -> None:
        trace = aiohttp.TraceConfig()
        trace.on_request_headers_sent.append(_count_send)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=self._tls or True, socket_factory=keepalive_socket),
            timeout=self._timeout,
            headers=self._headers,
            trace_configs=[trace],
        )

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    async def send(
        self,
        method: str,
        path: str,
        *,
        query: Sequence[tuple[str, str]] = (),
        headers: Mapping[str, str] | None = None,
        body: Any = msgspec.UNSET,
        content: bytes | None = None,
    ) -> bytes:
        """Send a request and return the body of the first conclusive response.

        `body` is encoded as JSON. `content` is sent unchanged and needs a Content-Type in `headers`. Raises Refused,
        NoQuorum, Unreachable or BadHeader.
        """
        data = content if body is msgspec.UNSET else msgspec.json.encode(body)
        sent = _check_headers(headers or {})
        failures: list[ClientError] = []
        sends: list[str] = []
        for address in tuple(self._addresses):
            try:
                response = await self._send_to(address, method, path, query, sent, data, sends)
            except (NoQuorum, Unreachable) as failure:
                failures.append(failure)
                continue
            except Refused as rejection:
                self._prefer(address)
                if rejection.status == 404 and method == "DELETE" and _sent_before(sends, failures):
                    return b""  # An earlier try deleted it.
                if (
                    rejection.status in RETRY_CONFLICT_STATUSES
                    and not _is_safe(method)
                    and _sent_before(sends, failures)
                ):
                    raise Refused({**rejection.problem, "outcome": "indefinite"}) from None
                raise
            self._prefer(address)
            return response
        raise _combined_error(failures)

    async def stream(
        self, path: str, *, query: Sequence[tuple[str, str]] = (), headers: Mapping[str, str] | None = None
    ) -> AsyncIterator[bytes]:
        """Yield the response body of the first node that responds.

        Raises Refused, NoQuorum or Unreachable. A stream that breaks after its first chunk is not retried.
        """
        failures: list[ClientError] = []
        for address in tuple(self._addresses):
            started = False
            try:
                async for chunk in self._stream_of(address, path, query, headers or {}):
                    started = True
                    self._prefer(address)
                    yield chunk
                return
            except (NoQuorum, Unreachable) as failure:
                if started:
                    raise
                failures.append(failure)
        raise _combined_error(failures)

    async def _stream_of(
        self, address: str, path: str, query: Sequence[tuple[str, str]], headers: Mapping[str, str]
    ) -> AsyncIterator[bytes]:
        assert self._session is not None, "use `async with Client(...)`"
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S, sock_read=STREAM_SILENCE_S)
        try:
            async with self._session.get(
                address + path,
                params=query,
                headers=headers,
                allow_redirects=False,
                timeout=timeout,
                trace_request_ctx=[],
            ) as response:
                if response.status >= 300:
                    raise _response_error(response, await response.read(), "GET")
                async for chunk in response.content.iter_any():
                    yield chunk
        except aiohttp.ClientConnectorError as error:
            raise _connect_error(address, error, definite=True) from None
        except (TimeoutError, aiohttp.ClientError, OSError) as error:
            raise Unreachable([f"{address}: {error or type(error).__name__}"], definite=True) from None

    def _prefer(self, address: str) -> None:
        self._addresses.remove(address)
        self._addresses.insert(0, address)

    async def _send_to(
        self,
        address: str,
        method: str,
        path: str,
        query: Sequence[tuple[str, str]],
        headers: Mapping[str, str],
        data: bytes | None,
        sends: list[str],
    ) -> bytes:
        assert self._session is not None, "use `async with Client(...)`"
        sent = ({} if data is None else {"Content-Type": "application/json"}) | dict(headers)
        sends_before = len(sends)
        try:
            async with self._session.request(
                method,
                address + path,
                params=query,
                headers=sent,
                data=data,
                allow_redirects=False,
                trace_request_ctx=sends,
            ) as response:
                content = await response.read()
        except aiohttp.ClientConnectorError as error:
            definite = _is_safe(method) or len(sends) == sends_before
            raise _connect_error(address, error, definite=definite) from None
        except TimeoutError:
            connected = len(sends) > sends_before
            problem = f"no response within {self._timeout.total:g} s" if connected else "the connection timed out"
            raise Unreachable([f"{address}: {problem}"], definite=_is_safe(method), connected=connected) from None
        except (aiohttp.ClientError, OSError) as error:
            raise Unreachable([f"{address}: {error or type(error).__name__}"], definite=_is_safe(method)) from None
        if response.status >= 300:
            raise _response_error(response, content, method)
        return content


async def _count_send(
    session: aiohttp.ClientSession, context: Any, sent: aiohttp.TraceRequestHeadersSentParams
) -> None:
    # aiohttp retries a PUT or DELETE on a broken connection by itself, so count the tries as they are sent.
    context.trace_request_ctx.append(str(sent.url))


def _sent_before(sends: Sequence[str], failures: Sequence[ClientError]) -> bool:
    """Return whether an earlier try with an unknown outcome may have been applied."""
    settled = sum(isinstance(failure, Refused) and failure.definite for failure in failures)
    return len(sends) - 1 > settled


def _is_safe(method: str) -> bool:
    return method in SAFE_METHODS


def _connect_error(address: str, error: aiohttp.ClientConnectorError, *, definite: bool) -> Unreachable:
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        reason = getattr(error.certificate_error, "verify_message", "") or str(error.certificate_error)
        message = f"{address}: its certificate is not accepted: {reason}"
        return Unreachable([message], definite=definite, certificate_rejected=True)
    if isinstance(error, aiohttp.ClientConnectorSSLError):
        reason = "TLS handshake failed; if the node does not use TLS, use an http:// address"
    else:
        reason = (error.os_error.strerror or str(error.os_error) or "cannot connect").lower()
    return Unreachable([f"{address}: {reason}"], definite=definite)


def _response_error(response: aiohttp.ClientResponse, content: bytes, method: str) -> Refused | Unreachable:
    problem: Any = None
    if response.content_type == CONTENT_TYPE:
        try:
            problem = msgspec.json.decode(content)
        except msgspec.DecodeError:
            problem = None
    if not isinstance(problem, dict) and response.status in (HTTPStatus.BAD_GATEWAY, HTTPStatus.GATEWAY_TIMEOUT):
        reason = f"the proxy cannot reach a node (status {response.status})"
        return Unreachable([f"{response.url.origin()}: {reason}"], definite=_is_safe(method))
    if not isinstance(problem, dict):
        problem = _foreign_problem(response.status, content, method)
    return (NoQuorum if response.status == 503 else Refused)(problem | {"status": response.status})


def _foreign_problem(status: int, content: bytes, method: str) -> dict[str, Any]:
    """Wrap an error response from a proxy in a problem document. The outcome of a write is then unknown."""
    text = " ".join(content[: DETAIL_LENGTH_MAX * 4].decode("utf-8", "replace").split())[:DETAIL_LENGTH_MAX]
    title = next((known.phrase for known in HTTPStatus if known == status), "Unknown status")
    problem = {"type": "about:blank", "title": title, "detail": f"Status {status}: {text or title}"}
    return problem if _is_safe(method) else problem | {"outcome": "indefinite"}


def _combined_error(failures: Sequence[ClientError]) -> ClientError:
    """Merge the errors of all addresses, preferring NoQuorum. `definite` is False if any try may have been applied."""
    definite = all(failure.definite for failure in failures)
    responses = [failure for failure in failures if isinstance(failure, NoQuorum)]
    if responses:
        return NoQuorum({**responses[-1].problem, "outcome": "definite" if definite else "indefinite"})
    unreachable = [failure for failure in failures if isinstance(failure, Unreachable)]
    return Unreachable(
        [message for failure in unreachable for message in failure.tries],
        definite=definite,
        certificate_rejected=any(failure.certificate_rejected for failure in unreachable),
        connected=any(failure.connected for failure in unreachable),
    )
