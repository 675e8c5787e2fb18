import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from raftlog.storage.disk import READERS_MAX, LmdbDisk, map_bytes_for

MAP_BYTES = 16 * 1024 * 1024


def opened(path: Path) -> LmdbDisk:
    return LmdbDisk(path, map_bytes=MAP_BYTES, synchronous=False)


def test_committed_writes_survive_reopening(tmp_path: Path) -> None:
    disk = opened(tmp_path)
    database = disk.database("table")
    disk.transaction.put(b"key", b"value", db=database)
    disk.commit()
    disk.close()
    disk = opened(tmp_path)
    database = disk.database("table")
    assert disk.transaction.get(b"key", db=database) == b"value"
    disk.close()


def test_aborted_and_uncommitted_writes_are_lost(tmp_path: Path) -> None:
    disk = opened(tmp_path)
    database = disk.database("table")
    disk.transaction.put(b"aborted", b"", db=database)
    disk.abort()
    disk.transaction.put(b"open", b"", db=database)
    disk.close()
    disk = opened(tmp_path)
    database = disk.database("table")
    assert disk.transaction.get(b"aborted", db=database) is None
    assert disk.transaction.get(b"open", db=database) is None
    disk.close()


def test_reader_sees_only_committed_writes(tmp_path: Path) -> None:
    disk = opened(tmp_path)
    database = disk.database("table")
    disk.transaction.put(b"key", b"value", db=database)
    with disk.environment.begin() as reader:
        assert reader.get(b"key", db=database) is None
    disk.commit()
    with disk.environment.begin() as reader:
        assert reader.get(b"key", db=database) == b"value"
    disk.close()


def test_commit_without_changes_writes_nothing(tmp_path: Path) -> None:
    disk = opened(tmp_path)
    database = disk.database("table")
    before = disk.environment.info()["last_txnid"]
    disk.transaction.get(b"key", db=database)
    assert not disk.commit()
    assert not disk.commit()
    disk.transaction.put(b"key", b"value", db=database)
    assert disk.commit()
    before += 1
    assert disk.environment.info()["last_txnid"] == before
    disk.close()


def test_database_cannot_be_opened_inside_a_transaction(tmp_path: Path) -> None:
    disk = opened(tmp_path)
    assert disk.transaction
    with pytest.raises(AssertionError, match="between transactions"):
        disk.database("late")
    disk.close()


def test_disk_is_synchronous_by_default(tmp_path: Path) -> None:
    disk = LmdbDisk(tmp_path, map_bytes=MAP_BYTES)
    flags = disk.environment.flags()
    assert flags["sync"] is True
    assert flags["metasync"] is True
    assert flags["writemap"] is False
    disk.close()


def test_default_map_exceeds_the_file_system(tmp_path: Path) -> None:
    assert map_bytes_for(tmp_path / "not" / "created") > shutil.disk_usage(tmp_path).total


@pytest.mark.slow
def test_default_map_fits_a_limited_address_space(tmp_path: Path) -> None:
    script = f"""
import pathlib, resource
from raftlog.storage.disk import LmdbDisk
resource.setrlimit(resource.RLIMIT_AS, (2**31, 2**31))
print(LmdbDisk(pathlib.Path({str(tmp_path)!r})).environment.info()["map_size"])
"""
    assert 2**29 < int(subprocess.check_output([sys.executable, "-c", script])) < 2**30


def test_the_database_is_opened_with_its_limits_and_durable_commits(tmp_path: Path) -> None:
    with closing(LmdbDisk(tmp_path, map_bytes=MAP_BYTES)) as disk:
        options = disk.environment.flags() | disk.environment.info()
    expected = {"sync": True, "metasync": True, "writemap": False, "max_readers": READERS_MAX, "map_size": MAP_BYTES}
    assert options.items() >= expected.items()
