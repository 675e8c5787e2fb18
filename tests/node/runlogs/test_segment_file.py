"""A single segment file: torn writes, corruption, full disks and compaction."""

import errno
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.runlogs.segments import BLOCK_BYTES, MAGIC, Segment, disk_usage, encode_record
from node.runlogs.truncated import CorruptLog
from tests.support.file_size import file_size_limit

LOGS = [("a.1", b"one"), ("b.1", b""), ("b.2", b"\x00L\xff" * 5), ("c.1", b"three")]
WHOLE = MAGIC + b"".join(encode_record(name, data) for name, data in LOGS)
ENDS = [len(MAGIC) + sum(len(encode_record(*log)) for log in LOGS[:count]) for count in range(len(LOGS) + 1)]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "x.segment"


def content(segment: Segment) -> dict[str, bytes | None]:
    return {name: segment.read(name) for name in segment.open()}


def test_appended_logs_are_readable_after_reopening(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS[:1])
    segment.append(LOGS[1:])
    assert content(segment) == content(Segment(path)) == dict(LOGS)
    assert segment.read("d.1") is None
    assert path.read_bytes() == WHOLE and segment.size == len(WHOLE)


def test_crash_at_any_byte_loses_only_the_incomplete_record(path: Path) -> None:
    for length in range(len(WHOLE) + 1):
        path.write_bytes(WHOLE[:length])
        segment = Segment(path)
        whole = sum(end <= length for end in ENDS[1:])
        assert content(segment) == dict(LOGS[:whole]), length
        assert segment.is_torn == (length not in (0, *ENDS))
        if not segment.is_torn:
            segment.append([("z.1", b"more")])
            assert content(Segment(path)) == dict([*LOGS[:whole], ("z.1", b"more")])


@given(offset=st.integers(0, len(WHOLE) - 1), value=st.integers(0, 255))
def test_corruption_at_any_byte_never_returns_wrong_data(
    tmp_path_factory: pytest.TempPathFactory, offset: int, value: int
) -> None:
    path = tmp_path_factory.mktemp("damaged") / "x.segment"
    path.write_bytes(WHOLE[:offset] + bytes((value,)) + WHOLE[offset + 1 :])
    found = content(Segment(path))
    assert found.items() <= dict(LOGS).items()
    before = [log for log, end in zip(LOGS, ENDS[1:], strict=True) if end <= offset]
    if offset >= len(MAGIC):
        assert found.items() >= dict(before).items()


def test_corruption_after_indexing_is_detected(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS)
    path.write_bytes(WHOLE[:-1] + b"X")
    with pytest.raises(CorruptLog):
        segment.read("c.1")


def test_torn_segment_rejects_appends(path: Path) -> None:
    path.write_bytes(WHOLE[:-1])
    with pytest.raises(AssertionError):
        Segment(path).append([("z.1", b"more")])


def test_latest_record_of_a_name_wins(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS)
    segment.append([("b.1", b"again")])
    assert content(segment) == content(Segment(path)) == {**dict(LOGS), "b.1": b"again"}


def test_segment_is_compacted_when_more_than_half_is_dead(path: Path) -> None:
    many = [(f"{number:04}.1", b"x" * 100) for number in range(200)]
    segment = Segment(path)
    segment.append(many)
    full = path.stat().st_size
    segment.remove(name for name, _ in many[:90])
    assert path.stat().st_size == full
    assert content(segment) == content(Segment(path)) == dict(many[90:])
    again = Segment(path)
    again.remove([*(name for name, _ in many[90:110]), "not.here"])
    assert path.stat().st_size == again.size < full / 2
    assert content(again) == content(Segment(path)) == dict(many[110:])
    again.append([("z.1", b"more")])
    assert content(Segment(path)) == dict([*many[110:], ("z.1", b"more")])


def test_empty_segment_file_is_deleted(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS)
    segment.remove([name for name, _ in LOGS])
    assert not path.exists() and segment.size == 0
    segment.append(LOGS[:1])
    assert content(segment) == content(Segment(path)) == dict(LOGS[:1])


def test_full_disk_leaves_no_partial_record(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS[:1])
    with file_size_limit(segment.size + 12), pytest.raises(OSError, match="too large"):
        segment.append(LOGS[1:])
    assert content(segment) == content(Segment(path)) == dict(LOGS[:1])
    segment.append(LOGS[1:])
    assert path.read_bytes() == WHOLE


def test_failed_rollback_marks_the_segment_as_torn(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    segment = Segment(path)
    segment.append(LOGS[:1])
    monkeypatch.setattr("node.runlogs.segments.os.truncate", disk_full)
    with file_size_limit(segment.size + 12), pytest.raises(OSError, match="too large"):
        segment.append(LOGS[1:])
    assert segment.is_torn
    assert content(segment) == content(Segment(path)) == dict(LOGS[:1])


def test_compaction_on_a_full_disk_loses_no_log(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    segment = Segment(path)
    segment.append(LOGS)
    monkeypatch.setattr(Path, "replace", disk_full)
    with pytest.raises(OSError, match="No space left"):
        segment.remove(["b.2", "a.1", "b.1"])
    assert content(segment) == content(Segment(path)) == {"c.1": b"three"}
    assert [found.name for found in path.parent.iterdir()] == [path.name]


def test_disk_usage_is_rounded_up_to_whole_blocks() -> None:
    assert [disk_usage(size) // BLOCK_BYTES for size in (0, 1, BLOCK_BYTES, BLOCK_BYTES + 1)] == [0, 1, 1, 2]


def disk_full(*_: Any) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")
