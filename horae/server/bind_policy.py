"""Safety checks for listen addresses.

A non-loopback listener needs TLS, and the API also needs tokens, unless the operator passes --insecure.
"""

import re
import socket
from contextlib import suppress

from node.base.config import ConfigError, is_loopback, split_address

AUTH_MODES = ("tokens", "none")
PROBES = ("healthz", "readyz", "metrics")
PUBLIC_URL = re.compile(
    r"(?P<scheme>https?)://(?P<host>[\w.-]+|\[[0-9a-fA-F:.]+\])(:(?P<port>\d{1,5}))?(?P<path>(/[\w~-][\w.~-]*)*)/?",
    re.ASCII,
)
API_ROOTS = ("v1", "ui", "docs", "openapi.json", *PROBES)
"""The first segments of the API's own paths. A path prefix that starts with one would be ambiguous."""


def open_probes(text: str) -> tuple[str, ...]:
    """Parse a comma-separated, possibly empty list of probe names. Raises ConfigError."""
    names = tuple(name.strip() for name in text.split(",") if name.strip())
    for name in names:
        if name not in PROBES:
            raise ConfigError(f"open {name!r}: must be a comma-separated list of {', '.join(PROBES)}")
    return names


def requires_tokens(auth: str | None, host: str) -> bool:
    """Return True if the API requires tokens. By default, it does unless it listens on loopback."""
    return not is_loopback(host) if auth is None else auth == "tokens"


def check_http(name: str, address: str, *, auth: str | None, has_tls: bool, insecure: bool) -> None:
    """Raise ConfigError if a non-loopback API lacks tokens or TLS. `name` is the setting of the address."""
    host, _ = split_address(name, address)
    if is_loopback(host) or insecure:
        return
    if not requires_tokens(auth, host):
        raise ConfigError(
            f"auth none: anyone who can reach {name} {address} would have full access; remove --auth none, or pass "
            "--insecure to accept the risk"
        )
    if not has_tls:
        raise ConfigError(
            f"{name} {address}: not a loopback address, and tokens would be sent unencrypted; set --tls-cert and "
            "--tls-key, listen on 127.0.0.1 behind a TLS proxy, or pass --insecure to accept the risk"
        )


def is_wildcard(host: str) -> bool:
    """Return True if `host` means all interfaces, in any spelling such as 0.0.0.0, 0 or ::."""
    with suppress(OSError, UnicodeError):
        address = socket.getaddrinfo(host, None, flags=socket.AI_NUMERICHOST)[0][4][0]
        return address in ("0.0.0.0", "::", "::ffff:0.0.0.0")
    return False


def check_advertised(name: str, address: str) -> None:
    """Raise ConfigError, naming the setting `name`, unless other nodes could connect to `address`."""
    host, _ = split_address(name, address)
    if is_wildcard(host):
        raise ConfigError(
            f"{name}: {address} is a wildcard, which other nodes cannot connect to; set it to an IP address or DNS "
            "name at which they reach the node"
        )
    if re.fullmatch(r"[\w.:%-]+", host) is None:
        raise ConfigError(f"{name} {address!r}: must be HOST:PORT, without a scheme or path")


def check_public_url(url: str, *, auth: str | None, insecure: bool) -> None:
    """Raise ConfigError for an invalid or unsafe URL. The message omits the URL, which may contain a password."""
    found = PUBLIC_URL.fullmatch(url)
    if found is None or not 0 < int(found["port"] or 1) < 65536 or is_wildcard(found["host"].strip("[]")):
        raise ConfigError("public-url: must be like https://example.com or https://example.com/horae")
    if (first := found["path"][1:].partition("/")[0]) in API_ROOTS:
        raise ConfigError(f"public-url: the path must not start with /{first}, which the API uses; try /horae")
    if insecure or is_loopback(found["host"].strip("[]")):
        return
    if auth == "none":
        raise ConfigError(
            "auth none: anyone who can reach --public-url would have full access; remove --auth none, or pass "
            "--insecure if the proxy authenticates every request"
        )
    if found["scheme"] == "http":
        raise ConfigError(
            "public-url: tokens would be sent unencrypted; use https, or pass --insecure to accept the risk"
        )


def check_raft(address: str, *, has_tls: bool, insecure: bool) -> None:
    """Raise ConfigError if a non-loopback Raft listener lacks TLS."""
    if not (is_loopback(split_address("raft", address)[0]) or has_tls or insecure):
        raise ConfigError(
            f"raft {address}: not a loopback address, and Raft traffic would be authenticated but not encrypted; set "
            "--raft-tls-cert, --raft-tls-key and --raft-tls-ca, or pass --insecure if the network is trusted"
        )
