"""Mutual challenge-response authentication with the cluster secret, followed by a MAC on every frame. Sans-IO.

    dialer                                                 acceptor
    hello: version, cluster, both IDs, nonce       ─▶
                                                   ◀─      challenge: cluster, both IDs, nonce
    proof: HMAC(secret, "dialer" + transcript)     ─▶
           for each of its secrets
                                                   ◀─      welcome: HMAC(secret, "acceptor" + transcript)

The dialer authenticates first, so an unauthenticated client receives no proof to guess secrets against. The transcript
contains both nonces (against replay) and both IDs (against relaying), and each proof contains the role (against
reflection). The key for each direction derives from the transcript. A frame's MAC covers its sequence number, so
replayed, dropped, reordered and reflected frames are detected. Frames are not encrypted; TLS provides that.

A node has two secrets during a rotation. The session uses the newest one that both sides have.
"""

import hmac
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from raftlog.base.errors import other_cluster
from raftlog.base.members import NODE_ID_LENGTH_MAX
from raftlog.base.wire import WireError, pack

PROTOCOL_VERSION = 1
NONCE_BYTES = 32
MAC_BYTES = 16
SECRET_BYTES_MIN = 16

_HELLO: Final = "hello"
_CHALLENGE: Final = "challenge"
_PROOF: Final = "proof"
_WELCOME: Final = "welcome"
_UNKNOWN_SECRET: Final = "unknown secret"
_PROOF_BYTES = 32
_NO_COMMON_SECRET = (
    "this node and the peer have no cluster secret in common; if the secret was rotated, copy the current cluster "
    "secret file to the node that missed the rotation"
)


class HandshakeRejected(WireError):
    """The peer failed authentication or is not the expected node."""


class SecretRejected(HandshakeRejected):
    """The dialer has none of this node's secrets. `response` tells it so, because it may be the one to be fixed."""

    response = pack([_UNKNOWN_SECRET])


class FrameForged(WireError):
    """A frame's MAC does not match its content, position or session."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Credentials:
    """This node's identity. `secrets` returns the cluster secrets that it accepts now, newest first."""

    node: str
    cluster_id: str = ""
    """Empty if this node belongs to no cluster yet, in which case it may connect to a node of any cluster."""
    secrets: Callable[[], Sequence[bytes]] = field(repr=False)

    def __post_init__(self) -> None:
        if min(map(len, self.secrets()), default=0) < SECRET_BYTES_MIN:
            raise ValueError(f"the cluster secret must have at least {SECRET_BYTES_MIN} bytes")
        if not 0 < len(self.node) <= NODE_ID_LENGTH_MAX:
            raise ValueError(f"a node ID must have 1 to {NODE_ID_LENGTH_MAX} characters")


def keyring_id_of(secret: bytes) -> str:
    """Derive the cluster ID from the secret with a one-way function, so that nodes agree without coordination."""
    key = secret if len(secret) <= blake2b.MAX_KEY_SIZE else blake2b(secret).digest()
    return blake2b(b"horae cluster id", digest_size=8, key=key).hexdigest()


class FrameSigner:
    """The signer of outgoing frames. Each MAC covers the frame's sequence number."""

    __slots__ = ("_count", "_key")

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._count = 0

    def sign(self, body: bytes) -> bytes:
        mac = _frame_mac(self._key, self._count, body)
        self._count += 1
        return mac + body


class FrameVerifier:
    """The verifier of incoming frames. It accepts each frame once, in order."""

    __slots__ = ("_count", "_key")

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._count = 0

    def verify(self, content: bytes) -> bytes:
        """Verify a frame and return its body. Raises FrameForged, after which the stream is unusable."""
        body = content[MAC_BYTES:]
        if not hmac.compare_digest(content[:MAC_BYTES], _frame_mac(self._key, self._count, body)):
            raise FrameForged(f"frame {self._count} failed authentication")
        self._count += 1
        return body


class Session(NamedTuple):
    """The result of a handshake: the peer, the MAC state for both directions, and the secret that was used."""

    peer: str
    signer: FrameSigner
    verifier: FrameVerifier
    secret: bytes

    def __repr__(self) -> str:
        return f"<Session with {self.peer}>"


class DialerHandshake:
    """The connecting side of the handshake. `peer` is the expected node, and `nonce` must be fresh random bytes."""

    def __init__(self, credentials: Credentials, peer: str, nonce: bytes) -> None:
        self._credentials = credentials
        self.peer = peer
        self._nonce = _checked_nonce(nonce)
        self._transcript: bytes | None = None
        self.session: Session | None = None

    def start(self) -> bytes:
        """Return the hello message."""
        mine = self._credentials
        return pack([_HELLO, PROTOCOL_VERSION, mine.cluster_id, mine.node, self.peer, self._nonce])

    def receive(self, message: Any) -> bytes | None:
        """Handle the acceptor's next message and return the response, if any. Raises HandshakeRejected.

        Sets `session` once the peer is authenticated.
        """
        if self._transcript is None:
            return self._challenged(message)
        if message == [_UNKNOWN_SECRET]:
            raise HandshakeRejected(_NO_COMMON_SECRET)
        (proof,) = _fields(message, _WELCOME, (bytes,))
        secret = _proven_secret(self._credentials, b"acceptor", self._transcript, proof)
        self.session = _session(secret, self.peer, self._transcript, dialer=True)
        return None

    def _challenged(self, message: Any) -> bytes:
        cluster, acceptor, dialer, nonce = _fields(message, _CHALLENGE, (str, str, str, bytes))
        _check_cluster(self._credentials, self.peer, cluster)
        if acceptor != self.peer or dialer != self._credentials.node:
            raise HandshakeRejected(f"expected node {self.peer}, but reached {_printable(acceptor)}")
        self._transcript = _transcript(self._credentials.node, acceptor, self._nonce, nonce)
        proofs = (_proof(secret, b"dialer", self._transcript) for secret in self._credentials.secrets())
        return pack([_PROOF, b"".join(proofs)])


class AcceptorHandshake:
    """The accepting side of the handshake. `may_dial` decides whether a node may connect."""

    def __init__(self, credentials: Credentials, may_dial: Callable[[str], bool], nonce: bytes) -> None:
        self._credentials = credentials
        self._may_dial = may_dial
        self._nonce = _checked_nonce(nonce)
        self._dialer = self._cluster = ""
        self._transcript: bytes | None = None
        self.session: Session | None = None

    def receive(self, message: Any) -> bytes | None:
        """Handle the dialer's next message and return the response. Raises HandshakeRejected.

        Sets `session` once the peer is authenticated.
        """
        if self._transcript is None:
            return self._greeted(message)
        (proof,) = _fields(message, _PROOF, (bytes,))
        secret = _proven_secret(self._credentials, b"dialer", self._transcript, proof)
        _check_cluster(self._credentials, self._dialer, self._cluster)  # after the challenge, which tells the dialer
        self.session = _session(secret, self._dialer, self._transcript, dialer=False)
        return pack([_WELCOME, _proof(secret, b"acceptor", self._transcript)])

    def _greeted(self, message: Any) -> bytes:
        version, cluster, dialer, acceptor, nonce = _fields(message, _HELLO, (int, str, str, str, bytes))
        if version != PROTOCOL_VERSION:
            raise HandshakeRejected(f"unsupported protocol version {version}; expected {PROTOCOL_VERSION}")
        if acceptor != self._credentials.node:
            raise HandshakeRejected(
                f"the peer expected node {_printable(acceptor)}, but this is {self._credentials.node}"
            )
        if not self._may_dial(dialer):
            raise HandshakeRejected(
                f"node {_printable(dialer)} may not connect: duplicate connection, invalid ID or too many learners"
            )
        self._dialer, self._cluster = dialer, cluster
        self._transcript = _transcript(dialer, acceptor, nonce, self._nonce)
        return pack([_CHALLENGE, self._credentials.cluster_id, acceptor, dialer, self._nonce])


def _fields(message: Any, kind: str, types: tuple[type, ...]) -> list[Any]:
    """Return the fields of a handshake message. Types must match exactly, so that True is not accepted as an int."""
    if type(message) is not list or len(message) != len(types) + 1 or message[0] != kind:
        raise HandshakeRejected(f"expected a {kind} message")
    fields = message[1:]
    if any(type(value) is not expected for value, expected in zip(fields, types, strict=True)):
        raise HandshakeRejected(f"invalid fields in {kind} message")
    return fields


def _check_cluster(credentials: Credentials, peer: str, cluster: str) -> None:
    if credentials.cluster_id and cluster not in ("", credentials.cluster_id):
        raise HandshakeRejected(other_cluster(peer, _printable(cluster), repr(credentials.cluster_id)))


def _proven_secret(credentials: Credentials, role: bytes, transcript: bytes, proofs: bytes) -> bytes:
    """Return the newest secret that one of the concatenated `proofs` matches. Raises SecretRejected."""
    offered = [proofs[at : at + _PROOF_BYTES] for at in range(0, len(proofs), _PROOF_BYTES)]
    for secret in credentials.secrets():
        expected = _proof(secret, role, transcript)
        if any(hmac.compare_digest(proof, expected) for proof in offered):
            return secret
    raise SecretRejected(_NO_COMMON_SECRET)


def _checked_nonce(nonce: bytes) -> bytes:
    if len(nonce) != NONCE_BYTES:
        raise HandshakeRejected(f"a nonce must have {NONCE_BYTES} bytes")
    return nonce


def _transcript(dialer: str, acceptor: str, dialer_nonce: bytes, acceptor_nonce: bytes) -> bytes:
    """Encode the handshake. msgpack is prefix-free, so different handshakes have different transcripts."""
    nonces = (_checked_nonce(dialer_nonce), _checked_nonce(acceptor_nonce))
    return pack([PROTOCOL_VERSION, dialer, acceptor, *nonces])


def _proof(secret: bytes, role: bytes, transcript: bytes) -> bytes:
    return hmac.digest(secret, b"horae raft proof of the " + role + b"\0" + transcript, "sha256")


def _session(secret: bytes, peer: str, transcript: bytes, *, dialer: bool) -> Session:
    def key(sender: bytes) -> bytes:
        return hmac.digest(secret, b"horae raft frames of the " + sender + b"\0" + transcript, "sha256")

    ours, theirs = (b"dialer", b"acceptor") if dialer else (b"acceptor", b"dialer")
    return Session(peer, FrameSigner(key(ours)), FrameVerifier(key(theirs)), secret)


def _frame_mac(key: bytes, count: int, body: bytes) -> bytes:
    mac = blake2b(count.to_bytes(8, "big"), digest_size=MAC_BYTES, key=key)
    mac.update(body)
    return mac.digest()


def _printable(text: str) -> str:
    """Truncate and escape untrusted text for logging."""
    return repr(text[:NODE_ID_LENGTH_MAX])
