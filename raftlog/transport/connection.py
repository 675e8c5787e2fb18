"""One TCP connection to a peer: a handshake followed by authenticated messages.

There is no error recovery. A connection that misbehaves, overflows or times out is closed, and Raft resends on the next
one.
"""

import selectors
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

from raftlog.base.messages import Message, decode_message, encode_message
from raftlog.base.wire import FRAME_BYTES_MAX, HANDSHAKE_FRAME_BYTES_MAX, FrameTooLarge, WireError, pack, unpack
from raftlog.transport.auth import MAC_BYTES, AcceptorHandshake, DialerHandshake, SecretRejected, Session
from raftlog.transport.framed_socket import FramedSocket
from raftlog.transport.link_meter import TcpCounters
from raftlog.transport.tls import TlsLayer
from raftlog.transport.tls_socket import TlsFramedSocket

OUTGOING_BYTES_MAX = 16 * 1024 * 1024
"""Maximum bytes buffered for a slow peer. Beyond this the connection is closed, and Raft resends later."""

Versions = tuple[int, int, int]
"""The oldest and newest cluster version that a node supports, and the version of its state (0 if it has none)."""


def check_versions(own: Versions, peer: str, message: Any) -> None:
    """Raise WireError unless the nodes share a version and each supports the newer of their states' versions.

    `message` holds the peer's versions. Both sides reach the same verdict, so both log the reason.
    """
    if type(message) is not list or len(message) != len(own) or any(type(number) is not int for number in message):
        raise WireError(f"node {peer} sent no cluster versions; upgrade it (docs/runbooks/upgrade.md)")
    (own_min, own_max, own_state), (peer_min, peer_max, peer_state) = own, message
    if max(own_min, peer_min, own_state, peer_state) > min(own_max, peer_max):
        current = max(own_state, peer_state) or "not set"
        raise WireError(
            f"incompatible cluster versions: this node supports {own_min} to {own_max}, node {peer} supports "
            f"{peer_min} to {peer_max}, and the cluster version is {current}; "
            f"upgrade {'this node' if own_max < peer_max else f'node {peer}'} (docs/runbooks/upgrade.md)"
        )


class Connection:
    """A peer connection, established once `session` is set. It runs over TLS if `layer` is given.

    The first authenticated frame in each direction lists the sender's cluster `versions`.
    `on_message` may raise MessageRejected to close the connection. `on_closed` is called exactly once, with the reason
    and whether the peer violated the protocol.
    """

    def __init__(
        self,
        sock: socket.socket,
        selector: selectors.BaseSelector,
        handshake: DialerHandshake | AcceptorHandshake,
        clock: Callable[[], float],
        *,
        on_established: Callable[[Connection], None],
        on_message: Callable[[Connection, Message], None],
        on_closed: Callable[[Connection, str, bool], None],
        remote: str,
        layer: TlsLayer | None,
        versions: Callable[[], Versions],
    ) -> None:
        self.session: Session | None = None
        self.opened_s = self.sent_s = self._heard_s = clock()
        self._handshake = handshake
        self._versions = versions
        self._on_established = on_established
        self._on_message = on_message
        self._on_closed = on_closed
        self._clock = clock
        self._remote = remote
        socket_factory = FramedSocket if layer is None else partial(TlsFramedSocket, layer=layer)
        self._socket = socket_factory(
            sock,
            selector,
            self,
            frame_bytes_max=HANDSHAKE_FRAME_BYTES_MAX,
            outgoing_bytes_max=OUTGOING_BYTES_MAX,
            on_connected=self._send_hello if isinstance(handshake, DialerHandshake) else None,
        )

    @property
    def peer(self) -> str | None:
        """The authenticated peer's ID, or None during the handshake."""
        return self.session.peer if self.session else None

    @property
    def is_closed(self) -> bool:
        return self._socket.is_closed

    def tcp_counters(self) -> TcpCounters | None:
        return self._socket.tcp_counters()

    def deadline_s(self, timeout_s: float) -> float:
        """Return the time at which the connection times out: `timeout_s` after it opened or last received data.

        Data received during the handshake does not extend the deadline.
        """
        return (self._heard_s if self.session else self.opened_s) + timeout_s

    def __str__(self) -> str:
        if isinstance(self._handshake, DialerHandshake):
            return f"to {self._handshake.peer} at {self._remote}"
        session = self._handshake.session  # set before the version check, which can still refuse the peer
        return f"from {session.peer if session else 'an unauthenticated peer'} at {self._remote}"

    def send(self, message: Message) -> None:
        """Queue a message until `flush`. Closes the connection if its buffer is full. Raises FrameTooLarge."""
        self._send_body(encode_message(message))

    def ping(self) -> None:
        """Queue an empty authenticated frame as a keepalive."""
        self._send_body(b"")

    def flush(self) -> None:
        self._socket.flush()

    def close(self, reason: str, *, rejected: bool = False) -> None:
        self._socket.close(reason, rejected=rejected)

    def reset(self, reason: str) -> None:
        self._socket.reset(reason)

    def bytes_received(self) -> None:
        self._heard_s = self._clock()

    def frame_received(self, content: bytes) -> None:
        if self.session is None:
            self._advance_handshake(content)
        elif body := self.session.verifier.verify(content):
            self._on_message(self, decode_message(body))

    def socket_closed(self, reason: str, *, rejected: bool) -> None:
        self._on_closed(self, reason, rejected)

    def _send_hello(self) -> None:
        assert isinstance(self._handshake, DialerHandshake)
        self._socket.write(self._handshake.start())

    def _advance_handshake(self, content: bytes) -> None:
        if (session := self._handshake.session) is not None:
            check_versions(self._versions(), session.peer, unpack(session.verifier.verify(content)))
            self.session = session
            self._socket.raise_frame_limit(FRAME_BYTES_MAX)
            self._on_established(self)
            return
        try:
            response = self._handshake.receive(unpack(content))
        except SecretRejected as error:
            self._socket.write(error.response)
            self._socket.flush()
            raise
        if response is not None:
            self._socket.write(response)
            self._socket.flush()
        if self._handshake.session is not None and not self.is_closed:
            self._socket.write(self._handshake.session.signer.sign(pack(list(self._versions()))))
            self._socket.flush()

    def _send_body(self, body: bytes) -> None:
        assert self.session is not None, "the peer must be authenticated"
        if len(body) > FRAME_BYTES_MAX - MAC_BYTES:  # check first: signing consumes a sequence number
            raise FrameTooLarge(f"message of {len(body)} bytes exceeds the limit of {FRAME_BYTES_MAX - MAC_BYTES}")
        self.sent_s = self._clock()
        self._socket.write(self.session.signer.sign(body))
