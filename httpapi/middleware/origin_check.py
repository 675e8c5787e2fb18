"""Protect an unauthenticated API from web pages: DNS rebinding and cross-site request forgery.

Any page open in a local browser can reach a node on loopback. So the Host header must be a loopback name or a
configured one (a page that rebinds its own name to 127.0.0.1 still sends that name), and cross-origin writes are
rejected. Clients other than browsers send no Origin header and are not affected.
"""

from functools import lru_cache
from urllib.parse import urlsplit

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from httpapi.formats.problem import SAFE_METHODS, Forbidden
from node.base.config import is_loopback


def origin_checked(address: str, advertised: str | None = None, public_url: str | None = None) -> Middleware:
    """Respond with 403 to requests from foreign web pages. `address` is the 'host:port' that the node listens on."""
    on_loopback = is_loopback(_host_of(address))
    public = urlsplit((public_url or "").lower())
    known_hosts = {_host_of(advertised or ""), public.hostname} - {"", None}
    # Browsers omit a default port from the Origin header.
    netloc = public.netloc.removesuffix(":443" if public.scheme == "https" else ":80")
    public_origin = public_url and f"{public.scheme}://{netloc}"

    @lru_cache(maxsize=16)
    def is_own_host(host: str) -> bool:
        return is_loopback(name := _host_of(host)) or name in known_hosts

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        host, origin = request.headers.get("Host"), request.headers.get("Origin")
        if on_loopback and host is not None and not is_own_host(host):
            raise Forbidden(
                "The Host header is neither this node's address nor a loopback address. "
                "If you use a reverse proxy, set --public-url to its URL."
            )
        if (
            origin not in (None, public_origin)
            and request.method not in SAFE_METHODS
            and not _same_origin(origin or "", host)
        ):
            raise Forbidden(
                "Cross-origin writes are not allowed. If you use a reverse proxy, set --public-url to its URL."
            )
        return await handler(request)

    return middleware


def _same_origin(origin: str, host: str | None) -> bool:
    try:
        parts = urlsplit(origin)
        return parts.scheme in ("http", "https") and parts.netloc.lower() == (host or "").lower() != ""
    except ValueError:
        return False


def _host_of(address: str) -> str:
    """Return the host of 'host', 'host:port', '[v6]' or '[v6]:port', or '' for anything else."""
    try:
        return urlsplit(f"//{address}").hostname or ""
    except ValueError:
        return ""
