"""Addresses that a job must not reach: link-local ones and the metadata services of clouds.

Whoever may create a job chooses a URL that THIS machine calls, so a metadata service would hand the machine's own
credentials to them. Private and loopback addresses stay allowed: most targets live there.
The check that counts happens when a socket is made (egress_rules.py), on the address that is really used: whatever
a name resolved to before, and however the address was spelled (decimal, hex, octal, mapped into IPv6).
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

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
"""IPv4-compatible, IPv4-translated (RFC 2765) and NAT64: the IPv4 address stands at the end."""

Address = ipaddress.IPv4Address | ipaddress.IPv6Address


class AddressRefused(OSError):
    """The target's address is one that this node does not call."""


def refusal(address: str) -> str | None:
    """Why this node does not call `address` (an IP address in text, a zone index allowed); None when it may."""
    plain = ipaddress.ip_address(address.partition("%")[0])
    for candidate in (plain, *embedded_addresses(plain)):
        if any(candidate in network for network in LINK_LOCAL):
            return f"{address} is link-local; this node does not call link-local addresses"
        if candidate in METADATA:
            return f"{address} is a cloud's metadata service; this node does not call those"
    return None


def embedded_addresses(address: Address) -> Iterator[ipaddress.IPv4Address]:
    """The IPv4 addresses that a router or the kernel may make of an IPv6 one."""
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
    """The address that `host` spells without any look-up, in whatever form the resolver would take; None for a name."""
    try:
        return str(ipaddress.ip_address(host.partition("%")[0]))
    except ValueError:
        pass
    try:
        return socket.inet_ntoa(socket.inet_aton(host))
    except OSError:
        return None


# Which addresses this node calls for jobs: link-local ones and metadata services never unless it was told to, its own
# machine only if it serves that alone, and others as its operator says.  Judged when a socket is made, on the address
# that is really used: after the look-up of a name, for each redirect, and for each new connection (egress.py says
# why).

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
_LOCALHOST = {4: ipaddress.ip_address("127.0.0.1"), 6: ipaddress.ip_address("::1")}


@dataclass(frozen=True, kw_only=True, slots=True)
class EgressRules:
    """`allow` goes before `deny` and before what is said of loopback; nothing but `allow_link_local` lets link-local
    and metadata addresses pass."""

    allow_link_local: bool = False
    allow_loopback: bool = True
    allow: tuple[Network, ...] = ()
    deny: tuple[Network, ...] = ()

    def refusal(self, address: str) -> str | None:
        """Why this node does not call `address` (an IP address in text, a zone index allowed); None when it may."""
        reason = None if self.allow_link_local else refusal(address)
        if reason is not None:
            return reason
        plain = ipaddress.ip_address(address.partition("%")[0])
        if _is_in(_as_called(plain), self.allow):
            return None
        candidates = [plain, *embedded_addresses(plain)]
        if any(one.is_unspecified or one == _LOCALHOST[6] for one in candidates):
            candidates += (_LOCALHOST[plain.version], _LOCALHOST[4])  # they reach the same local listeners
        if not self.allow_loopback and any(one.is_loopback for one in candidates):
            return f"{address} is this machine; start the node with --allow-egress {_span(plain)} to let jobs call it"
        if any(_is_in(one, self.deny) for one in candidates):
            return f"{address} is among the addresses that this node does not call (--deny-egress)"
        return None

    def guarded_socket(self, address_info: tuple[Any, ...]) -> socket.socket:
        """A socket for one address of a name, as aiohttp's connector asks for it. Raises AddressRefused before
        anything is sent."""
        family, kind, protocol, _, address = address_info
        reason = self.refusal(address[0])
        if reason is not None:
            raise AddressRefused(reason)
        return socket.socket(family, kind, protocol)


def parse_networks(text: str) -> tuple[Network, ...]:
    """'10.0.0.0/8,192.168.1.7' as networks; '' is none. Raises ValueError, whose text says which is none."""
    return tuple(_network(part.strip()) for part in text.split(",") if part.strip())


def _network(text: str) -> Network:
    try:
        return ipaddress.ip_network(text)
    except ValueError as error:
        raise ValueError(f"{text!r} is no network such as 10.0.0.0/8, fd00::/8 or 192.168.1.7: {error}") from None


def _as_called(address: Address) -> Address:
    """What the kernel makes of it. Other addresses within one may be reached some other way, so they allow nothing."""
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return address if mapped is None else mapped


def _is_in(address: Address, networks: tuple[Network, ...]) -> bool:
    return any(address in network for network in networks)


def _span(address: Address) -> str:
    return "127.0.0.0/8" if isinstance(_as_called(address), ipaddress.IPv4Address) else "::1"
