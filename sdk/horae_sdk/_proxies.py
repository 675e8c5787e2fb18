"""Outbound proxies: which one the environment selects for a node, and how far a request got through it."""

import os
import re
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Any, Literal, NamedTuple
from urllib.request import getproxies_environment

import httpx

from horae_sdk._requests import SOCKET_OPTIONS, base_url, system_cas
from horae_sdk.errors import BadAddress, BadArgument

ALWAYS_DIRECT = "localhost 127.0.0.0/8 ::1 0.0.0.0 ::"
"""A proxy would take these addresses for its own machine."""


class Proxy(NamedTuple):
    """A proxy and the environment variable that names it. `str()` omits the credentials."""

    variable: str
    settings: httpx.Proxy

    def __str__(self) -> str:
        return f"{self.variable}={self.settings.url}"


def proxy_for(node: httpx.URL) -> Proxy | None:
    """Return the proxy for a node, or None for a direct connection. Raises BadArgument if its URL is invalid."""
    values = getproxies_environment()
    key = node.scheme if node.scheme in values else "all"
    exempt = f"{ALWAYS_DIRECT} {values.get('no', '')}".lower().replace(",", " ").split()
    if not (text := values.get(key, "").strip()) or any(_matches(entry, node) for entry in exempt):
        return None
    variable = name if (name := f"{key}_proxy") in os.environ else name.upper()
    with suppress(BadAddress):
        url = httpx.URL(base_url(text))
        if url.raw_path == b"/" and not url.fragment:  # Otherwise, a part of the password may pass for the port.
            return Proxy(variable, httpx.Proxy(url, ssl_context=system_cas() if url.scheme == "https" else None))
    problem = "names a SOCKS proxy, which is not supported" if text.startswith("socks") else "is not a valid proxy URL"
    raise BadArgument(
        f"{variable} {problem}. Use http://[USER:PASSWORD@]HOST:PORT with a percent-encoded password, "
        f"or add {node.host} to NO_PROXY."
    )


def is_loopback(node: httpx.URL) -> bool:
    """Return whether a node is on this machine."""
    return any(_matches(entry, node) for entry in ALWAYS_DIRECT.split())


def _matches(entry: str, node: httpx.URL) -> bool:
    """Return whether a NO_PROXY entry covers a node. The matchers of httpx and urllib do not support networks."""
    if with_port := re.fullmatch(r"(\[.*\]|[^:]*):(\d+)", entry):
        port = node.port or (443 if node.scheme == "https" else 80)
        return with_port[2] == str(port) and _matches(with_port[1], node)
    try:
        return ip_address(node.host) in ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        return entry == "*" or f".{node.host.rstrip('.')}".endswith(f".{entry.lstrip('*').strip('.')}")


class ProxyProgress:
    """The progress of one request through a proxy. Only at the stage `sent` may the node have received it."""

    def __init__(self, proxy: Proxy, request: httpx.Request) -> None:
        self.proxy = proxy
        self.stage: Literal["connect", "tunnel", "sent"] = "connect"
        self._host = request.url.raw_host
        self._timeouts = request.extensions["timeout"]

    def trace(self, event: str, details: dict[str, Any]) -> None:
        """Handle an event of httpx's `trace` extension, and correct three faults of httpcore 1.0 with proxies."""
        if event == "connection.connect_tcp.complete":
            for option in SOCKET_OPTIONS:  # httpcore applies them only to direct connections.
                details["return_value"].get_extra_info("socket").setsockopt(*option)
        elif event == "http11.send_request_headers.started":
            request = details["request"]
            self.stage = "tunnel" if request.method == b"CONNECT" else "sent"
            if self.stage == "tunnel":  # A silent node must not delay failover by the whole read timeout.
                timeouts = {**self._timeouts, "read": self._timeouts["connect"]}
                request.extensions = request.extensions | {"timeout": timeouts}
            if b":" in self._host:  # httpcore omits the brackets of an IPv6 address.
                bare_host = re.compile(b"^(http://)?(%b)" % re.escape(self._host))
                request.url.target = bare_host.sub(rb"\1[\2]", request.url.target)
                request.headers = [
                    (name, bare_host.sub(rb"[\2]", value) if name == b"Host" else value)
                    for name, value in request.headers
                ]


class ProxiedError(httpx.TransportError):
    """A request through a proxy failed with `error`."""

    def __init__(self, progress: ProxyProgress, error: httpx.RequestError) -> None:
        super().__init__(str(error))
        self.proxy, self.stage, self.error = progress.proxy, progress.stage, error
