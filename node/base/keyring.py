"""The cluster secret file: its format, and reloading it while the node runs.

The file is either a plain secret of at least 16 bytes, or a JSON keyring written by `horae cluster init` or
`horae cluster keys`. JSON makes a half-written file invalid instead of a different key. Keys never leave the file:
nodes publish only fingerprints, so a new key cannot be learned by someone who holds an old one.
"""

import hmac
import logging
import string
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Annotated

import msgspec

from node.base.text import decode_text
from raftlog.transport.auth import SECRET_BYTES_MIN, keyring_id_of
from statemachine.model.records import KeyReport

KEY_BYTES = 32
FILE_BYTES_MAX = 64 * 1024
RELOAD_EVERY_S = 0.25
NO_FINGERPRINT = ""
"""The `key` of a converted secret from before there were keyrings, which the cluster secret itself encrypts. The leader
re-encrypts it like any secret under an old key.
"""

Key = Annotated[bytes, msgspec.Meta(min_length=SECRET_BYTES_MIN)]

logger = logging.getLogger(__name__)


class KeyringError(ValueError):
    """The cluster secret file is unusable. The message names the file and contains no key."""


class _Private(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    def __repr__(self) -> str:
        return f"<{type(self).__name__}>"


class Keys(_Private, frozen=True, kw_only=True):
    """The keys of one kind. All are accepted, and `primary` signs or encrypts.

    During a rotation, the new key is `staged` until every node has it. The old key is then `previous` until nothing
    needs it.
    """

    primary: Key
    staged: Key | None = None
    previous: Key | None = None

    @property
    def newest_first(self) -> tuple[bytes, ...]:
        return tuple(key for key in (self.staged, self.primary, self.previous) if key is not None)

    @property
    def fingerprints(self) -> tuple[str, ...]:
        """The fingerprints, with the primary key's first."""
        return tuple(fingerprint(key) for key in (self.primary, self.staged, self.previous) if key is not None)


class RetiredCompletionKey(_Private, frozen=True, kw_only=True):
    """The completion token key of a removed cluster secret. It is valid only for runs created up to `until_ms`.

    An asynchronous attempt can last for days, and a rotation must not have to wait for it.
    """

    key: Key
    until_ms: int


class Keyring(_Private, frozen=True, kw_only=True):
    """The contents of the cluster secret file. `version` increases with every change; `keyring_id` never changes."""

    keyring_id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{16}$")]
    version: Annotated[int, msgspec.Meta(ge=1, le=2**31)]
    cluster_secret: Keys
    encryption_key: Keys
    retired_completion_keys: tuple[RetiredCompletionKey, ...] = ()

    @classmethod
    def of_secret(cls, secret: bytes) -> Keyring:
        """Return the keyring that a plain secret stands for."""
        return cls(
            keyring_id=keyring_id_of(secret),
            version=1,
            cluster_secret=Keys(primary=secret),
            encryption_key=Keys(primary=hmac.digest(secret, b"horae secrets of teams", "sha256")),
        )

    @classmethod
    def generate(cls, random_bytes: Callable[[int], bytes]) -> Keyring:
        """Return the keyring of a new cluster."""
        keyring = cls.of_secret(random_bytes(KEY_BYTES))
        return msgspec.structs.replace(keyring, encryption_key=Keys(primary=random_bytes(KEY_BYTES)))

    def encode(self) -> bytes:
        return msgspec.json.format(msgspec.json.encode(self)) + b"\n"

    def report(self) -> KeyReport:
        return KeyReport(
            version=self.version,
            cluster_secrets=self.cluster_secret.fingerprints,
            encryption_keys=self.encryption_key.fingerprints,
        )


def fingerprint(key: bytes) -> str:
    """Return 12 hex digits that identify a key without revealing it."""
    return hmac.digest(key, b"horae key fingerprint", "sha256")[:6].hex()


def read_keyring(path: Path) -> Keyring:
    """Read the cluster secret file. Raises KeyringError."""
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise KeyringError(f"cluster secret file {path}: {error.strerror or error}") from None
    if len(data) > FILE_BYTES_MAX:
        raise KeyringError(f"cluster secret file {path}: must be at most {FILE_BYTES_MAX} bytes")
    text = decode_text(data, errors="replace").strip(string.whitespace)
    data = data.strip()  # A plain secret is used byte for byte: any other reading would change an existing key.
    if text.startswith("{") and text.isascii():
        try:
            return msgspec.json.decode(text, type=Keyring)
        except msgspec.DecodeError as error:
            raise KeyringError(f"cluster secret file {path}: not a complete keyring ({error}); copy it again") from None
    if len(data) < SECRET_BYTES_MIN:
        raise KeyringError(f"cluster secret file {path}: must contain at least {SECRET_BYTES_MIN} bytes")
    return Keyring.of_secret(data)


class KeyStore:
    """The keys that a node uses now. Without a keyring, bootstrap tokens, completion tokens and secrets are off."""

    def __init__(self, keyring: Keyring | None = None) -> None:
        self._keyring: Keyring | None = None
        self.error: str | None = None
        """The reason why the file on disk is not in use, or None."""
        self.decryption_keys: dict[str, bytes] = {}
        """Every encryption key since the process started, by fingerprint. If a key is removed from the file too early,
        jobs keep working and the leader can still re-encrypt.
        """
        if keyring is not None:
            self.use(keyring)

    @property
    def keyring(self) -> Keyring | None:
        return self._keyring

    def use(self, keyring: Keyring) -> None:
        self._keyring = keyring
        self.decryption_keys |= {fingerprint(key): key for key in keyring.encryption_key.newest_first}
        self.decryption_keys.setdefault(NO_FINGERPRINT, keyring.cluster_secret.newest_first[-1])

    def cluster_secrets(self) -> tuple[bytes, ...]:
        """Return the accepted cluster secrets, newest first."""
        keyring = self.keyring
        return () if keyring is None else keyring.cluster_secret.newest_first

    def missing(self, secrets_by_key: Mapping[str, int]) -> dict[str, int]:
        """Return the entries for the encryption keys that are not in the keyring."""
        keyring = self.keyring
        own = () if keyring is None else (*keyring.encryption_key.fingerprints, NO_FINGERPRINT)
        return {key: count for key, count in secrets_by_key.items() if key not in own}

    def report(self) -> KeyReport | None:
        """Return the fingerprints that this node publishes in its session."""
        keyring = self.keyring
        return None if keyring is None else msgspec.structs.replace(keyring.report(), file_invalid=bool(self.error))


class KeyFile(KeyStore):
    """A key store that follows a file. It keeps the previous keys while the file is unusable.

    The constructor raises KeyringError. The file is reread on use, at most every RELOAD_EVERY_S of the `monotonic`
    clock. `quiet` turns off logging, for the second process that follows the same file.
    """

    def __init__(self, path: Path, monotonic: Callable[[], float], *, quiet: bool = False) -> None:
        keyring = read_keyring(path)
        super().__init__(keyring)
        self.keyring_id = keyring.keyring_id
        self._path = path
        self._monotonic = monotonic
        self._quiet = quiet
        self._read_s = monotonic()

    @property
    def keyring(self) -> Keyring | None:
        now_s = self._monotonic()
        if now_s >= self._read_s + RELOAD_EVERY_S:
            self._read_s = now_s
            self._reload()
        return self._keyring

    def _reload(self) -> None:
        try:
            keyring = self._read()
        except KeyringError as error:
            if str(error) != self.error and not self._quiet:
                logger.error("keeping the previous keys, but this node may not be able to restart: %s", error)
            self.error = str(error)
            return
        if (keyring != self._keyring or self.error) and not self._quiet:
            logger.info(
                "loaded version %d of the cluster secret file: cluster secrets %s; encryption keys %s",
                keyring.version,
                ", ".join(keyring.cluster_secret.fingerprints),
                ", ".join(keyring.encryption_key.fingerprints),
            )
        self.error = None
        if keyring != self._keyring:
            self.use(keyring)

    def _read(self) -> Keyring:
        keyring = read_keyring(self._path)
        if keyring.keyring_id != self.keyring_id:
            raise KeyringError(
                f"cluster secret file {self._path}: belongs to another cluster; put the previous file back. To change "
                "the secret, use `horae cluster keys rotate`"
            )
        if self._keyring is not None and keyring.version < self._keyring.version:
            raise KeyringError(
                f"cluster secret file {self._path}: version {keyring.version} is older than version "
                f"{self._keyring.version}, which is in use; copy the current file from another node"
            )
        return keyring
