"""Egress rules: the addresses that jobs may call.

A job's author chooses a URL that the node calls, so a cloud metadata service would expose the machine's credentials.
Link-local and metadata addresses are therefore blocked by default. The rules are enforced when a socket is created, on
the address in use. That covers DNS rebinding, redirects and unusual spellings (decimal, hex, IPv4 inside IPv6).
"""

import ipaddress
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from executor.base.keepalive import keepalive_socket
from executor.http.proxy import Proxy

LINK_LOCAL = (ipaddress.IPv4Network("169.254.0.0/16"), ipaddress.IPv6Network("fe80::/10"))
METADATA = frozenset(
    ipaddress.ip_address(text)
    for text in (
        "100.100.100.200",  # Alibaba
        "168.63.129.16",  # Azure's wire server
        "192.0.0.192",  # Oracle, classic
        "fd00:ec2::254",  # AWS
        "fd00:ec2::23",  # AWS, credentials of EKS pods
        "fd20:ce::254",  # Google
        "fd00:c1::a9fe:a9fe",  # Oracle
        "fd00:100::100:200",  # Alibaba
        "fd00:a9fe:a9fe::1",  # Akamai
        "fd00:42::42",  # Scaleway
    )
)
_LAST_32_BITS = tuple(map(ipaddress.IPv6Network, ("::/96", "::ffff:0:0:0/96", "64:ff9b::/96", "64:ff9b:1::/48")))
"""IPv4-compatible, IPv4-translated (RFC 2765) and NAT64 networks, whose last 32 bits are an IPv4 address."""
VERDICTS_CACHED_MAX = 1024

Address = ipaddress.IPv4Address | ipaddress.IPv6Address


class AddressBlocked(OSError):
    """The egress rules block the target's address."""


def block_reason(address: str) -> str | None:
    """Return an error message if `address` (with or without %zone) is link-local or a metadata service, or None."""
    plain = ipaddress.ip_address(address.partition("%")[0])
    for candidate in (plain, *embedded_addresses(plain)):
        if any(candidate in network for network in LINK_LOCAL):
            return f"{address} is link-local, and jobs may not call link-local addresses"
        if candidate in METADATA:
            return f"{address} is a cloud metadata service, which jobs may not call"
    return None


def embedded_addresses(address: Address) -> Iterator[ipaddress.IPv4Address]:
    """Yield the IPv4 addresses to which a router or the kernel may translate an IPv6 address."""
    if not isinstance(address, ipaddress.IPv6Address):
        return
    if address.ipv4_mapped is not None:
        yield address.ipv4_mapped
    if address.sixtofour is not None:
        yield address.sixtofour
    if address.teredo is not None:
        yield address.teredo[1]
    if any(address in network for network in _LAST_32_BITS):
        yield ipaddress.IPv4Address(int(address) & 0xFFFF_FFFF)


def literal_address(host: str) -> str | None:
    """Return the IP address that `host` spells in any form that the resolver accepts, or None for a host name."""
    try:
        return str(ipaddress.ip_address(host.partition("%")[0]))
    except ValueError:
        pass
    try:
        return socket.inet_ntoa(socket.inet_aton(host))
    except OSError:
        return None


Network = ipaddress.IPv4Network | ipaddress.IPv6Network
_LOCALHOST = {4: ipaddress.ip_address("127.0.0.1"), 6: ipaddress.ip_address("::1")}


@dataclass(frozen=True, kw_only=True, slots=True)
class EgressRules:
    """A node's egress rules.

    `allow` overrides `deny` and `allow_loopback`. Only `allow_link_local` permits link-local and metadata addresses.
    """

    allow_link_local: bool = False
    allow_loopback: bool = True
    allow: tuple[Network, ...] = ()
    deny: tuple[Network, ...] = ()
    proxy: Proxy | None = None

    def proxy_for(self, host: str) -> Proxy | None:
        """Return the proxy through which `host` is reached, or None for a direct connection."""
        return self.proxy if self.proxy is not None and self.proxy.applies_to(host) else None

    def block_reason(self, address: str) -> str | None:
        """Return why jobs may not call the IP address (with or without %zone), or None if they may."""
        reason = None if self.allow_link_local else block_reason(address)
        if reason is not None:
            return reason
        plain = ipaddress.ip_address(address.partition("%")[0])
        if _is_in(_as_called(plain), self.allow):
            return None
        candidates = [plain, *embedded_addresses(plain)]
        if any(candidate.is_unspecified or candidate == _LOCALHOST[6] for candidate in candidates):
            candidates += (_LOCALHOST[plain.version], _LOCALHOST[4])  # they reach the same local listeners
        if not self.allow_loopback and any(candidate.is_loopback for candidate in candidates):
            return f"{address} is a loopback address; to allow it, start the node with --allow-egress {_span(plain)}"
        if any(_is_in(candidate, self.deny) for candidate in candidates):
            return f"{address} is blocked by --deny-egress"
        return None

    def guarded_socket(self, address_info: tuple[Any, ...]) -> socket.socket:
        """Create the socket for a result of `getaddrinfo`. Raises AddressBlocked before anything is sent."""
        reason = _cached_block_reason(self, address_info[4][0])
        if reason is not None:
            raise AddressBlocked(reason)
        return keepalive_socket(address_info)


_cached_block_reason = lru_cache(maxsize=VERDICTS_CACHED_MAX)(EgressRules.block_reason)


def parse_networks(text: str) -> tuple[Network, ...]:
    """Parse a comma-separated list such as `10.0.0.0/8,192.168.1.7`. Raises ValueError naming the invalid item."""
    return tuple(_network(part.strip()) for part in text.split(",") if part.strip())


def _network(text: str) -> Network:
    try:
        return ipaddress.ip_network(text)
    except ValueError as error:
        raise ValueError(f"{text!r} is not a network such as 10.0.0.0/8, fd00::/8 or 192.168.1.7: {error}") from None


def _as_called(address: Address) -> Address:
    """Convert ::ffff:a.b.c.d to a.b.c.d. Other IPv6 forms of an IPv4 address may route elsewhere and are kept."""
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return address if mapped is None else mapped


def _is_in(address: Address, networks: tuple[Network, ...]) -> bool:
    return any(address in network for network in networks)


def _span(address: Address) -> str:
    return "127.0.0.0/8" if isinstance(_as_called(address), ipaddress.IPv4Address) else "::1"
