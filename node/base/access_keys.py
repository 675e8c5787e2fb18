"""Create and verify API tokens, bootstrap tokens and completion tokens.

    hor_ID_SECRET_CLUSTER      API token: 256 random bits and the issuing cluster's ID. The state stores a digest.
    hor_cluster_EXPIRY_MAC     Bootstrap token: signed with the cluster secret, valid for minutes, not stored.
    hrc_FENCE_MAC              Completion token: lets a target report on one attempt. Any node can verify it.

Each MAC key is derived from the cluster secret for a single purpose, so one kind of token cannot be used as another
kind or in the Raft handshake.
"""

import base64
import hmac
import re
from collections.abc import Iterable
from functools import lru_cache
from hashlib import sha256
from typing import NamedTuple

PREFIX = "hor"
COMPLETION_PREFIX = "hrc"
CLUSTER = "cluster"
SECRET_BYTES = 32
TOKEN_LENGTH_MAX = 200
CLUSTER_TOKEN_S = 300
"""Lifetime of a token from `horae token bootstrap`."""
CLUSTER_TOKEN_S_MAX = 900
"""Longest accepted remaining lifetime. Exceeds CLUSTER_TOKEN_S to allow for clock skew."""
_BOOTSTRAP = b"horae api admission"
_COMPLETION = b"horae run completion"
_JOIN = b"horae node admission"
_ISSUER = re.compile(r"[\w-]{43}_([0-9a-f]{16})", re.ASCII)
_FENCE = re.compile(r"[0-9]{1,15}", re.ASCII)


class ParsedToken(NamedTuple):
    """The parts of a presented token. The secret is not verified yet."""

    token_id: str
    secret: str

    @property
    def cluster_id(self) -> str | None:
        """The ID of the cluster that issued the token, or None if the token does not say."""
        found = _ISSUER.fullmatch(self.secret)
        return None if found is None else found[1]


def new_token(token_id: str, random_bytes: bytes, cluster_id: str) -> str:
    """Return the text of a new API token. `random_bytes` must be SECRET_BYTES from a secure source."""
    assert len(random_bytes) == SECRET_BYTES
    secret = base64.urlsafe_b64encode(random_bytes).decode().rstrip("=")
    return f"{PREFIX}_{token_id}_{secret}_{cluster_id}"


def join_token(cluster_secret: bytes, token_id: str, cluster_id: str) -> str:
    """Return the text of a join token.

    It is derived from the cluster secret, so that a holder of a leaked secret cannot store a token that obtains the
    next one.
    """
    key = hmac.digest(cluster_secret, _JOIN, "sha256")
    return new_token(token_id, hmac.digest(key, token_id.encode(), "sha256"), cluster_id)


def parse_token(text: str) -> ParsedToken | None:
    """Split a token into id and secret. Return None if it is malformed."""
    if len(text) > TOKEN_LENGTH_MAX or not text.isascii():
        return None
    prefix, _, rest = text.partition("_")
    token_id, _, secret = rest.partition("_")
    return ParsedToken(token_id, secret) if prefix == PREFIX and token_id and secret else None


def token_digest(text: str) -> bytes:
    """Return the digest that the state stores. Tokens are random, so a slow password hash is unnecessary."""
    return sha256(text.encode()).digest()


def token_matches(text: str, digest: bytes) -> bool:
    return hmac.compare_digest(token_digest(text), digest)


def cluster_token(cluster_secret: bytes, expires_s: int) -> str:
    """Return a bootstrap token, which proves possession of the cluster secret."""
    return f"{PREFIX}_{CLUSTER}_{expires_s}_{_bootstrap_mac(cluster_secret, str(expires_s))}"


def is_cluster_token(cluster_secret: bytes, text: str, now_s: float) -> bool:
    """Return whether `text` is a valid, unexpired bootstrap token. Always False without a cluster secret."""
    parsed = parse_token(text)
    if parsed is None or parsed.token_id != CLUSTER or not cluster_secret:
        return False
    expiry, _, mac = parsed.secret.partition("_")
    if not hmac.compare_digest(mac, _bootstrap_mac(cluster_secret, expiry)):
        return False
    return expiry.isdigit() and now_s < int(expiry) <= now_s + CLUSTER_TOKEN_S_MAX


@lru_cache(maxsize=4)
def completion_key(cluster_secret: bytes) -> bytes:
    """Return the key that signs completion tokens. It grants nothing else."""
    return hmac.digest(cluster_secret, _COMPLETION, "sha256")


def completion_token(cluster_secret: bytes, run_id: str, fence_token: int) -> str:
    """Return the token that authorizes a target to report on one attempt."""
    return _completion_token(completion_key(cluster_secret), run_id, fence_token)


def verify_completion_token(keys: Iterable[bytes], run_id: str, text: str) -> int | None:
    """Return the fencing token of the attempt that `text` authorizes, or None if it is not valid for this run.

    `keys` are the accepted results of `completion_key`.
    """
    prefix, _, rest = text.partition("_")
    fence, _, _ = rest.partition("_")
    if not text.isascii() or prefix != COMPLETION_PREFIX or not _FENCE.fullmatch(fence):
        return None
    is_valid = any(hmac.compare_digest(text, _completion_token(key, run_id, int(fence))) for key in keys)
    return int(fence) if is_valid else None


def _completion_token(key: bytes, run_id: str, fence_token: int) -> str:
    return f"{COMPLETION_PREFIX}_{fence_token}_{_mac(key, f'{run_id} {fence_token}')}"


def _bootstrap_mac(cluster_secret: bytes, expiry: str) -> str:
    return _mac(hmac.digest(cluster_secret, _BOOTSTRAP, "sha256"), expiry)


def _mac(key: bytes, text: str) -> str:
    return hmac.digest(key, text.encode(), "sha256").hex()
