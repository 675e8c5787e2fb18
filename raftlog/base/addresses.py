"""Peer address parsing and non-blocking name resolution."""

import ipaddress
import queue
import socket
import threading
from dataclasses import dataclass
from typing import NamedTuple

TCP_KEEPALIVE_S = 30
LOOKUP_TIMEOUT_S = 6.0
"""Time after which a lookup is reported as failed. The C library repeats a lost query after 5 s."""


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Target(NamedTuple):
    """A resolved socket address."""

    family: int
    address: tuple[str, int]


@dataclass(slots=True)
class Lookup:
    """The addresses and lookup state of a host name."""

    targets: tuple[Target, ...] = ()
    """The result of the last successful lookup, in order of preference."""
    failure: str = ""
    """The error of the last lookup, or empty if it succeeded."""
    started_s: float = float("-inf")
    is_pending: bool = False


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

    A name keeps its last addresses after any failure. That is safe, because peers authenticate each other.
    `wakeup` becomes readable when results are available. Each name has at most one thread.
    """

    def __init__(self) -> None:
        self._lookups: dict[Address, Lookup] = {}
        self._results: queue.SimpleQueue[tuple[Address, tuple[Target, ...], str]] = queue.SimpleQueue()
        self.wakeup, self._signal = socket.socketpair()
        self.wakeup.setblocking(False)
        self._signal.setblocking(False)

    def lookup(self, address: Address) -> Lookup:
        return self._lookups.setdefault(address, Lookup())

    def refresh(self, address: Address, now_s: float, age_s: float = 0.0) -> Lookup:
        """Start a lookup, unless one is pending or started less than `age_s` ago. Return what is known so far."""
        lookup = self.lookup(address)
        if not lookup.is_pending and now_s - lookup.started_s >= age_s:
            lookup.is_pending, lookup.started_s = True, now_s
            threading.Thread(target=self._look_up, args=(address,), daemon=True, name="resolve").start()
        elif lookup.is_pending and now_s - lookup.started_s >= LOOKUP_TIMEOUT_S:
            lookup.failure = lookup.failure or f"cannot resolve {address.host!r}: the name server does not respond"
        return lookup

    def collect(self) -> None:
        """Record the available results and clear `wakeup`."""
        try:
            self.wakeup.recv(4096)
        except OSError:  # nothing to clear, or closed meanwhile
            return
        while not self._results.empty():
            address, targets, failure = self._results.get()
            lookup = self._lookups[address]
            lookup.targets, lookup.failure, lookup.is_pending = targets or lookup.targets, failure, False

    def close(self) -> None:
        self.wakeup.close()
        self._signal.close()

    def _look_up(self, address: Address) -> None:
        try:
            found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            self._results.put((address, (), f"cannot resolve {address.host!r}: {error}"))
        else:
            targets = tuple(Target(family, (str(to[0]), int(to[1]))) for family, _, _, _, to in found)
            self._results.put((address, targets, ""))
        try:
            self._signal.send(b"\0")
        except OSError:  # closed meanwhile, or a wake-up is pending already
            return
