"""The archive's folder is listed while another thread deletes files."""

import os
from pathlib import Path
from typing import Any

import pytest

from node.archive.folder import ArchiveFolder


def test_a_day_that_is_deleted_during_the_listing_is_left_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder, scandir = ArchiveFolder(tmp_path), os.scandir
    kept, deleted = "day=2027-01-02/2-b.parquet", "day=2027-01-01/1-a.parquet"
    for name in (kept, deleted):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_bytes(b"abc")

    def delete_and_scan(path: Any) -> Any:
        if Path(path).name == "day=2027-01-01":
            folder.delete([deleted])
        return scandir(path)

    monkeypatch.setattr(os, "scandir", delete_and_scan)
    assert folder.sizes() == {kept: 3}
