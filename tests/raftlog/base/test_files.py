"""Tests for the atomic replacement of files."""

import stat
from pathlib import Path

import pytest

from raftlog.base.files import replace_file, write_private
from tests.support.file_size import file_size_limit


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("is_durable", [True, False])
def test_failed_write_keeps_the_old_file_and_leaves_no_other(tmp_path: Path, is_durable: bool) -> None:
    path = tmp_path / "file"
    replace_file(path, b"old", is_durable=is_durable)
    with file_size_limit(5), pytest.raises(OSError, match="too large"):
        replace_file(path, b"new and too long", is_durable=is_durable)
    assert list(tmp_path.iterdir()) == [path]
    assert (path.read_bytes(), mode_of(path)) == (b"old", 0o600)


def test_private_file_keeps_its_link_and_its_group_access(tmp_path: Path) -> None:
    real, link = tmp_path / "real", tmp_path / "link"
    real.touch()
    real.chmod(0o644)
    link.symlink_to(real)
    write_private(link, b"key")
    assert link.is_symlink()
    assert (real.read_bytes(), mode_of(real)) == (b"key", 0o640)
