"""The settings of a node's outbound HTTP proxy. `dialer.py` connects through it."""

import base64
import ipaddress
import re
from dataclasses import dataclass, field
from urllib.parse import unquote, urlsplit

_DOMAIN = re.compile(r"(?:\*?\.)?((?:[\w-]+\.)*[a-z_][\w-]*)\.?", re.ASCII)


@dataclass(frozen=True, kw_only=True, slots=True)
class Proxy:
    """An HTTP proxy. The operator chooses it, so the egress rules do not apply to its own address."""

    host: str
    port: int
    credentials: str | None = field(default=None, repr=False)
    """`user:password` for basic authentication."""
    resolves_names: bool = False
    """Send host names to the proxy, instead of the addresses that the node has resolved and checked."""
    bypass_domains: tuple[str, ...] = ()
    bypass_networks: tuple[ipaddress.IPv4Network | ipaddress.IPv6Network, ...] = ()

    @property
    def authorization(self) -> bytes:
        """The Proxy-Authorization header line, or nothing."""
        if self.credentials is None:
            return b""
        return b"Proxy-Authorization: Basic %b\r\n" % base64.b64encode(self.credentials.encode())

    def applies_to(self, host: str) -> bool:
        """Return False if `host` is on the no-proxy list. As in curl and Go, networks match only IP addresses."""
        try:
            address = ipaddress.ip_address(host)
        except ValueError:
            name = f".{host.lower().removesuffix('.')}"
            return not any(name.endswith(f".{domain}") for domain in self.bypass_domains)
        return not any(address in network for network in self.bypass_networks)


def parse_proxy(url: str, no_proxy: str = "", *, resolves_names: bool = False) -> Proxy:
    """Parse `--proxy` and `--no-proxy`. Raises ValueError with a message that names the setting but no password."""
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
        if parts.scheme != "http" or not host or not port or parts.path.strip("/") or parts.query or parts.fragment:
            raise ValueError
        host.encode("idna")
    except ValueError:
        raise ValueError("proxy: must be http://[USER:PASSWORD@]HOST:PORT, with the password percent-encoded") from None
    domains, networks = [], []
    for entry in filter(None, (part.strip().lower() for part in no_proxy.split(","))):
        if (domain := _DOMAIN.fullmatch(entry)) is not None:
            domains.append(domain[1])
            continue
        try:
            networks.append(ipaddress.ip_network(entry))
        except ValueError:
            raise ValueError(
                f"no_proxy: {entry!r} is not a domain such as example.com or a network such as 10.0.0.0/8"
            ) from None
    return Proxy(
        host=host,
        port=port,
        credentials=None if parts.username is None else unquote(f"{parts.username}:{parts.password or ''}"),
        resolves_names=resolves_names,
        bypass_domains=tuple(domains),
        bypass_networks=tuple(networks),
    )
