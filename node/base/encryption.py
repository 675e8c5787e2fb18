"""Encrypt secret values with AES-256-GCM, using a key derived from the cluster secret with HKDF.

A ciphertext is bound to its team, name and version, so it cannot be decrypted if it is copied to another record. Its
first byte identifies the format. The key has no other use (see access_keys.py for the other derived keys).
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
_FORMAT = b"\x01"
KEY_BYTES = 32
NONCE_BYTES = 12
"""Nonces are random. A collision is negligible among the few million values that a cluster encrypts."""


class DecryptionError(Exception):
    """The value is corrupt, or was encrypted for another record or with another cluster secret."""


class NoClusterSecret(Exception):
    """The node has no cluster secret to derive the key from."""


class SecretCipher:
    """Cipher for secret values. It has no custom `repr`, which could leak the cluster secret."""

    def __init__(self, cluster_secret: bytes) -> None:
        self._cluster_secret = cluster_secret

    def encrypt(self, secret: Secret, value: str, random_bytes: Callable[[int], bytes]) -> bytes:
        """Encrypt `value` for the team, name and version of `secret`. Raises NoClusterSecret."""
        nonce = random_bytes(NONCE_BYTES)
        return _FORMAT + nonce + self._cipher.encrypt(nonce, value.encode(), _associated_data(secret))

    def decrypt(self, secret: Secret) -> str:
        """Return the plaintext. Raises DecryptionError or NoClusterSecret."""
        nonce, ciphertext = secret.sealed[1 : 1 + NONCE_BYTES], secret.sealed[1 + NONCE_BYTES :]
        if secret.sealed[:1] != _FORMAT or len(nonce) < NONCE_BYTES:
            raise DecryptionError
        try:
            return self._cipher.decrypt(nonce, ciphertext, _associated_data(secret)).decode()
        except InvalidTag:
            raise DecryptionError from None

    @cached_property
    def _cipher(self) -> AESGCM:
        if not self._cluster_secret:
            raise NoClusterSecret
        derived = HKDF(algorithm=SHA256(), length=KEY_BYTES, salt=None, info=_PURPOSE)
        return AESGCM(derived.derive(self._cluster_secret))


def _associated_data(secret: Secret) -> bytes:
    """Return the associated data. NUL is a safe separator because teams and names cannot contain it."""
    return _FORMAT + f"{secret.team}\0{secret.name}\0{secret.version}".encode()
