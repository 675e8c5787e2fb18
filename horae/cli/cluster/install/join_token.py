"""The token in a join command, with which the machine and the cluster authenticate each other.

It consists of an API token and the fingerprint of the cluster's CA. The API token is sent only over a connection that
this CA has verified.
"""

import asyncio
import re
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import click
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from horae.cli.support.api import ClusterUnavailable, CommandFailed
from horae.server.authority import FINGERPRINT_DIGITS, fingerprint
from node.base.clock import SystemClock
from raftlog.base.addresses import Address

CONNECT_TIMEOUT_S = 5.0
STARTING_S = 15.0
"""Time for a node that has just been started to listen."""
RETRY_EVERY_S = 0.25
_OTHER_CA = "has another CA: a token is valid only for its own cluster and CA, exactly as it was printed"
_TOKEN = re.compile(rf"(hor_[\w-]+):([0-9a-f]{{{FINGERPRINT_DIGITS}}})", re.ASCII)


@dataclass(frozen=True, kw_only=True, slots=True)
class Contact:
    """A member that has proved its identity, this machine's address towards it, and a TLS context for its CA."""

    server: Address
    local_host: str
    tls: ssl.SSLContext


@dataclass(frozen=True, slots=True)
class JoinToken:
    api_token: str = field(repr=False)
    ca_fingerprint: str

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Raises UsageError, which does not quote the text."""
        match = _TOKEN.fullmatch("".join(text.split()))  # A terminal may have wrapped the line.
        if match is None:
            raise click.UsageError("--token is not a complete join token. Copy the line from `horae cluster invite`.")
        return cls(match[1], match[2])

    @property
    def text(self) -> str:
        return f"{self.api_token}:{self.ca_fingerprint}"

    def find_ca(self, certificates: Sequence[x509.Certificate]) -> x509.Certificate | None:
        return next((one for one in certificates if fingerprint(one) == self.ca_fingerprint), None)

    def contact(self, servers: Sequence[Address]) -> Contact:
        """Return the first server that belongs to the token's cluster. Raises CommandFailed or ClusterUnavailable."""
        clock = SystemClock().monotonic
        deadline_s = clock() + STARTING_S
        with suppress(ClusterUnavailable):
            return self._first_verified(servers)
        click.echo(f"Waiting up to {STARTING_S:g} s for a member to respond.", err=True)
        while clock() < deadline_s:
            with suppress(ClusterUnavailable):
                return self._first_verified(servers)
            asyncio.run(asyncio.sleep(RETRY_EVERY_S))
        return self._first_verified(servers)

    def _first_verified(self, servers: Sequence[Address]) -> Contact:
        unreachable, foreign = [], []
        for server in servers:
            try:
                return self._verified(server)
            except _Foreign as error:
                foreign.append(f"{server} {error}")
            except OSError as error:
                unreachable.append(f"{server}: {error.strerror or error}")
        reasons = "".join(f"\n  {reason}" for reason in foreign + unreachable)
        if foreign:
            raise CommandFailed(f"The token was not sent, because no server matches it:{reasons}")
        raise ClusterUnavailable(f"Cannot reach the cluster. Check that the node runs, and the firewall:{reasons}")

    def _verified(self, server: Address) -> Contact:
        """Take the CA from the server's chain, and verify the server with it. Anybody can present that CA."""
        unverified = ssl.create_default_context()
        unverified.check_hostname = False
        unverified.verify_mode = ssl.CERT_NONE
        with _connect(server, unverified) as connection:
            chain = connection.get_unverified_chain()
        try:
            ca = self.find_ca([x509.load_der_x509_certificate(der) for der in chain])
        except ValueError:
            ca = None
        if ca is None:
            raise _Foreign(_OTHER_CA)
        tls = ssl.create_default_context(cadata=ca.public_bytes(Encoding.DER))
        try:
            with _connect(server, tls) as connection:
                return Contact(server=server, local_host=connection.getsockname()[0], tls=tls)
        except ssl.SSLCertVerificationError as error:
            raise _Foreign(f"has an invalid certificate ({error.verify_message}); use the printed address") from None


class _Foreign(Exception):
    """The server did not prove that it belongs to the token's cluster."""


def _connect(server: Address, tls: ssl.SSLContext) -> ssl.SSLSocket:
    with socket.create_connection(server, timeout=CONNECT_TIMEOUT_S) as plain:
        return tls.wrap_socket(plain, server_hostname=server.host)
