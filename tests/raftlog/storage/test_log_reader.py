"""Reading the log of a node from outside its Raft process."""

from contextlib import closing
from pathlib import Path

import pytest

from raftlog.storage.disk import LmdbDisk
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.log_reader import LoggedEntry, LogMissing, LogReader
from raftlog.storage.meta import MetaStore


@pytest.mark.parametrize(
    ("from_index", "entries_max", "whole_log", "indexes"),
    [(0, 9, False, [1, 2, 3]), (2, 1, False, [2]), (4, 9, False, []), (3, 9, True, [3, 4])],
)
def test_committed_entries(
    tmp_path: Path, from_index: int, entries_max: int, whole_log: bool, indexes: list[int]
) -> None:
    with closing(LmdbDisk(tmp_path, synchronous=False)) as disk:
        journal = LmdbJournal(disk, MetaStore(disk), cache_bytes=1024)
        for index in range(1, 5):
            journal.add(b"entry %d" % index, index, 7)
        journal.commit_to(3)
        disk.commit()
    with closing(LogReader(tmp_path)) as reader:
        found = reader.committed(from_index, entries_max=entries_max, whole_log=whole_log)
        assert reader.environment.flags()["readonly"]
    assert found == (1, 4 if whole_log else 3, [LoggedEntry(index, 7, b"entry %d" % index) for index in indexes])


def test_a_directory_or_database_without_a_log_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(LogMissing):
        LogReader(tmp_path)
    LmdbDisk(tmp_path, synchronous=False).close()
    with pytest.raises(LogMissing):
        LogReader(tmp_path)
