"""Encrypt secret values with AES-256-GCM, using a key derived from the keyring's encryption key with HKDF.

A ciphertext is bound to its team, name and version, so it cannot be decrypted if it is copied to another record. Its
first byte identifies the format, and the record holds the fingerprint of the encryption key.

The credentials in jobs are encrypted with a data key, which is stored like a secret. A rotation therefore re-encrypts
that key and no job.
"""

from collections.abc import Callable
from functools import lru_cache

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from node.base.keyring import KEY_BYTES, KeyStore, fingerprint
from statemachine.model.records import Secret

_PURPOSE = b"horae secrets of teams"
_FORMAT = b"\x01"
NONCE_BYTES = 12
"""Nonces are random. A collision is negligible among the few million values that a cluster encrypts."""
DATA_KEY_BYTES = 64
"""AES-256-SIV takes two keys."""


class DecryptionError(Exception):
    """The value is corrupt, or was encrypted for another record."""


class MissingKey(Exception):
    """This node does not have the encryption key."""


class SecretCipher:
    """Cipher for secret values. It always uses the store's current keys."""

    def __init__(self, keys: KeyStore) -> None:
        self._keys = keys

    def encrypt(self, secret: Secret, value: str, random_bytes: Callable[[int], bytes]) -> Secret:
        """Return `secret` with `value` encrypted under the primary key. Raises MissingKey."""
        keyring = self._keys.keyring
        if keyring is None:
            raise MissingKey
        key, nonce = keyring.encryption_key.primary, random_bytes(NONCE_BYTES)
        sealed = _FORMAT + nonce + _cipher(key).encrypt(nonce, value.encode(), _associated_data(secret))
        return msgspec.structs.replace(secret, sealed=sealed, key=fingerprint(key))

    def decrypt(self, secret: Secret) -> str:
        """Return the plaintext. Raises DecryptionError or MissingKey."""
        key = None if self._keys.keyring is None else self._keys.decryption_keys.get(secret.key)
        if key is None:
            raise MissingKey
        nonce, ciphertext = secret.sealed[1 : 1 + NONCE_BYTES], secret.sealed[1 + NONCE_BYTES :]
        if secret.sealed[:1] != _FORMAT or len(nonce) < NONCE_BYTES:
            raise DecryptionError
        try:
            return _cipher(key).decrypt(nonce, ciphertext, _associated_data(secret)).decode()
        except InvalidTag:
            raise DecryptionError from None


class DataKey:
    """Cipher for the credentials in jobs. AES-SIV is deterministic, so ciphertexts tell whether a text has changed."""

    def __init__(self, name: str, secret_value: str) -> None:
        self.name = name
        self._cipher = AESSIV(bytes.fromhex(secret_value))

    def encrypt(self, team: str, text: str) -> bytes:
        return self._cipher.encrypt(text.encode(), [team.encode()])

    def decrypt(self, team: str, ciphertext: bytes) -> str:
        """Return the text. Raises DecryptionError, also for the text of another team."""
        try:
            return self._cipher.decrypt(ciphertext, [team.encode()]).decode()
        except InvalidTag:
            raise DecryptionError from None


@lru_cache(maxsize=4)
def _cipher(key: bytes) -> AESGCM:
    return AESGCM(HKDF(algorithm=SHA256(), length=KEY_BYTES, salt=None, info=_PURPOSE).derive(key))


def _associated_data(secret: Secret) -> bytes:
    """Return the associated data. NUL is a safe separator because teams and names cannot contain it."""
    return _FORMAT + f"{secret.team}\0{secret.name}\0{secret.version}".encode()
