"""Local run log storage: lookup, deletion, retention and eviction."""

import os
from pathlib import Path
from random import Random

import pytest

from node.runlogs.local import EVICTION_TARGET, FOLDER_SHIFT, FOLDERS_PRUNED_MAX, SEGMENTS_MIN, LogFolder
from node.runlogs.segments import BLOCK_BYTES
from node.runlogs.truncated import CorruptLog, TruncatedLog, encode_log
from tests.support.file_size import file_size_limit

RUN_ID = f"{1_796_004_000_000:012x}-01JDAAAAAAAAAAAAAAAAAAAAAA"
SPAN_MS = 1 << FOLDER_SHIFT
ONE = TruncatedLog(head=b"one")


def run_id(due_ms: int) -> str:
    return f"{due_ms:012x}-j"


@pytest.fixture
def folder(tmp_path: Path) -> LogFolder:
    return LogFolder(tmp_path / "logs", bytes_max=10**9)


def test_logs_are_stored_per_attempt(folder: LogFolder) -> None:
    three = TruncatedLog(head=b"three", tail=b"\xff", cut_bytes=9)
    folder.write(RUN_ID, 1, ONE)
    folder.write(RUN_ID, 3, three)
    assert [folder.read(RUN_ID, attempt) for attempt in (1, 2, 3)] == [ONE, None, three]


def test_corrupt_file_raises(folder: LogFolder, tmp_path: Path) -> None:
    folder.write(RUN_ID, 1, ONE)
    (path,) = (path for path in (tmp_path / "logs").rglob("*.gz"))
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(CorruptLog):
        folder.read(RUN_ID, 1)


@pytest.mark.parametrize("run_id", ["../../etc/passwd", "0" * 12 + "-a/b", "0" * 12 + "-a.b", "", "0" * 12 + "-a\n"])
def test_run_id_cannot_escape_the_log_directory(folder: LogFolder, run_id: str) -> None:
    for use in (folder.live_files, folder.read, folder.remove):
        with pytest.raises(AssertionError):
            use(run_id, 1)
    with pytest.raises(AssertionError):
        folder.write(run_id, 1, ONE)


def set_mtime(folder: Path, at_ms: int) -> None:
    """Set the modification time of everything in the folder."""
    for path in folder.rglob("*"):
        os.utime(path, ns=(at_ms * 10**6, at_ms * 10**6))


def test_backfill_logs_are_retained_from_their_write_time(folder: LogFolder, tmp_path: Path) -> None:
    folder.write(run_id(0), 1, ONE)
    folder.write_batch([(run_id(1), 1, ONE)])
    set_mtime(tmp_path / "logs", 9 * SPAN_MS)
    assert folder.prune(9 * SPAN_MS) == 0
    assert folder.read(run_id(0), 1) == folder.read(run_id(1), 1) == ONE
    assert folder.prune(9 * SPAN_MS + 1) == 1


def test_prune_deletes_a_bounded_number_of_expired_folders(folder: LogFolder, tmp_path: Path) -> None:
    assert folder.prune(10**13) == 0
    for number in range(FOLDERS_PRUNED_MAX + 3):
        folder.write(run_id(number * SPAN_MS), 1, ONE)
    retained = tmp_path / "logs" / "not-a-folder-of-ours"
    retained.mkdir()
    set_mtime(tmp_path / "logs", 0)
    assert folder.prune((FOLDERS_PRUNED_MAX + 1) * SPAN_MS + 5) == FOLDERS_PRUNED_MAX
    assert folder.prune((FOLDERS_PRUNED_MAX + 1) * SPAN_MS + 5) == 1
    assert len(list((tmp_path / "logs").iterdir())) == 2 + 1
    assert retained.is_dir()
    assert folder.disk_bytes == 2 * BLOCK_BYTES


def test_failed_write_leaves_no_partial_file(folder: LogFolder, tmp_path: Path) -> None:
    folder.write(RUN_ID, 1, ONE)

    with file_size_limit(5), pytest.raises(OSError, match="too large"):
        folder.write(RUN_ID, 2, ONE)
    assert [path.name for path in (tmp_path / "logs").rglob("*") if path.is_file()] == [f"{RUN_ID}.1.log.gz"]
    assert folder.read(RUN_ID, 2) is None


def test_remove_deletes_all_logs_of_a_run(folder: LogFolder) -> None:
    folder.write(RUN_ID, 1, ONE)
    folder.write(RUN_ID, 3, ONE)
    folder.write(RUN_ID[:-1] + "B", 1, ONE)
    folder.remove(RUN_ID, 3)
    assert [folder.read(RUN_ID, attempt) for attempt in (1, 2, 3)] == [None] * 3
    assert folder.disk_bytes == BLOCK_BYTES


def test_eviction_deletes_the_earliest_due_logs(tmp_path: Path) -> None:
    """Eviction deletes whole folders where it can, and then individual files."""
    limit = 100
    folder = LogFolder(tmp_path / "logs", bytes_max=limit * BLOCK_BYTES)
    for number in range(10):
        folder.write(run_id(number), 1, ONE)
    for number in range(limit - 10):
        folder.write(run_id(SPAN_MS + number), 1, ONE)
    assert not folder.is_too_large and folder.evict() == 0
    again = LogFolder(tmp_path / "logs", bytes_max=limit * BLOCK_BYTES)
    again.measure()
    for number in range(7):
        again.write(run_id(2 * SPAN_MS + number), 1, ONE)
    assert again.is_too_large
    assert again.evict() == 12 * BLOCK_BYTES
    assert not again.is_too_large and again.disk_bytes == round(limit * EVICTION_TARGET) * BLOCK_BYTES
    assert [again.read(run_id(due_ms), 1) for due_ms in (0, 9, SPAN_MS, SPAN_MS + 1, SPAN_MS + 2)] == [None] * 4 + [ONE]


# --- small logs in segments


def test_small_logs_share_a_segment_and_are_readable(folder: LogFolder, tmp_path: Path) -> None:
    logs = [(run_id(number), attempt, TruncatedLog(head=b"%d" % number)) for number in range(50) for attempt in (1, 2)]
    folder.write_batch([*logs, (run_id(SPAN_MS), 1, ONE)])
    again = LogFolder(tmp_path / "logs", bytes_max=10**9)
    for of, attempt, log in [*logs, (run_id(SPAN_MS), 1, ONE)]:
        assert folder.read(of, attempt) == again.read(of, attempt) == log
    assert folder.read(run_id(1), 3) is None
    assert len([path for path in (tmp_path / "logs").rglob("*") if path.is_file()]) == 2
    again.measure()
    assert folder.disk_bytes == again.disk_bytes == 3 * BLOCK_BYTES


def test_small_logs_are_deleted_with_their_run_or_folder(folder: LogFolder, tmp_path: Path) -> None:
    folder.write_batch([(run_id(number), 1, ONE) for number in range(3)])
    folder.write_batch([(run_id(SPAN_MS), 1, ONE)])
    folder.remove(run_id(1), 2)
    assert [folder.read(run_id(number), 1) for number in range(3)] == [ONE, None, ONE]
    folder.remove(run_id(0), 1)
    folder.remove(run_id(2), 1)
    assert folder.disk_bytes == BLOCK_BYTES
    set_mtime(tmp_path / "logs", 0)
    assert folder.prune(2 * SPAN_MS) == 2
    assert folder.read(run_id(SPAN_MS), 1) is None and folder.disk_bytes == 0


def test_segments_are_evicted_in_due_time_order(tmp_path: Path) -> None:
    limit = SEGMENTS_MIN
    folder = LogFolder(tmp_path / "logs", bytes_max=limit * BLOCK_BYTES)
    folder.write(run_id(0), 1, ONE)
    for number in range(1, limit + 1):
        folder.write_batch([(run_id(number), attempt, TruncatedLog(head=bytes(1000))) for attempt in (1, 2, 3)])
    assert folder.is_too_large
    folder.evict()
    assert not folder.is_too_large
    gone = [number for number in range(limit + 1) if folder.read(run_id(number), 1) is None]
    assert gone == list(range(len(gone))) and 1 < len(gone) < limit / 4


def test_queued_upload_of_a_small_log_is_a_separate_file(folder: LogFolder) -> None:
    folder.write_batch([(RUN_ID, 1, ONE), (RUN_ID, 2, ONE)])
    name = folder.enqueue_upload(RUN_ID, 1)
    assert folder.enqueue_upload(RUN_ID, 1) == name == f"{RUN_ID}.1.log.gz"
    assert folder.prune(2**47) == 1
    assert folder.queued_uploads() == [name] and folder.read_upload(name) == encode_log(ONE)
    with pytest.raises(FileNotFoundError):
        folder.enqueue_upload(RUN_ID, 2)


def test_team_with_large_logs_is_evicted_first(tmp_path: Path) -> None:
    folder = LogFolder(tmp_path, bytes_max=1_000_000)
    large = TruncatedLog(head=Random(1).randbytes(50_000))
    for due_ms, team in enumerate(["blue", *["red"] * 40]):
        folder.write(run_id(due_ms), 1, large, team)
        folder.evict()
    assert not folder.is_too_large
    assert [folder.read(run_id(due_ms), 1) is not None for due_ms in (0, 1, 40)] == [True, False, True]
