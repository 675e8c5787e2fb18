"""Support for a reverse proxy: the public URL, its path prefix and the client's address.

The API is served both with and without the prefix, and its links always include the prefix. So it does not matter
whether the proxy strips the prefix, and direct requests to a node keep working.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from urllib.parse import urlsplit

from aiohttp import web
from yarl import URL

LOOPBACK = "127.0.0.0/8,::1"
PROXIES_MAX = 16
"""Entries of X-Forwarded-For that are examined, from the right."""


@dataclass(frozen=True, kw_only=True)
class ReverseProxy:
    """A node's reverse proxy settings. `public_url` has no trailing slash."""

    public_url: str | None = None
    trusted: Sequence[IPv4Network | IPv6Network] = ()
    """The proxies whose X-Forwarded-For header is believed."""

    @cached_property
    def prefix(self) -> str:
        """The path of the public URL, such as "/horae", or ""."""
        return urlsplit(self.public_url or "").path

    def without_prefix(self, url: URL) -> URL:
        """Return a request's URL with the prefix removed from its path, if it has one."""
        path = url.raw_path
        if not self.prefix or not f"{path}/".startswith(f"{self.prefix}/"):
            return url
        path = path.removeprefix(self.prefix) or "/"
        return URL.build(path=path, query_string=url.raw_query_string, encoded=True)

    def client_of(self, peer: str, forwarded_for: Sequence[str]) -> str:
        """Return the nearest address that is not a trusted proxy. The client can forge the entries before it."""
        client = _parse_ip(peer)
        if client is None:
            return peer
        for entry in reversed(",".join(forwarded_for).split(",")[-PROXIES_MAX:]):
            if not any(client in network for network in self.trusted) or (previous := _parse_ip(entry)) is None:
                break
            client = previous
        return str(client)


PROXY = web.AppKey("proxy", ReverseProxy)


def client_address(request: web.Request) -> str:
    """Return the client's IP address, for rate limits, the audit log and the access log."""
    proxy, peer = request.app.get(PROXY), request.remote or ""
    if proxy is None or not proxy.trusted:
        return peer
    return proxy.client_of(peer, request.headers.getall("X-Forwarded-For", ()))


def public_path(request: web.Request, path: str) -> str:
    """Return an API path as clients must request it, for links and redirects."""
    return request.app[PROXY].prefix + path


def _parse_ip(text: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(text.strip().partition("%")[0])
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
