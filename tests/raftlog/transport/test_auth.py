"""Mutual authentication and frame integrity."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.base.wire import HANDSHAKE_FRAME_BYTES_MAX, pack, unpack
from raftlog.transport.auth import (
    MAC_BYTES,
    NONCE_BYTES,
    AcceptorHandshake,
    Credentials,
    DialerHandshake,
    FrameForged,
    HandshakeRejected,
    Session,
    keyring_id_of,
)

SECRET = b"sixteen byte key"


def credentials(node: str, *, cluster_id: str = "c1", secret: bytes = SECRET) -> Credentials:
    return Credentials(node=node, cluster_id=cluster_id, secrets=lambda: [secret])


def dialer(node: str = "n1", peer: str = "n2", nonce: int = 1, **changed: Any) -> DialerHandshake:
    return DialerHandshake(credentials(node, **changed), peer, bytes([nonce]) * NONCE_BYTES)


def acceptor(node: str = "n2", nonce: int = 2, peers: tuple[str, ...] = ("n1",), **changed: Any) -> AcceptorHandshake:
    return AcceptorHandshake(credentials(node, **changed), frozenset(peers).__contains__, bytes([nonce]) * NONCE_BYTES)


def response(side: DialerHandshake | AcceptorHandshake, packed: bytes | None) -> bytes:
    assert packed is not None
    assert len(packed) <= HANDSHAKE_FRAME_BYTES_MAX
    reply = side.receive(unpack(packed))
    return reply if reply is not None else b""


def handshake(one: DialerHandshake, other: AcceptorHandshake) -> tuple[Session, Session]:
    proof = response(one, response(other, one.start()))
    assert other.session is None
    response(one, response(other, proof))
    assert one.session is not None
    assert other.session is not None
    return one.session, other.session


def test_handshake_authenticates_both_sides() -> None:
    ours, theirs = handshake(dialer(), acceptor())
    assert (ours.peer, theirs.peer) == ("n2", "n1")
    for body in (b"one", b"", b"three"):
        assert theirs.verifier.verify(ours.signer.sign(body)) == body
        assert ours.verifier.verify(theirs.signer.sign(body)) == body


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (dialer(secret=b"another secret!!"), acceptor()),
        (dialer(), acceptor(secret=b"another secret!!")),
        (dialer(cluster_id="c2"), acceptor()),
        (dialer(), acceptor(cluster_id="c2")),
        (dialer(peer="n3"), acceptor()),
        (dialer(node="n4"), acceptor()),
        (dialer(node="n2", peer="n2"), acceptor()),
    ],
    ids=["dialer's secret", "acceptor's secret", "dialer's cluster", "acceptor's cluster", "looks for another node",
         "unknown node", "itself"],
)  # fmt: skip
def test_unauthorized_peer_is_rejected(one: DialerHandshake, other: AcceptorHandshake) -> None:
    with pytest.raises(HandshakeRejected):
        handshake(one, other)
    assert one.session is None
    assert other.session is None


def test_dialer_rejects_an_unexpected_node() -> None:
    one = dialer(peer="n3")
    impostor = AcceptorHandshake(credentials("n3"), frozenset({"n1"}).__contains__, b"x" * NONCE_BYTES)
    challenge = unpack(response(impostor, one.start()))
    challenge[2] = "n2"
    with pytest.raises(HandshakeRejected, match="n2"):
        one.receive(challenge)


def test_handshake_cannot_be_replayed() -> None:
    one, other = dialer(), acceptor()
    hello = one.start()
    challenge = response(other, hello)
    proof = response(one, challenge)
    welcome = response(other, proof)

    fresh_acceptor = acceptor(nonce=9)
    response(fresh_acceptor, hello)
    with pytest.raises(HandshakeRejected):
        fresh_acceptor.receive(unpack(proof))

    fresh_dialer = dialer(nonce=9)
    response(fresh_dialer, challenge)
    with pytest.raises(HandshakeRejected):
        fresh_dialer.receive(unpack(welcome))


def test_reflected_proof_is_rejected() -> None:
    one = dialer()
    challenge = pack(["challenge", "c1", "n2", "n1", b"\5" * NONCE_BYTES])
    (_, proof) = unpack(response(one, challenge))
    with pytest.raises(HandshakeRejected):
        one.receive(["welcome", proof])


def test_challenge_does_not_depend_on_the_secret() -> None:
    """An unauthenticated client must get nothing to guess secrets against."""
    first, second = acceptor(), acceptor(secret=b"another secret!!")
    assert response(first, dialer().start()) == response(second, dialer().start())


@pytest.mark.parametrize("change", range(5))
def test_tampered_challenge_is_rejected(change: int) -> None:
    """The transcript binds the cluster ID, both node IDs and the nonces."""
    one, other = dialer(), acceptor()
    challenge = unpack(response(other, one.start()))
    value = challenge[change]
    challenge[change] = value[:-1] + ("~" if isinstance(value, str) else b"~")
    with pytest.raises(HandshakeRejected):
        response(other, one.receive(challenge))


def test_handshake_cannot_be_relayed_to_another_node() -> None:
    """n1 dials n3, and an attacker relays it to n2, rewriting the IDs for each side."""
    one, other = dialer(peer="n3"), acceptor(node="n2")
    hello = unpack(one.start())
    hello[4] = "n2"
    challenge = unpack(response(other, pack(hello)))
    challenge[2] = "n3"
    proof = response(one, pack(challenge))
    with pytest.raises(HandshakeRejected):
        response(other, proof)


messages = st.lists(st.none() | st.booleans() | st.integers() | st.text() | st.binary(), max_size=7)


@given(messages | st.integers() | st.text() | st.none())
def test_arbitrary_message_raises_only_handshake_rejected(message: Any) -> None:
    for side in (dialer(), acceptor()):
        with pytest.raises(HandshakeRejected):
            side.receive(message)


@given(st.sampled_from(["hello", "challenge", "proof", "welcome"]), messages)
def test_known_kind_with_arbitrary_fields_raises_no_other_error(kind: str, fields: list[Any]) -> None:
    for side in (dialer(), acceptor()):
        try:
            side.receive([kind, *fields])
        except HandshakeRejected:
            continue


@pytest.mark.parametrize("version", [0, 2, True, None])
def test_other_protocol_version_is_rejected(version: Any) -> None:
    hello = unpack(dialer().start())
    hello[1] = version
    with pytest.raises(HandshakeRejected):
        acceptor().receive(hello)


class TestFrames:
    def test_replayed_frame_is_rejected(self) -> None:
        ours, theirs = handshake(dialer(), acceptor())
        sealed = ours.signer.sign(b"vote")
        theirs.verifier.verify(sealed)
        with pytest.raises(FrameForged):
            theirs.verifier.verify(sealed)

    def test_dropped_frame_is_detected(self) -> None:
        ours, theirs = handshake(dialer(), acceptor())
        ours.signer.sign(b"lost")
        with pytest.raises(FrameForged):
            theirs.verifier.verify(ours.signer.sign(b"next"))

    def test_reflected_frame_is_rejected(self) -> None:
        ours, _ = handshake(dialer(), acceptor())
        with pytest.raises(FrameForged):
            ours.verifier.verify(ours.signer.sign(b"vote"))

    def test_frame_from_an_earlier_session_is_rejected(self) -> None:
        ours, _ = handshake(dialer(), acceptor())
        _, later = handshake(dialer(nonce=3), acceptor(nonce=4))
        with pytest.raises(FrameForged):
            later.verifier.verify(ours.signer.sign(b"vote"))

    @given(st.binary(max_size=100), st.data())
    def test_modified_frame_is_rejected(self, body: bytes, data: st.DataObject) -> None:
        ours, theirs = handshake(dialer(), acceptor())
        sealed = bytearray(ours.signer.sign(body))
        at = data.draw(st.integers(0, len(sealed) - 1))
        sealed[at] ^= 1 << data.draw(st.integers(0, 7))
        with pytest.raises(FrameForged):
            theirs.verifier.verify(bytes(sealed))

    @given(st.binary(max_size=2 * MAC_BYTES))
    def test_arbitrary_bytes_are_rejected(self, content: bytes) -> None:
        _, theirs = handshake(dialer(), acceptor())
        with pytest.raises(FrameForged):
            theirs.verifier.verify(content)


class TestIdentity:
    def test_repr_hides_the_secret(self) -> None:
        assert "sixteen" not in repr(credentials("n1"))

    def test_short_secret_is_rejected_without_revealing_it(self) -> None:
        with pytest.raises(ValueError, match="16 bytes") as caught:
            credentials("n1", secret=b"fifteen letters")
        assert "fifteen" not in str(caught.value)

    @pytest.mark.parametrize("node", ["", "n" * 65])
    def test_node_id_length_is_limited(self, node: str) -> None:
        with pytest.raises(ValueError, match="node ID"):
            credentials(node)


def test_cluster_id_derives_from_a_secret_of_any_length() -> None:
    ids = {keyring_id_of(secret) for secret in (SECRET, b"another secret!!", bytes(64), bytes(65), bytes(1000))}
    assert len(ids) == 5
    assert keyring_id_of(SECRET) == keyring_id_of(SECRET)
    assert all(len(cluster_id) == 16 for cluster_id in ids)


def test_nonce_of_the_wrong_length_is_rejected() -> None:
    with pytest.raises(HandshakeRejected):
        DialerHandshake(credentials("n1"), "n2", b"short")
    hello = unpack(dialer().start())
    hello[5] = b"short"
    with pytest.raises(HandshakeRejected):
        acceptor().receive(hello)
