"""The logs of ended attempts on a node's disk: found by run and attempt, removed by age, run, or for want of room."""

from __future__ import annotations

import os
from pathlib import Path
from random import Random

import pytest

from node.runlogs.local import FOLDER_SHIFT, FOLDERS_PRUNED_MAX, SEGMENTS_MIN, SHRUNK_TO, LogFolder
from node.runlogs.segments import BLOCK_BYTES
from node.runlogs.truncated import DamagedLog, KeptLog, packed

RUN_ID = f"{1_796_004_000_000:012x}-01JDAAAAAAAAAAAAAAAAAAAAAA"
SPAN_MS = 1 << FOLDER_SHIFT
ONE = KeptLog(head=b"one")


def run_id(due_ms: int) -> str:
    return f"{due_ms:012x}-j"


@pytest.fixture
def folder(tmp_path: Path) -> LogFolder:
    return LogFolder(tmp_path / "logs", bytes_max=10**9)


def test_what_was_kept_is_read_back_an_attempt_at_a_time(folder: LogFolder) -> None:
    three = KeptLog(head=b"three", tail=b"\xff", cut_bytes=9)
    folder.keep(RUN_ID, 1, ONE)
    folder.keep(RUN_ID, 3, three)
    assert [folder.read(RUN_ID, attempt) for attempt in (1, 2, 3)] == [ONE, None, three]


def test_a_damaged_file_is_no_log(folder: LogFolder, tmp_path: Path) -> None:
    folder.keep(RUN_ID, 1, ONE)
    (path,) = (path for path in (tmp_path / "logs").rglob("*.gz"))
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(DamagedLog):
        folder.read(RUN_ID, 1)


@pytest.mark.parametrize("run_id", ["../../etc/passwd", "0" * 12 + "-a/b", "0" * 12 + "-a.b", "", "0" * 12 + "-a\n"])
def test_no_id_leads_out_of_the_folder(folder: LogFolder, run_id: str) -> None:
    for use in (folder.live_files, folder.read, folder.remove):
        with pytest.raises(AssertionError):
            use(run_id, 1)
    with pytest.raises(AssertionError):
        folder.keep(run_id, 1, ONE)


def written(folder: Path, at_ms: int) -> None:
    """All files of it, then and not now."""
    for path in folder.rglob("*"):
        os.utime(path, ns=(at_ms * 10**6, at_ms * 10**6))


def test_the_logs_of_a_backfill_stay_as_long_as_others_do(folder: LogFolder, tmp_path: Path) -> None:
    """Its runs are due long before they run."""
    folder.keep(run_id(0), 1, ONE)
    folder.keep_small([(run_id(1), 1, ONE)])
    written(tmp_path / "logs", 9 * SPAN_MS)
    assert folder.prune(9 * SPAN_MS) == 0
    assert folder.read(run_id(0), 1) == folder.read(run_id(1), 1) == ONE
    assert folder.prune(9 * SPAN_MS + 1) == 1


def test_folders_of_runs_due_long_ago_go_as_a_whole_a_few_at_a_time(folder: LogFolder, tmp_path: Path) -> None:
    assert folder.prune(10**13) == 0
    for number in range(FOLDERS_PRUNED_MAX + 3):
        folder.keep(run_id(number * SPAN_MS), 1, ONE)
    kept = tmp_path / "logs" / "not-a-folder-of-ours"
    kept.mkdir()
    written(tmp_path / "logs", 0)
    assert folder.prune((FOLDERS_PRUNED_MAX + 1) * SPAN_MS + 5) == FOLDERS_PRUNED_MAX
    assert folder.prune((FOLDERS_PRUNED_MAX + 1) * SPAN_MS + 5) == 1
    assert len(list((tmp_path / "logs").iterdir())) == 2 + 1
    assert kept.is_dir()
    assert folder.disk_bytes == 2 * BLOCK_BYTES


def test_no_half_written_file_is_ever_found_nor_left(
    folder: LogFolder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.keep(RUN_ID, 1, ONE)

    def torn(path: Path, data: bytes) -> int:
        with path.open("wb") as file:
            file.write(data[:5])
        raise OSError("the disk is full")

    monkeypatch.setattr(Path, "write_bytes", torn)
    with pytest.raises(OSError, match="full"):
        folder.keep(RUN_ID, 2, ONE)
    assert [path.name for path in (tmp_path / "logs").rglob("*") if path.is_file()] == [f"{RUN_ID}.1.log.gz"]
    assert folder.read(RUN_ID, 2) is None


def test_the_logs_of_a_run_are_removed_with_it(folder: LogFolder) -> None:
    folder.keep(RUN_ID, 1, ONE)
    folder.keep(RUN_ID, 3, ONE)
    folder.keep(RUN_ID[:-1] + "B", 1, ONE)
    folder.remove(RUN_ID, 3)
    assert [folder.read(RUN_ID, attempt) for attempt in (1, 2, 3)] == [None] * 3
    assert folder.disk_bytes == BLOCK_BYTES


def test_beyond_the_limit_the_logs_of_the_runs_due_first_go(tmp_path: Path) -> None:
    """Whole folders where that is not too much, else as many files as it takes."""
    limit = 100
    folder = LogFolder(tmp_path / "logs", bytes_max=limit * BLOCK_BYTES)
    for number in range(10):
        folder.keep(run_id(number), 1, ONE)
    for number in range(limit - 10):
        folder.keep(run_id(SPAN_MS + number), 1, ONE)
    assert not folder.is_too_large and folder.shrink() == 0
    again = LogFolder(tmp_path / "logs", bytes_max=limit * BLOCK_BYTES)
    again.measure()
    for number in range(7):
        again.keep(run_id(2 * SPAN_MS + number), 1, ONE)
    assert again.is_too_large
    assert again.shrink() == 12 * BLOCK_BYTES
    assert not again.is_too_large and again.disk_bytes == round(limit * SHRUNK_TO) * BLOCK_BYTES
    assert [again.read(run_id(due_ms), 1) for due_ms in (0, 9, SPAN_MS, SPAN_MS + 1, SPAN_MS + 2)] == [None] * 4 + [ONE]


# --- small logs, many to a file


def test_small_logs_share_a_file_and_are_read_as_others_are(folder: LogFolder, tmp_path: Path) -> None:
    logs = [(run_id(number), attempt, KeptLog(head=b"%d" % number)) for number in range(50) for attempt in (1, 2)]
    folder.keep_small([*logs, (run_id(SPAN_MS), 1, ONE)])
    again = LogFolder(tmp_path / "logs", bytes_max=10**9)
    for of, attempt, log in [*logs, (run_id(SPAN_MS), 1, ONE)]:
        assert folder.read(of, attempt) == again.read(of, attempt) == log
    assert folder.read(run_id(1), 3) is None
    assert len([path for path in (tmp_path / "logs").rglob("*") if path.is_file()]) == 2
    again.measure()
    assert folder.disk_bytes == again.disk_bytes == 3 * BLOCK_BYTES


def test_small_logs_go_with_their_run_and_with_their_folder(folder: LogFolder, tmp_path: Path) -> None:
    folder.keep_small([(run_id(number), 1, ONE) for number in range(3)])
    folder.keep_small([(run_id(SPAN_MS), 1, ONE)])
    folder.remove(run_id(1), 2)
    assert [folder.read(run_id(number), 1) for number in range(3)] == [ONE, None, ONE]
    folder.remove(run_id(0), 1)
    folder.remove(run_id(2), 1)
    assert folder.disk_bytes == BLOCK_BYTES
    written(tmp_path / "logs", 0)
    assert folder.prune(2 * SPAN_MS) == 2
    assert folder.read(run_id(SPAN_MS), 1) is None and folder.disk_bytes == 0


def test_for_want_of_room_segments_go_in_the_order_of_what_was_due(tmp_path: Path) -> None:
    limit = SEGMENTS_MIN
    folder = LogFolder(tmp_path / "logs", bytes_max=limit * BLOCK_BYTES)
    folder.keep(run_id(0), 1, ONE)
    for number in range(1, limit + 1):
        folder.keep_small([(run_id(number), attempt, KeptLog(head=bytes(1000))) for attempt in (1, 2, 3)])
    assert folder.is_too_large
    folder.shrink()
    assert not folder.is_too_large
    gone = [number for number in range(limit + 1) if folder.read(run_id(number), 1) is None]
    assert gone == list(range(len(gone))) and 1 < len(gone) < limit / 4


def test_a_small_log_that_waits_for_the_store_is_a_file_of_its_own(folder: LogFolder) -> None:
    folder.keep_small([(RUN_ID, 1, ONE), (RUN_ID, 2, ONE)])
    name = folder.make_wait(RUN_ID, 1)
    assert folder.make_wait(RUN_ID, 1) == name == f"{RUN_ID}.1.log.gz"
    folder.remove(RUN_ID, 2)
    assert folder.waiting() == [name] and folder.read_waiting(name) == packed(ONE)
    with pytest.raises(OSError, match="not kept"):
        folder.make_wait(RUN_ID, 2)


def test_a_team_with_large_logs_evicts_its_own_first(tmp_path: Path) -> None:
    folder = LogFolder(tmp_path, bytes_max=1_000_000)
    large = KeptLog(head=Random(1).randbytes(50_000))
    for due_ms, team in enumerate(["blue", *["red"] * 40]):
        folder.keep(run_id(due_ms), 1, large, team)
        folder.shrink()
    assert not folder.is_too_large
    assert [folder.read(run_id(due_ms), 1) is not None for due_ms in (0, 1, 40)] == [True, False, True]
