"""Where a node may listen, and whom it lets in: nobody who has no token, unless only this machine can reach it or
whoever started it said otherwise."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence

from executor.http.egress import EgressRules, parse_networks

AUTH_MODES = ("tokens", "none")
PROBES = ("healthz", "readyz", "metrics")
PROBES_OPEN_DEFAULT = "healthz,readyz"
"""They tell nobody's business. The metrics name teams."""


class ListeningRefused(Exception):
    """The node would listen where it must not; the message says what to write instead."""


def is_loopback(host: str) -> bool:
    """True only for what cannot be reached from another machine."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def open_probes(text: str) -> tuple[str, ...]:
    """The names in 'healthz,readyz'; '' names none. Raises ListeningRefused."""
    names = tuple(name.strip() for name in text.split(",") if name.strip())
    for name in names:
        if name not in PROBES:
            raise ListeningRefused(f"open {name!r}: must be of {', '.join(PROBES)}, separated by commas")
    return names


def asks_tokens(auth: str | None, host: str) -> bool:
    """Without a word about it, a node that only this machine reaches asks for none."""
    return not is_loopback(host) if auth is None else auth == "tokens"


def check_http(address: str, host: str, *, auth: str | None, has_tls: bool, insecure: bool) -> None:
    """Raises ListeningRefused."""
    if is_loopback(host) or insecure:
        return
    if not asks_tokens(auth, host):
        raise ListeningRefused(
            f"auth none: whoever reaches http {address} could do everything; leave --auth out, or accept that with "
            "--insecure"
        )
    if not has_tls:
        raise ListeningRefused(
            f"http {address}: not a loopback address, and without TLS, so tokens could be read on their way; "
            "give --tls-cert and --tls-key, listen on 127.0.0.1 behind a proxy that speaks TLS, or accept it with "
            "--insecure"
        )


def check_raft(address: str, host: str, *, has_tls: bool, insecure: bool) -> None:
    """Raises ListeningRefused."""
    if not (is_loopback(host) or has_tls or insecure):
        raise ListeningRefused(
            f"raft {address}: not a loopback address; what nodes say to one another is authenticated by the cluster's "
            "secret but not encrypted; give --raft-tls-cert, --raft-tls-key and --raft-tls-ca, or say with --insecure "
            "that the network between them is trusted"
        )


def egress_rules(allow: str, deny: str, allow_link_local: bool, hosts: Sequence[str]) -> EgressRules:
    """Build the egress rules. Jobs may call loopback only if all `hosts` (this API and every member) are on loopback.
    Raises ListeningRefused."""
    networks = {}
    for name, text in (("allow_egress", allow), ("deny_egress", deny)):
        try:
            networks[name] = parse_networks(text)
        except ValueError as error:
            raise ListeningRefused(f"{name}: {error}") from None
    return EgressRules(
        allow_link_local=allow_link_local,
        allow_loopback=all(map(is_loopback, hosts)),
        allow=networks["allow_egress"],
        deny=networks["deny_egress"],
    )
