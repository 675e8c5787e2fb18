"""What is made and checked with random numbers and with the cluster's secret: tokens, the way in before there are any,
and what lets a target report about its one attempt.

    hor_ID_SECRET              a token: 256 random bits; the state keeps its id and a digest
    hor_cluster_EXPIRY_MAC     whoever reads the cluster's secret file makes one, for minutes; nothing keeps it
    hrc_FENCE_MAC              handed to the target of an attempt; each node can check it, nothing keeps it

The keys of the MACs are derived from the cluster's secret, each for its own purpose, so that none can be taken for
another or for the handshake of the log.
"""

from __future__ import annotations

import base64
import hmac
import re
from hashlib import sha256
from typing import NamedTuple

PREFIX = "hor"
COMPLETION_PREFIX = "hrc"
CLUSTER = "cluster"
SECRET_BYTES = 32
TOKEN_LENGTH_MAX = 200
CLUSTER_TOKEN_S = 300
"""How long what `horae token bootstrap` makes is good for."""
CLUSTER_TOKEN_S_MAX = 900
"""The furthest expiry that is accepted: nobody can make one that lasts. More than CLUSTER_TOKEN_S, as clocks differ."""
_ADMISSION = b"horae api admission"
_COMPLETION = b"horae run completion"
_FENCE = re.compile(r"[0-9]{1,15}", re.ASCII)


class ParsedToken(NamedTuple):
    """The parts of a token that somebody shows; the last is good for nothing until it is checked."""

    token_id: str
    secret: str


def new_token(token_id: str, random_bytes: bytes) -> str:
    """The text that is shown once. `random_bytes`: SECRET_BYTES from the system's source."""
    assert len(random_bytes) == SECRET_BYTES
    return f"{PREFIX}_{token_id}_{base64.urlsafe_b64encode(random_bytes).decode().rstrip('=')}"


def parse_token(text: str) -> ParsedToken | None:
    """None for what no token looks like."""
    if len(text) > TOKEN_LENGTH_MAX or not text.isascii():
        return None
    prefix, _, rest = text.partition("_")
    token_id, _, secret = rest.partition("_")
    return ParsedToken(token_id, secret) if prefix == PREFIX and token_id and secret else None


def token_digest(text: str) -> bytes:
    """What the state keeps (statemachine/model/records.py says why no slow hash)."""
    return sha256(text.encode()).digest()


def token_matches(text: str, digest: bytes) -> bool:
    return hmac.compare_digest(token_digest(text), digest)


def cluster_token(cluster_secret: bytes, expires_s: int) -> str:
    """Proves that its maker holds the cluster's secret."""
    return f"{PREFIX}_{CLUSTER}_{expires_s}_{_mac(cluster_secret, _ADMISSION, str(expires_s))}"


def is_cluster_token(cluster_secret: bytes, text: str, now_s: float) -> bool:
    """False without a cluster's secret, too."""
    shown = parse_token(text)
    if shown is None or shown.token_id != CLUSTER or not cluster_secret:
        return False
    expiry, _, mac = shown.secret.partition("_")
    if not hmac.compare_digest(mac, _mac(cluster_secret, _ADMISSION, expiry)):
        return False
    return expiry.isdigit() and now_s < int(expiry) <= now_s + CLUSTER_TOKEN_S_MAX


def completion_token(cluster_secret: bytes, run_id: str, fence_token: int) -> str:
    """What the target of this one attempt shows when it reports."""
    return f"{COMPLETION_PREFIX}_{fence_token}_{_mac(cluster_secret, _COMPLETION, f'{run_id} {fence_token}')}"


def verify_completion_token(cluster_secret: bytes, run_id: str, text: str) -> int | None:
    """The attempt of that run whose token this is; None: of none."""
    prefix, _, rest = text.partition("_")
    fence, _, _ = rest.partition("_")
    if not cluster_secret or not text.isascii() or prefix != COMPLETION_PREFIX or not _FENCE.fullmatch(fence):
        return None
    wanted = completion_token(cluster_secret, run_id, int(fence))
    return int(fence) if hmac.compare_digest(text, wanted) else None


def _mac(cluster_secret: bytes, purpose: bytes, text: str) -> str:
    key = hmac.digest(cluster_secret, purpose, "sha256")
    return hmac.digest(key, text.encode(), "sha256").hex()
