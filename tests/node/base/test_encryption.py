"""Encryption of secret values."""

import os

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.base.encryption import DecryptionError, MissingKey, SecretCipher
from node.base.keyring import Keyring, KeyStore
from statemachine.model.limits import SECRET_SEALED_BYTES_MAX
from statemachine.model.records import Secret

CIPHER = SecretCipher(KeyStore(Keyring.of_secret(b"s" * 32)))
RECORD = Secret(team="red", name="key", version=3, sealed=b"")


def sealed(value: str = "hunter2", cipher: SecretCipher = CIPHER) -> Secret:
    return cipher.encrypt(RECORD, value, os.urandom)


@given(st.text(max_size=200))
def test_encryption_round_trips(value: str) -> None:
    assert CIPHER.decrypt(sealed(value)) == value


def test_ciphertext_hides_the_value_and_is_randomized() -> None:
    value = "hunter2" * 9
    both = [sealed(value).sealed for _ in range(2)]
    assert b"hunter2" not in b"".join(both)
    assert both[0] != both[1]


@pytest.mark.parametrize("moved", [{"team": "blue"}, {"name": "other"}, {"version": 4}, {"team": "redk", "name": "ey"}])
def test_ciphertext_is_bound_to_team_name_and_version(moved: dict[str, object]) -> None:
    with pytest.raises(DecryptionError):
        CIPHER.decrypt(msgspec.structs.replace(sealed(), **moved))


def test_another_cluster_secret_cannot_decrypt() -> None:
    with pytest.raises(MissingKey):
        SecretCipher(KeyStore(Keyring.of_secret(b"t" * 32))).decrypt(sealed())
    assert SecretCipher(KeyStore(Keyring.of_secret(b"s" * 32))).decrypt(sealed()) == "hunter2"


@given(st.data())
def test_corrupt_ciphertext_is_rejected(data: st.DataObject) -> None:
    whole = sealed().sealed
    at = data.draw(st.integers(0, len(whole) - 1))
    flipped = whole[:at] + bytes([whole[at] ^ data.draw(st.integers(1, 255))]) + whole[at + 1 :]
    for damaged in (flipped, whole[:at]):
        with pytest.raises(DecryptionError):
            CIPHER.decrypt(msgspec.structs.replace(sealed(), sealed=damaged))


def test_cipher_requires_a_cluster_secret() -> None:
    with pytest.raises(MissingKey):
        sealed(cipher=SecretCipher(KeyStore()))
    with pytest.raises(MissingKey):
        SecretCipher(KeyStore()).decrypt(sealed())


def test_longest_value_fits_the_stored_size_limit() -> None:
    assert len(sealed("ä" * 8192).sealed) <= SECRET_SEALED_BYTES_MAX


def test_repr_does_not_leak_the_key() -> None:
    assert "ssss" not in repr(CIPHER)
