"""Requests to the Kubernetes API server. kubernetes_asyncio provides the credentials.

Objects are plain JSON instead of the library's models, which would drop the fields that they do not know.

Of the alternatives, lightkube 1.0 rejects the `v1` API of exec plugins, and kr8s 0.20 leaves the client key in /tmp.
"""

import asyncio
import contextlib
import re
import ssl
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from weakref import WeakSet

import aiohttp
import msgspec
from kubernetes_asyncio.client import Configuration
from kubernetes_asyncio.config import load_incluster_config

from executor.base.aiohttp_resolver import CachingResolver
from executor.base.interface import Unavailable
from executor.base.keepalive import keepalive_socket
from executor.base.text import one_line
from executor.kubernetes.kubeconfig import Headers, load_kubeconfig

REQUEST_TIMEOUT = aiohttp.ClientTimeout(total=35, sock_connect=5)
"""Longer than an admission webhook may take."""
STREAM_TIMEOUT = aiohttp.ClientTimeout(sock_connect=5, sock_read=300)
"""A stream that stays silent is opened again, because its connection may be dead."""
CREDENTIALS_TIMEOUT_S = 60.0
PAGE_ITEMS = 100
PAGE_PAUSE_S = 0.1
"""Together these limit the memory and CPU time that a Job with very many pods takes from the node."""
_NOT_ADMITTED = re.compile(r"failed calling webhook|resource quota evaluation timed out|admission webhook .* denied")
"""Server errors from admission, which precedes the write. After any other, the object may have been stored."""
_DENIED = re.compile(r"denied (the )?request")
"""The verdict of an admission webhook or policy, which chooses its own status."""

Json = dict[str, Any]


class _Page[Item](msgspec.Struct):
    metadata: Json
    items: list[Item] | None = None


class Rejected(Exception):
    """The API server refused a request with a client error."""

    def __init__(self, status: int, message: str, reason: str = "") -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason

    @property
    def is_permanent(self) -> bool:
        """Return whether the object is at fault, and not a quota, a permission or its namespace."""
        return self.status not in (403, 404, 409) or bool(_DENIED.search(str(self)))


class NotDelivered(Unavailable):
    """The request certainly had no effect. After any other Unavailable, it may have had one."""


class KubernetesApi:
    """A client that uses a kubeconfig file's current context or, without one, the pod's service account.

    The credentials are loaded again when the server rejects them, so tokens and certificates can rotate. Every method
    raises Rejected or Unavailable.
    """

    def __init__(self, kubeconfig: Path | None) -> None:
        self._kubeconfig = kubeconfig
        self._loading: asyncio.Task[tuple[Configuration, aiohttp.ClientSession]] | None = None
        self._streams: WeakSet[aiohttp.ClientResponse] = WeakSet()

    async def call(self, method: str, path: str, body: Json | None = None, **query: str) -> Json:
        """Return the object in the response. The body of a PATCH is a merge patch."""
        return await self._fetch(method, path, query, body, Json)

    async def list_all(self, path: str, item_type: type, **selector: str) -> list[Json]:
        """Return a collection, read in pages. Only the keys of `item_type`, a TypedDict, are kept."""
        items: list[Json] = []
        query = selector | {"limit": str(PAGE_ITEMS)}
        while True:
            page = await self._fetch("GET", path, query, None, _Page[item_type])  # type: ignore[valid-type]
            items += page.items or ()
            if not page.metadata.get("continue"):
                return items
            query["continue"] = page.metadata["continue"]
            await asyncio.sleep(PAGE_PAUSE_S)

    @contextlib.asynccontextmanager
    async def stream(self, path: str, **query: str) -> AsyncIterator[AsyncIterator[bytes]]:
        """Yield the chunks of a response."""
        with _as_unavailable():
            async with await self._send("GET", path, query, None, STREAM_TIMEOUT) as response:
                self._streams.add(response)
                if response.connection is not None and response.connection.closed:  # `close` ran just before.
                    response.close()
                yield response.content.iter_any()

    async def close(self) -> None:
        """Close the connections. The next request loads the credentials again."""
        for response in self._streams:  # Closing only the session would leave their readers waiting, with no timeout.
            response.close()
        loading, self._loading = self._loading, None
        if loading is not None and not loading.cancel() and not loading.cancelled() and loading.exception() is None:
            await loading.result()[1].close()

    async def _fetch[Item](
        self, method: str, path: str, query: dict[str, str], body: Json | None, kind: type[Item]
    ) -> Item:
        with _as_unavailable():
            async with await self._send(method, path, query, body, REQUEST_TIMEOUT) as response:
                return msgspec.json.decode(await response.read(), type=kind)

    async def _send(
        self, method: str, path: str, query: dict[str, str], body: Json | None, timeout: aiohttp.ClientTimeout
    ) -> aiohttp.ClientResponse:
        for _ in range(2):  # The second try has fresh credentials.
            loading = self._loading = self._loading or asyncio.create_task(self._load())
            try:
                config, session = await asyncio.shield(loading)
                headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
                if token := await config.get_api_key_with_prefix("BearerToken"):
                    headers["Authorization"] = token.strip()
                url, name = f"{config.host}{path}", config.tls_server_name or None
                response = await session.request(
                    method, url, params=query, headers=headers, json=body, timeout=timeout, server_hostname=name
                )
                if response.status < 300:
                    return response
                async with response:
                    error = _error_of(response.status, await response.read())
                if response.status != 401:
                    raise error
            except (_BadCredentials, aiohttp.ClientSSLError) as cause:
                error = NotDelivered(one_line(str(cause)))
            if self._loading is loading:
                await self.close()
        raise error

    async def _load(self) -> tuple[Configuration, aiohttp.ClientSession]:
        config, headers = Configuration(), Headers()
        try:
            if self._kubeconfig is None:
                load_incluster_config(config)
            else:
                async with asyncio.timeout(CREDENTIALS_TIMEOUT_S):
                    headers = await load_kubeconfig(self._kubeconfig, config)
            return config, _open_session(config, headers)
        except Exception as error:  # The library passes on the errors of YAML, files, TLS and exec plugins.
            # A YAML error quotes the file, which may hold a token.
            reason = "invalid YAML" if type(error).__module__.startswith("yaml") else str(error) or "timed out"
            source = self._kubeconfig or "the pod's service account (outside a pod, use --kubeconfig)"
            raise _BadCredentials(f"cannot load Kubernetes credentials from {source}: {reason}") from None


def _open_session(config: Configuration, headers: Headers) -> aiohttp.ClientSession:
    """Return a session with TCP keepalive, for which the library's own client has no setting."""
    tls = ssl.create_default_context(cafile=config.ssl_ca_cert)
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Many clusters have a CA that strict verification rejects.
    if not config.verify_ssl:
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    if config.cert_file:
        tls.load_cert_chain(config.cert_file, config.key_file)
    # Each running container has a log stream, so slots limit the connections.
    connector = aiohttp.TCPConnector(limit=0, ssl=tls, resolver=CachingResolver(), socket_factory=keepalive_socket)
    return aiohttp.ClientSession(connector=connector, headers=headers, proxy=config.proxy or None, trust_env=True)


class _BadCredentials(Exception):
    """The credentials cannot be loaded."""


def _error_of(status: int, body: bytes) -> Exception:
    try:
        found = msgspec.json.decode(body, type=Json)
    except msgspec.DecodeError:
        found = {}
    message = str(found.get("message", f"HTTP {status}"))
    if status in (401, 429) or (status >= 500 and _NOT_ADMITTED.search(message)):
        return NotDelivered(one_line(f"the Kubernetes API server refused the request: {message}"))
    if 400 <= status < 500 and status not in (408, 410):  # 410: the pages of a list have expired
        return Rejected(status, message, str(found.get("reason", "")))
    return Unavailable(one_line(f"the Kubernetes API server failed: {message}"))


@contextlib.contextmanager
def _as_unavailable() -> Iterator[None]:
    try:
        yield
    except (aiohttp.ClientError, OSError, msgspec.DecodeError) as error:
        unsent = isinstance(error, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError)
        message = one_line(f"cannot reach the Kubernetes API server: {str(error) or 'timed out'}")
        raise (NotDelivered if unsent else Unavailable)(message) from None
