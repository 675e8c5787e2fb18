"""Seal the literal credentials of a job or a team, and open them again.

A sealed record is what the API shows, with placeholders, plus the ciphertext of each text that a placeholder hides. So
code that only shows or routes a job needs no key, and cannot leak a credential.

Each encryption key has a data key of its own, named after its fingerprint. Someone who has a retired key and an old
backup therefore cannot read the credentials that were saved after the rotation.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from executor.base.credentials import Keys, with_texts
from node.base.encryption import DATA_KEY_BYTES, DataKey, DecryptionError, MissingKey, SecretCipher
from node.base.keyring import Keyring, fingerprint
from node.interface.placeholders import Credential, credentials_of, parts_of
from statemachine.model.limits import DATA_KEY_TEAM
from statemachine.model.records import Job, Notification, Sealed, Secret, Team
from statemachine.protocol.commands import AddDataKey
from statemachine.queries.read_view import ReadView

DIGEST_BYTES = 16
"""The size of a request digest that is not sealed."""
type Ciphertexts = Mapping[tuple[Keys, str], Sealed]
"""Sealed texts by their place and their plain text."""


def plain_credentials(record: Job | Team | Notification) -> list[Credential]:
    """Return the credentials of a record that are not sealed. A stored record has either kind, but never both."""
    if record.sealed:
        return []
    if type(record) is Notification:
        notify = {"url": record.url, "signing_secret": record.signing_secret, "to": [record.to]}
        found = [one._replace(keys=one.keys[1:2]) for one in credentials_of({"notify": notify})]
    else:
        found = credentials_of(parts_of(record))
    return [one for one in found if one.shown != one.value]


class DataKeys:
    """The data keys of one view of the state."""

    def __init__(self, view: ReadView, cipher: SecretCipher) -> None:
        self._view = view
        self._cipher = cipher
        self._keys: dict[str, DataKey] = {}

    def get(self, name: str) -> DataKey:
        """Return a data key. Raises MissingKey or DecryptionError."""
        if name not in self._keys:
            if (secret := self._view.secret(DATA_KEY_TEAM, name)) is None:
                raise MissingKey
            self._keys[name] = DataKey(name, self._cipher.decrypt(secret))
        return self._keys[name]

    def opened[Record: Job | Team | Notification](self, record: Record) -> Record:
        """Return a record with its credentials. Those that this node cannot decrypt stay in `sealed`."""
        if not record.sealed:
            return record
        texts = self._texts(record.team, record.sealed)
        return _with_texts(record, texts, [one for one in record.sealed if one.keys not in texts])

    def ciphertexts(self, record: Job | Team | None) -> Ciphertexts:
        """Return the sealed texts of a record that this node can decrypt."""
        if record is None:
            return {}
        texts = self._texts(record.team, record.sealed)
        return {(one.keys, texts[one.keys]): one for one in record.sealed if one.keys in texts}

    def opened_digest(self, team: str, digest: bytes) -> bytes:
        """Return the request digest that `sealed_digest` has encrypted. Any other is returned as it is."""
        if len(digest) > DIGEST_BYTES:
            name, _, ciphertext = digest.partition(b":")
            with suppress(MissingKey, DecryptionError):
                return bytes.fromhex(self.get(name.decode()).decrypt(team, ciphertext))
        return digest

    def _texts(self, team: str, sealed: Sequence[Sealed]) -> dict[Keys, str]:
        texts = {}
        for one in sealed:
            with suppress(MissingKey, DecryptionError):
                texts[one.keys] = self.get(one.data_key).decrypt(team, one.ciphertext)
        return texts


def describe_lost(path: str) -> str:
    """Return the error for a credential that `opened` has left sealed."""
    return (
        f"the credential in {path} needs an encryption key that is not in the node's cluster secret file; restore "
        "that key, or save the value again"
    )


def data_key_name(keyring: Keyring) -> str:
    """Return the name of the data key that seals new credentials."""
    return fingerprint(keyring.encryption_key.primary)


def new_data_key(name: str, cipher: SecretCipher, random_bytes: Callable[[int], bytes], now_ms: int) -> AddDataKey:
    secret = Secret(team=DATA_KEY_TEAM, name=name, sealed=b"", created_ms=now_ms, updated_ms=now_ms)
    return AddDataKey(now_ms=now_ms, secret=cipher.encrypt(secret, random_bytes(DATA_KEY_BYTES).hex(), random_bytes))


def sealed_record[Record: Job | Team | Notification](
    record: Record, credentials: Sequence[Credential], key: DataKey, kept: Ciphertexts = frozendict()
) -> Record:
    """Return a record with these credentials sealed.

    `kept` is from the version that it replaces. Without it, the first edit after a rotation would change every text.
    """
    sealed = [
        kept.get((one.keys, one.value))
        or Sealed(keys=one.keys, data_key=key.name, ciphertext=key.encrypt(record.team, one.value))
        for one in sorted(credentials, key=lambda one: str(one.keys))  # The order of a map's entries is no change.
    ]
    return _with_texts(record, {one.keys: one.shown for one in credentials}, sealed)


def sealed_digest(team: str, digest: bytes, key: DataKey) -> bytes:
    """Encrypt the digest of a request that has credentials, or a weak password could be guessed from it."""
    return key.name.encode() + b":" + key.encrypt(team, digest.hex())


def _with_texts[Record: Job | Team | Notification](
    record: Record, texts: Mapping[Keys, str], sealed: Sequence[Sealed]
) -> Record:
    old: dict[str, Any] = {str(keys[0]): getattr(record, str(keys[0])) for keys in texts}
    new = with_texts(msgspec.to_builtins(old), texts)
    return replace(record, sealed=tuple(sealed), **{name: msgspec.convert(new[name], type(old[name])) for name in old})
