"""Open a worker's channel to a member."""

import ssl
from contextlib import suppress
from urllib.parse import urlsplit

import aiohttp

from executor.base.aiohttp_resolver import CachingResolver
from executor.base.keepalive import keepalive_socket
from httpapi.formats.websocket import WebSocketChannel
from node.base.config import is_loopback
from node.base.worker_protocol import (
    CLUSTER_ID_HEADER,
    CONNECT_PATH,
    GATEWAY_FRAME_BYTES_MAX,
    Channel,
    ChannelClosed,
    JoinRejected,
)

REJECTIONS = {
    401: "the token is invalid, revoked or expired",
    403: "the token is not a worker token, or the URL's host is not the member's address",
    421: "it belongs to another cluster than this worker; if the cluster was restored or recovered, restart the worker",
}


class WorkerConnector:
    """A connector for one token. `tls` verifies the members, and None means plain HTTP. Close it after use.

    It connects only to the cluster that first accepted the token.
    """

    def __init__(self, token: str, *, tls: ssl.SSLContext | None, insecure: bool = False) -> None:
        self._tls = tls
        self._resolver = CachingResolver()
        self._insecure = insecure
        self._headers = {"Authorization": f"Bearer {token}"}
        self._connector = aiohttp.TCPConnector(
            limit=0, ssl=tls or True, resolver=self._resolver, socket_factory=keepalive_socket
        )

    def url_of(self, address: str) -> str | None:
        """Return the URL of a member's HOST:PORT, or None if the token would cross the network unencrypted."""
        if self._tls is None and not (self._insecure or is_loopback(urlsplit(f"//{address}").hostname or "")):
            return None
        self.prefetch(url := f"{'http' if self._tls is None else 'https'}://{address}")
        return url

    def prefetch(self, url: str) -> None:
        """Resolve a member's name now, so that the worker can fail over to it while DNS is down."""
        with suppress(ValueError):
            parts = urlsplit(url)
            self._resolver.cache.prefetch(parts.hostname or "", parts.port or (80 if self._tls is None else 443))

    async def connect(self, url: str) -> Channel:
        """Connect to the member with this base URL. Raises ChannelClosed or JoinRejected."""
        responses: list[aiohttp.ClientResponse] = []

        async def keep(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
            responses.append(await send(request))
            return responses[-1]

        try:
            async with aiohttp.ClientSession(
                connector=self._connector, connector_owner=False, timeout=aiohttp.ClientTimeout(), middlewares=[keep]
            ) as session:
                socket = await session.ws_connect(
                    url + CONNECT_PATH, headers=self._headers, max_msg_size=GATEWAY_FRAME_BYTES_MAX
                )
        except aiohttp.WSServerHandshakeError as error:
            if error.status == 401:
                raise JoinRejected(REJECTIONS[401]) from None
            raise ChannelClosed(REJECTIONS.get(error.status, f"HTTP status {error.status}")) from None
        except aiohttp.ClientConnectorCertificateError as error:
            raise ChannelClosed(f"its certificate is not trusted (--tls-ca): {error.certificate_error}") from None
        except (OSError, aiohttp.ClientError) as error:
            raise ChannelClosed(getattr(error, "strerror", None) or type(error).__name__) from None
        if cluster_id := responses[-1].headers.get(CLUSTER_ID_HEADER):
            self._headers.setdefault(CLUSTER_ID_HEADER, cluster_id)
        # Closing the WebSocket would wait for the peer. Closing the handshake's response does not.
        return WebSocketChannel(socket, responses.pop().close)

    async def close(self) -> None:
        await self._connector.close()
        await self._resolver.close()
