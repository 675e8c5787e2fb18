"""TCP keepalive for every connection that may stay silent for long.

NAT gateways and load balancers forget idle flows without telling either end: Azure after 240 s, AWS after 350 s. Linux
sends its first probe only after two hours.
"""

import socket
from typing import Any

IDLE_S = 30
INTERVAL_S = 15
PROBES_MAX = 10
"""A peer that stops responding is given up three minutes after its last packet, so a short outage ends no call."""
_VALUES = {"TCP_KEEPIDLE": IDLE_S, "TCP_KEEPALIVE": IDLE_S, "TCP_KEEPINTVL": INTERVAL_S, "TCP_KEEPCNT": PROBES_MAX}
_OPTIONS = [(getattr(socket, name), value) for name, value in _VALUES.items() if hasattr(socket, name)]
"""The client also runs on macOS, which calls the first option TCP_KEEPALIVE."""


def enable_keepalive(sock: socket.socket) -> socket.socket:
    """Enable keepalive probes and return the socket. Connections inherit them from a listening socket."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _OPTIONS:
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
    return sock


def keepalive_socket(address_info: tuple[Any, ...]) -> socket.socket:
    """Create the socket for a result of `getaddrinfo`. This is a `socket_factory` for aiohttp and aiohappyeyeballs."""
    return enable_keepalive(socket.socket(*address_info[:3]))
