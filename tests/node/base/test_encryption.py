"""Values of secrets: what is sealed opens in its own place, with its own cluster's secret, and nowhere else."""

from __future__ import annotations

import os

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.base.encryption import DecryptionError, NoClusterSecret, SecretCipher
from statemachine.model.limits import SECRET_SEALED_BYTES_MAX
from statemachine.model.records import Secret

SEALER = SecretCipher(b"s" * 32)
PLACE = Secret(team="red", name="key", version=3, sealed=b"")


def sealed(value: str = "hunter2", sealer: SecretCipher = SEALER) -> Secret:
    return msgspec.structs.replace(PLACE, sealed=sealer.encrypt(PLACE, value, os.urandom))


@given(st.text(max_size=200))
def test_what_is_sealed_opens(value: str) -> None:
    assert SEALER.decrypt(sealed(value)) == value


def test_the_sealed_bytes_hold_nothing_of_it_and_are_never_the_same() -> None:
    value = "hunter2" * 9
    both = [sealed(value).sealed for _ in range(2)]
    assert b"hunter2" not in b"".join(both)
    assert both[0] != both[1]


@pytest.mark.parametrize("moved", [{"team": "blue"}, {"name": "other"}, {"version": 4}, {"team": "redk", "name": "ey"}])
def test_moved_to_another_place_it_opens_no_more(moved: dict[str, object]) -> None:
    with pytest.raises(DecryptionError):
        SEALER.decrypt(msgspec.structs.replace(sealed(), **moved))


def test_whoever_has_another_clusters_secret_opens_nothing() -> None:
    with pytest.raises(DecryptionError):
        SecretCipher(b"t" * 32).decrypt(sealed())
    assert SecretCipher(b"s" * 32).decrypt(sealed()) == "hunter2"


@given(st.data())
def test_damaged_it_opens_no_more(data: st.DataObject) -> None:
    whole = sealed().sealed
    at = data.draw(st.integers(0, len(whole) - 1))
    bent = whole[:at] + bytes([whole[at] ^ data.draw(st.integers(1, 255))]) + whole[at + 1 :]
    for damaged in (bent, whole[:at]):
        with pytest.raises(DecryptionError):
            SEALER.decrypt(msgspec.structs.replace(PLACE, sealed=damaged))


def test_without_a_clusters_secret_there_is_no_key() -> None:
    with pytest.raises(NoClusterSecret):
        sealed(sealer=SecretCipher(b""))
    with pytest.raises(NoClusterSecret):
        SecretCipher(b"").decrypt(sealed())


def test_the_longest_value_fits_the_state() -> None:
    assert len(sealed("ä" * 8192).sealed) <= SECRET_SEALED_BYTES_MAX


def test_a_sealer_shows_no_key() -> None:
    assert "ssss" not in repr(SEALER)
