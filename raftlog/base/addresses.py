"""Peer address parsing and non-blocking name resolution."""

from __future__ import annotations

import ipaddress
import queue
import socket
import threading
from typing import NamedTuple

TCP_KEEPALIVE_S = 30


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Target(NamedTuple):
    """A resolved socket address."""

    family: int
    address: tuple[str, int]


class Resolved(NamedTuple):
    """The result of resolving a peer's host name: targets in order of preference, or a failure message."""

    peer: str
    targets: tuple[Target, ...]
    failure: str = ""


def stream_socket(family: int) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    prepare(sock)
    return sock


def prepare(sock: socket.socket) -> None:
    """Set non-blocking mode, disable Nagle's algorithm and enable TCP keepalive."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # The kernel's probes keep a NAT's flow alive even while the process is too stalled to send its own pings.
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, TCP_KEEPALIVE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, TCP_KEEPALIVE_S)


def parse_address(text: str) -> Address:
    """Parse '10.0.0.1:7101', 'node-1.example:7101' or '[::1]:7101'. Raises ValueError."""
    host, colon, port = text.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not port.isdecimal() or not int(port) < 65536:
        raise ValueError(f"invalid address {text!r}: expected host:port")
    return Address(host, int(port))


def numeric_target(address: Address) -> Target | None:
    """Return the target if the host is an IP address, or None if it is a name."""
    try:
        version = ipaddress.ip_address(address.host).version
    except ValueError:
        return None
    return Target(socket.AF_INET if version == 4 else socket.AF_INET6, (address.host, address.port))


class Resolver:
    """A resolver that uses background threads, so that a slow name server cannot delay heartbeats.

    `wakeup` becomes readable when results are available. The caller has at most one request in flight per peer, which
    bounds the number of threads.
    """

    def __init__(self) -> None:
        self._results: queue.SimpleQueue[Resolved] = queue.SimpleQueue()
        self.wakeup, self._signal = socket.socketpair()
        self.wakeup.setblocking(False)
        self._signal.setblocking(False)

    def request(self, peer: str, address: Address) -> None:
        threading.Thread(target=self._look_up, args=(peer, address), daemon=True, name=f"resolve-{peer}").start()

    def take(self) -> list[Resolved]:
        """Return the available results and clear `wakeup`."""
        try:
            self.wakeup.recv(4096)
        except OSError:  # nothing to clear, or closed meanwhile
            return []
        return [self._results.get_nowait() for _ in range(self._results.qsize())]

    def close(self) -> None:
        self.wakeup.close()
        self._signal.close()

    def _look_up(self, peer: str, address: Address) -> None:
        try:
            found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            self._results.put(Resolved(peer, (), f"cannot resolve {address.host!r}: {error}"))
        else:
            targets = tuple(Target(family, (str(to[0]), int(to[1]))) for family, _, _, _, to in found)
            self._results.put(Resolved(peer, targets))
        try:
            self._signal.send(b"\0")
        except OSError:  # closed meanwhile, or a wake-up is pending already
            return
