"""The cluster secret file and its reloading."""

import itertools
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from horae.cli.cluster.rotation import KINDS, promote, remove, stage
from node.base.keyring import FILE_BYTES_MAX, KeyFile, Keyring, KeyringError, read_keyring

FIRST = Keyring.generate(os.urandom)
SECOND = stage(FIRST, KINDS)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "secret"


def following(path: Path, keyring: Keyring) -> KeyFile:
    """Return a store whose clock advances enough to reread the file on every use."""
    path.write_bytes(keyring.encode())
    return KeyFile(path, itertools.count().__next__)


def test_plain_secret_must_be_at_least_sixteen_bytes(path: Path) -> None:
    """See xxl-job#3938."""
    with pytest.raises(KeyringError, match="No such file"):
        read_keyring(path)
    path.write_text("too short\n")
    with pytest.raises(KeyringError, match="16 bytes"):
        read_keyring(path)
    for secret in (b"x" * 16, b"{" + b"\xff" * 31):
        path.write_bytes(secret + b"\n")
        assert read_keyring(path).cluster_secret.newest_first == (secret,)


def test_no_prefix_of_a_keyring_is_valid(path: Path) -> None:
    whole = remove(promote(SECOND), 1).encode().strip()
    for length in range(len(whole)):
        path.write_bytes(whole[:length])
        with pytest.raises(KeyringError):
            read_keyring(path)


def test_changed_file_is_loaded(path: Path) -> None:
    keys = following(path, FIRST)
    path.write_bytes(SECOND.encode())
    assert keys.cluster_secrets() == (SECOND.cluster_secret.staged, FIRST.cluster_secret.primary)
    assert keys.report() == SECOND.report()


@pytest.mark.parametrize(
    "damage",
    [
        Path.unlink,
        lambda path: path.write_bytes(b""),
        lambda path: path.write_bytes(SECOND.encode()[:-9]),
        lambda path: path.write_bytes(b"x" * (FILE_BYTES_MAX + 1)),
        lambda path: path.write_bytes(b"a new plain secret, written over the old one"),
        lambda path: path.write_bytes(promote(stage(Keyring.generate(os.urandom), KINDS)).encode()),
        lambda path: path.write_bytes(FIRST.encode()),
    ],
    ids=["missing", "empty", "truncated", "huge", "another plain secret", "another cluster", "older"],
)
def test_unusable_file_is_reported_once_and_ignored(
    path: Path, damage: Callable[[Path], object], caplog: pytest.LogCaptureFixture
) -> None:
    keys = following(path, SECOND)
    damage(path)
    assert [keys.keyring, keys.keyring] == [SECOND, SECOND]
    assert (report := keys.report()) and report.file_invalid
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    path.write_bytes(SECOND.encode())
    assert keys.report() == SECOND.report()


def test_repr_and_errors_do_not_contain_keys(path: Path) -> None:
    keyring = Keyring.of_secret(b"do not tell it to anyone")
    assert "tell" not in repr([keyring, keyring.cluster_secret, keyring.report()])
    path.write_text('{"cluster_secret": {"primary": "do not tell!"}}')
    with pytest.raises(KeyringError) as caught:
        read_keyring(path)
    assert "tell" not in str(caught.value)
