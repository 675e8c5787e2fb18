"""Open TCP connections to hosts that a job's author chose, under the egress rules and through the node's proxy.

A proxy that is given a name may resolve it to an address that the rules deny. By default the node therefore resolves
the name, checks the address, and asks the proxy for a tunnel to that address.
"""

import asyncio
import ipaddress
import os
import re
import socket
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from aiohappyeyeballs import AddrInfoType, start_connection

from executor.base.keepalive import keepalive_socket
from executor.base.resolver import AddressCache, Resolver, system_resolver
from executor.base.text import one_line
from executor.http.connection import HTTP2_ONLY, ConnectFailed
from executor.http.egress import AddressBlocked, EgressRules, literal_address
from executor.http.proxy import Proxy
from executor.http.urls import InvalidUrl

CONNECT_TIMEOUT_S = 10.0
"""Time limit for connecting, unless the request's own timeout expires first."""
NEXT_ADDRESS_AFTER_S = 0.25
"""Time after which the next address of a host is tried in parallel (Happy Eyeballs, RFC 8305)."""
TUNNEL_ADDRESSES_MAX = 3
"""Addresses of a host that are tried through the proxy, one after the other."""
PROXY_HEAD_BYTES_MAX = 8192
OPTIONAL_LOOKUP_S = 1.0
"""Time to wait for the node's own lookup if the proxy resolves names. The node may have no external DNS."""
_STATUS_LINE = re.compile(rb"HTTP/1\.[01] ([0-9]{3})([ -~]*)")


class _TunnelFailed(ConnectFailed):
    """The proxy could not reach an address. It may reach another one."""


class Dialer:
    """Opens connections. It can be created outside an event loop, but must be used in only one."""

    def __init__(self, rules: EgressRules, resolver: Resolver | None = None) -> None:
        self._rules = rules
        self._addresses = AddressCache(resolver or system_resolver)

    async def connect(self, host: str, port: int) -> socket.socket:
        """Return a non-blocking socket that is connected to the host, directly or by a tunnel. Raises ConnectFailed."""
        if (proxy := self._rules.proxy_for(host)) is None:
            addresses = await self._resolve(host, port)
            async with connecting(f"{host}:{port}"):
                return await start_connection(
                    addresses, happy_eyeballs_delay=NEXT_ADDRESS_AFTER_S, socket_factory=self._rules.guarded_socket
                )
        *others, last = await self._destinations(proxy, host, port)
        for destination in others:
            with suppress(_TunnelFailed):
                return await self._tunnel(proxy, destination, port)
        return await self._tunnel(proxy, last, port)

    def forwarding_proxy(self, host: str) -> Proxy | None:
        """Return the proxy if plain HTTP requests for `host` are sent to it without a tunnel.

        A proxy takes the Host header from the URL, so a name cannot be replaced with the address that was checked.
        """
        proxy = self._rules.proxy_for(host)
        return proxy if proxy is not None and (proxy.resolves_names or literal_address(host)) else None

    async def connect_for_forwarding(self, proxy: Proxy, host: str, port: int) -> socket.socket:
        """Check the destination, and return a socket that is connected to the proxy. Raises ConnectFailed."""
        await self._destinations(proxy, host, port)
        return await self._connect_to_proxy(proxy)

    def close(self) -> None:
        self._addresses.close()

    async def _addresses_of(self, host: str, port: int) -> list[AddrInfoType]:
        return _literal(host, port) or await self._addresses.resolve(host, port)

    async def _resolve(self, host: str, port: int) -> Sequence[AddrInfoType]:
        try:
            return await self._addresses_of(host, port)
        except OSError as error:
            raise ConnectFailed(f"cannot resolve {host}: {_os_reason(error)}") from None

    async def _destinations(self, proxy: Proxy, host: str, port: int) -> list[str]:
        """Return the addresses, or the name, that the proxy may be asked for. Raises ConnectFailed if there is none."""
        found: Sequence[AddrInfoType] = ()
        if not proxy.resolves_names:
            found = await self._resolve(host, port)
        elif (address := literal_address(host.removesuffix("."))) is not None:
            found = await self._resolve(address, port)
        else:
            with suppress(OSError):  # includes TimeoutError
                found = await asyncio.wait_for(self._addresses_of(host, port), OPTIONAL_LOOKUP_S)
        # Many proxies have no IPv6 route.
        reasons = {str(info[4][0]): self._rules.block_reason(str(info[4][0])) for info in sorted(found, key=_family)}
        allowed = [address for address, reason in reasons.items() if reason is None]
        if len(allowed) < len(reasons) and (proxy.resolves_names or not allowed):
            raise ConnectFailed(f"cannot connect to {host}:{port}: {next(filter(None, reasons.values()))}")
        return [host] if proxy.resolves_names else allowed[:TUNNEL_ADDRESSES_MAX]

    async def _connect_to_proxy(self, proxy: Proxy) -> socket.socket:
        async with connecting("the proxy"):
            addresses = await self._addresses_of(proxy.host, proxy.port)
            return await start_connection(
                addresses, happy_eyeballs_delay=NEXT_ADDRESS_AFTER_S, socket_factory=keepalive_socket
            )

    async def _tunnel(self, proxy: Proxy, host: str, port: int) -> socket.socket:
        where = authority(host, port)
        connected = await self._connect_to_proxy(proxy)
        try:
            async with connecting(f"{where} through the proxy"):
                request = f"CONNECT {where} HTTP/1.1\r\nHost: {where}\r\n".encode() + proxy.authorization + b"\r\n"
                await asyncio.get_running_loop().sock_sendall(connected, request)
                _check_tunnel(await _read_head(connected), where, proxy)
        except BaseException:
            connected.close()
            raise
        return connected


def authority(host: str, port: int) -> str:
    """Return `host:port`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@asynccontextmanager
async def connecting(where: str, timeout_s: float | None = None) -> AsyncIterator[None]:
    """Limit a step of connecting to `timeout_s` or CONNECT_TIMEOUT_S, and convert its OSError to ConnectFailed."""
    try:
        async with asyncio.timeout(timeout_s or CONNECT_TIMEOUT_S):
            yield
    except ssl.SSLCertVerificationError as error:
        raise ConnectFailed(f"the TLS certificate of {where} is not trusted: {error.verify_message}") from None
    except ssl.SSLError as error:
        reason = HTTP2_ONLY if "no application protocol" in str(error) else error.reason or error
        raise ConnectFailed(f"the TLS handshake with {where} failed: {reason}") from None
    except TimeoutError:
        raise ConnectFailed(f"cannot connect to {where}: the connection timed out") from None
    except OSError as error:
        raise ConnectFailed(f"cannot connect to {where}: {_os_reason(error)}") from None


async def _read_head(connected: socket.socket) -> bytes:
    """Read the proxy's response byte by byte, because what follows it belongs to the tunnel."""
    loop, head = asyncio.get_running_loop(), b""
    while not head.endswith((b"\r\n\r\n", b"\n\n")):
        try:
            byte = connected.recv(1)
        except BlockingIOError:
            byte = await loop.sock_recv(connected, 1)
        if not byte or len(head) >= PROXY_HEAD_BYTES_MAX:
            raise ConnectFailed("the proxy sent no valid response to CONNECT; check --proxy")
        head += byte
    return head


def _check_tunnel(head: bytes, where: str, proxy: Proxy) -> None:
    if (line := _STATUS_LINE.match(head)) is None:
        raise ConnectFailed("the proxy sent no valid response to CONNECT; check --proxy")
    status = int(line[1])
    if 200 <= status < 300:
        return
    message = one_line(f"the proxy refused CONNECT {where} with HTTP {status}{line[2].decode()}")
    if status in (401, 407):
        message += "; check the user and password in --proxy"
    elif status == 403 and not proxy.resolves_names:
        message += "; allow this address and port in the proxy, or see --proxy-resolves-names"
    raise (_TunnelFailed if status >= 500 else ConnectFailed)(message)


def _literal(host: str, port: int) -> list[AddrInfoType]:
    """Return the address that `host` spells, or nothing for a host name. Raises InvalidUrl for forms like 127.1."""
    if ":" in host:
        return [(socket.AF_INET6, socket.SOCK_STREAM, 0, "", (host, port, 0, 0))]
    if not host.replace(".", "").isdigit():
        return []
    try:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (str(ipaddress.IPv4Address(host)), port))]
    except ValueError:
        raise InvalidUrl("has an IP address in a non-standard form") from None


def _family(address: AddrInfoType) -> int:
    return address[0]


def _os_reason(error: OSError) -> str:
    if isinstance(error, AddressBlocked):
        return str(error)
    if error.errno is not None and error.errno > 0:  # DNS errors have negative numbers and their own text
        return os.strerror(error.errno)
    return error.strerror or str(error) or "the connection was closed"
