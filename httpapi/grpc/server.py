"""The gRPC server, which shares the event loop and the application of the HTTP server."""

import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import grpc
from aiohttp import web

from httpapi.framework.parsing import BODY_BYTES_MAX
from httpapi.grpc.service import Services
from httpapi.server import TLS_HANDSHAKE_S

CONNECTIONS_MAX = 1024
CALLS_PER_CONNECTION_MAX = 100
IDLE_S = 300
KEEPALIVE_S = 60
OPTIONS = (
    ("grpc.so_reuseport", 0),  # or a second node could bind the same port and receive half of the calls
    ("grpc.max_allowed_incoming_connections", CONNECTIONS_MAX),
    ("grpc.max_concurrent_streams", CALLS_PER_CONNECTION_MAX),
    ("grpc.http.overload_protection", 0),  # It counts finished calls until they are freed, and so refuses valid ones.
    ("grpc.max_receive_message_length", BODY_BYTES_MAX),
    ("grpc.http2.bdp_probe", 0),  # keeps the receive window small, so unread messages cannot pile up
    ("grpc.server_handshake_timeout_ms", int(TLS_HANDSHAKE_S * 1000)),
    ("grpc.max_connection_idle_ms", IDLE_S * 1000),
    ("grpc.keepalive_time_ms", KEEPALIVE_S * 1000),
    ("grpc.enable_channelz", 0),
)

KeyPair = Callable[[], tuple[bytes, bytes]]
"""Returns the current private key and certificate chain as PEM. It is called from gRPC's threads."""


@asynccontextmanager
async def serving_grpc(
    app: web.Application, host: str, port: int, *, close_s: float, key_pair: KeyPair | None = None
) -> AsyncIterator[int]:
    """Serve the gRPC API for `app`, which an HTTP server must already serve, and yield the port. Raises OSError.

    On exit, calls in progress get `close_s` to finish.
    """
    # gRPC does not say why it cannot bind, and would read some host names as schemes, such as unix.
    with socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        ip = probe.getsockname()[0]
    address = f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"
    server = grpc.aio.server(handlers=[Services(app)], options=OPTIONS)
    try:
        port = (
            server.add_secure_port(address, _credentials(key_pair)) if key_pair else server.add_insecure_port(address)
        )
    except RuntimeError:
        raise OSError("gRPC cannot use the address or the TLS key") from None
    await server.start()
    try:
        yield port
    finally:
        await server.stop(close_s)


def _credentials(key_pair: KeyPair) -> grpc.ServerCredentials:
    """Return credentials that pick up a reloaded certificate at the next handshake."""
    in_use = key_pair()

    def reloaded() -> Any:
        nonlocal in_use
        previous, in_use = in_use, key_pair()
        return None if in_use == previous else grpc.ssl_server_certificate_configuration([in_use])

    return grpc.dynamic_ssl_server_credentials(grpc.ssl_server_certificate_configuration([in_use]), reloaded)
