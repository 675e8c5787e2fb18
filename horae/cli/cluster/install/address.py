"""The addresses of the node that is being installed."""

import errno
import ipaddress
import re
import socket
from dataclasses import dataclass

import click

from horae.cli.support.api import CommandFailed
from horae.server.bind_policy import is_wildcard
from node.base.config import NODE_ID, is_loopback
from raftlog.base.addresses import Address

HTTP_PORT, RAFT_PORT = 8101, 7101
NODE_SPEC = re.compile(r"(?:([^=]+)=)?(\[[^\]]+\]|[^:=]+)(?::([0-9]{1,5})(?::([0-9]{1,5}))?)?")
HOST_NAME = re.compile(
    r"(?!.{254})([a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?\.)*(?![0-9]+\Z)[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?"
)


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeAddress:
    """A node's ID, if one was given, the host at which others reach it, and the host on which it listens."""

    node: str | None
    host: str
    listen_host: str
    http_port: int
    raft_port: int

    @classmethod
    def parse(cls, spec: str, listen: str | None = None) -> NodeAddress:
        """Parse [NODE=]HOST[:HTTP_PORT[:RAFT_PORT]]. Raises UsageError."""
        match = NODE_SPEC.fullmatch(spec)
        if match is None:
            raise click.UsageError(
                f"{spec!r}: expected [NODE=]HOST[:HTTP_PORT[:RAFT_PORT]], such as 10.0.0.1 or n1=[fd00::1]:8101:7101"
            )
        node, host = match[1], parse_host(match[2])
        if node is not None and NODE_ID.match(node) is None:
            raise click.UsageError(f"{node!r} is not a valid node ID; use lowercase letters, digits and '-', as in n1")
        ports = int(match[3] or HTTP_PORT), int(match[4] or RAFT_PORT)
        if ports[0] == ports[1] or not all(0 < port < 65536 for port in ports):
            raise click.UsageError(f"{spec!r}: the ports must differ, and be from 1 to 65535")
        listen_host = _listen_host(host) if listen is None else listen.strip("[]")
        return cls(node=node, host=host, listen_host=listen_host, http_port=ports[0], raft_port=ports[1])

    @property
    def raft(self) -> str:
        return str(Address(self.host, self.raft_port))

    def settings(self) -> dict[str, str]:
        settings = {}
        for name, port in {"http": self.http_port, "raft": self.raft_port}.items():
            settings[name] = str(Address(self.listen_host, port))
            if self.listen_host != self.host:
                settings[f"advertise_{name}"] = str(Address(self.host, port))
        return settings

    def check_free(self) -> None:
        """Raise CommandFailed unless the node could listen on both ports."""
        family = socket.AF_INET6 if ":" in self.listen_host else socket.AF_INET
        for port in (self.http_port, self.raft_port):
            try:
                socket.create_server((self.listen_host, port), family=family).close()
            except OSError as error:
                raise CommandFailed(self._bind_failure(port, error)) from None

    def _bind_failure(self, port: int, error: OSError) -> str:
        address = Address(self.listen_host, port)
        if error.errno == errno.EADDRNOTAVAIL:
            return f"{self.listen_host} is not an address of this machine. Behind NAT, add --listen 0.0.0.0."
        if error.errno == errno.EADDRINUSE:
            return f"{address} is in use. Stop the node that runs here, or choose ports with HOST:HTTP_PORT:RAFT_PORT."
        return f"Cannot listen on {address}: {error.strerror}."


def parse_host(text: str) -> str:
    """Return a host name or IP address in canonical form. Raises UsageError."""
    host = text.removeprefix("[").removesuffix("]").lower()
    address = _ip(host)
    is_valid = HOST_NAME.fullmatch(host) if address is None else "%" not in host and not is_wildcard(host)
    if not is_valid:
        raise click.UsageError(f"{text!r} is not a host name or IP address at which other machines can reach a node")
    return host if address is None else str(address)


def parse_servers(text: str) -> list[Address]:
    """Parse comma-separated API addresses, which may be written as URLs. Raises UsageError."""
    servers = []
    for part in text.split(","):
        match = NODE_SPEC.fullmatch(part.strip().removeprefix("https://").rstrip("/"))
        if match is None or match[1] or match[4] or not 0 < int(match[3] or HTTP_PORT) < 65536:
            raise click.UsageError(f"Expected a member's API address, such as 10.0.0.1:{HTTP_PORT}, before --token.")
        servers.append(Address(parse_host(match[2]), int(match[3] or HTTP_PORT)))
    return servers


def _listen_host(host: str) -> str:
    """Return the host to bind. A host name often resolves to loopback on its own machine, so it is not used."""
    return "0.0.0.0" if _ip(host) is None and not is_loopback(host) else host


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None
