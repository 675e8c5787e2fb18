"""Values of secrets, sealed and opened: AES-256-GCM, with a key that whoever has the cluster's secret derives (HKDF).

A value is sealed for one version of one name of one team. Moved to another place in the state, it opens no more. What
is sealed says how, so that another way can follow; the key is for this purpose alone (access_keys.py has the others).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from statemachine.model.records import Secret

_PURPOSE = b"horae secrets of teams"
_WAY = b"\x01"
KEY_BYTES = 32
NONCE_BYTES = 12
"""At random: of the few million values that a cluster ever seals, two will not have the same."""


class DecryptionError(Exception):
    """Sealed with the key of another cluster, for another place, or damaged."""


class NoClusterSecret(Exception):
    """Without the cluster's secret there is no key."""


class SecretCipher:
    """Seals and opens. Holds the cluster's secret, so it has no `repr` of its own."""

    def __init__(self, cluster_secret: bytes) -> None:
        self._cluster_secret = cluster_secret

    def encrypt(self, secret: Secret, value: str, random_bytes: Callable[[int], bytes]) -> bytes:
        """`value`, for the team, name and version of `secret`. Raises NoClusterSecret."""
        nonce = random_bytes(NONCE_BYTES)
        return _WAY + nonce + self._cipher.encrypt(nonce, value.encode(), _place_of(secret))

    def decrypt(self, secret: Secret) -> str:
        """The value. Raises DecryptionError, NoClusterSecret."""
        nonce, sealed = secret.sealed[1 : 1 + NONCE_BYTES], secret.sealed[1 + NONCE_BYTES :]
        if secret.sealed[:1] != _WAY or len(nonce) < NONCE_BYTES:
            raise DecryptionError
        try:
            return self._cipher.decrypt(nonce, sealed, _place_of(secret)).decode()
        except InvalidTag:
            raise DecryptionError from None

    @cached_property
    def _cipher(self) -> AESGCM:
        if not self._cluster_secret:
            raise NoClusterSecret
        derived = HKDF(algorithm=SHA256(), length=KEY_BYTES, salt=None, info=_PURPOSE)
        return AESGCM(derived.derive(self._cluster_secret))


def _place_of(secret: Secret) -> bytes:
    """No team and no name has a NUL in it."""
    return _WAY + f"{secret.team}\0{secret.name}\0{secret.version}".encode()
