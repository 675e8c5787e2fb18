"""The requests that nodes send each other about archive files and log tails.

A request is signed with a key derived from the cluster secret. The signature grants nothing but this request, and every
request is harmless to repeat, so it needs no expiry time and works with wrong clocks.

The requests use the API port, because files would delay heartbeats on the Raft connection.
"""

import hmac
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing

import msgspec

from node.base.keyring import KeyStore
from node.interface.errors import Unauthorized
from statemachine.model.history_files import HistoryFile
from statemachine.reader import StateReader

Transport = Callable[[str, bytes], AsyncGenerator[bytes]]
"""A function that sends a signed request to a node's API address and yields the response. It raises OSError."""

_SIGNATURE_BYTES = 32


class Download(msgspec.Struct, frozen=True, tag="download"):
    """A request for the content of a file."""

    file: HistoryFile


class Copy(msgspec.Struct, frozen=True, tag="copy"):
    """A request to fetch a file from the node `source`. The response is COPIED once the copy is durable."""

    file: HistoryFile
    source: str


class Inventory(msgspec.Struct, frozen=True, tag="inventory"):
    """A request for the path and size of each intact file, one file per line."""


class ReadLogTail(msgspec.Struct, frozen=True, tag="log_tail"):
    """A request for the end of an attempt's log (node/leader/log_tails.py)."""

    run_id: str
    attempt: int


Request = Download | Copy | Inventory | ReadLogTail
COPIED = b"copied"


class ArchivePeers:
    """A client for the other nodes."""

    def __init__(self, transport: Transport | None, keys: KeyStore, reader: StateReader) -> None:
        self._transport = transport
        self._keys = keys
        self._reader = reader

    def addresses(self) -> Mapping[str, str]:
        """Return the API address of each node that keeps a replica, live ones first."""
        with self._reader.read_view() as view:
            sessions = sorted(view.sessions(), key=lambda session: not session.live)
        return {session.node: session.http for session in sessions if session.raft}

    def stream(self, node: str, request: Request) -> AsyncGenerator[bytes]:
        """Send a request and yield the response. Raise OSError."""
        address, keyring = self.addresses().get(node), self._keys.keyring
        if address is None or keyring is None or self._transport is None:
            raise OSError(f"node {node} has no known address")
        body = msgspec.msgpack.encode(request)
        return self._transport(address, _signature(keyring.cluster_secret.primary, body) + body)

    async def call(self, node: str, request: Request) -> bytes:
        """Send a request and return the whole response. Raise OSError."""
        async with aclosing(self.stream(node, request)) as parts:
            return b"".join([part async for part in parts])

    def verify(self, signed: bytes) -> Request:
        """Return the request that another node sent. Raise Unauthorized."""
        signature, body = signed[:_SIGNATURE_BYTES], signed[_SIGNATURE_BYTES:]
        if not any(hmac.compare_digest(signature, _signature(key, body)) for key in self._keys.cluster_secrets()):
            raise Unauthorized("Only the nodes of this cluster may send this request.")
        request: Request = msgspec.msgpack.decode(body, type=Request)
        return request


def _signature(cluster_secret: bytes, body: bytes) -> bytes:
    return hmac.digest(hmac.digest(cluster_secret, b"horae history archive", "sha256"), body, "sha256")
