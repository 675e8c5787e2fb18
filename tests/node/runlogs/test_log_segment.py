"""One segment of small logs: what a kill, a full disk or damage at any byte costs, and what removing frees (M20)."""

from __future__ import annotations

import errno
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.runlogs.segments import BLOCK_BYTES, MAGIC, Segment, disk_bytes_of, record_of
from node.runlogs.truncated import DamagedLog

LOGS = [("a.1", b"one"), ("b.1", b""), ("b.2", b"\x00L\xff" * 5), ("c.1", b"three")]
WHOLE = MAGIC + b"".join(record_of(name, data) for name, data in LOGS)
ENDS = [len(MAGIC) + sum(len(record_of(*log)) for log in LOGS[:count]) for count in range(len(LOGS) + 1)]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "x.segment"


def content(segment: Segment) -> dict[str, bytes | None]:
    return {name: segment.read(name) for name in segment.open()}


def test_what_was_appended_is_read_back_also_by_another_process(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS[:1])
    segment.append(LOGS[1:])
    assert content(segment) == content(Segment(path)) == dict(LOGS)
    assert segment.read("d.1") is None
    assert path.read_bytes() == WHOLE and segment.size == len(WHOLE)


@pytest.mark.parametrize("length", range(len(WHOLE) + 1))
def test_a_crash_at_any_byte_costs_the_unfinished_log_and_no_other(path: Path, length: int) -> None:
    path.write_bytes(WHOLE[:length])
    segment = Segment(path)
    whole = sum(end <= length for end in ENDS[1:])
    assert content(segment) == dict(LOGS[:whole])
    assert segment.is_torn == (length not in (0, *ENDS))
    if not segment.is_torn:
        segment.append([("z.1", b"more")])
        assert content(Segment(path)) == dict([*LOGS[:whole], ("z.1", b"more")])


@given(offset=st.integers(0, len(WHOLE) - 1), value=st.integers(0, 255))
def test_damage_at_any_byte_never_makes_another_log_of_it(
    tmp_path_factory: pytest.TempPathFactory, offset: int, value: int
) -> None:
    path = tmp_path_factory.mktemp("damaged") / "x.segment"
    path.write_bytes(WHOLE[:offset] + bytes((value,)) + WHOLE[offset + 1 :])
    found = content(Segment(path))
    assert found.items() <= dict(LOGS).items()
    before = [log for log, end in zip(LOGS, ENDS[1:], strict=True) if end <= offset]
    if offset >= len(MAGIC):
        assert found.items() >= dict(before).items()


def test_what_is_damaged_after_it_was_looked_at_is_said_so(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS)
    path.write_bytes(WHOLE[:-1] + b"X")
    with pytest.raises(DamagedLog):
        segment.read("c.1")


def test_nothing_is_appended_behind_what_is_torn(path: Path) -> None:
    path.write_bytes(WHOLE[:-1])
    with pytest.raises(AssertionError):
        Segment(path).append([("z.1", b"more")])


def test_the_last_log_of_a_name_counts(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS)
    segment.append([("b.1", b"again")])
    assert content(segment) == content(Segment(path)) == {**dict(LOGS), "b.1": b"again"}


def test_removed_logs_stay_away_and_the_file_shrinks_when_half_of_it_is_dead(path: Path) -> None:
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


def test_a_segment_of_which_all_was_removed_has_no_file(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS)
    segment.remove([name for name, _ in LOGS])
    assert not path.exists() and segment.size == 0
    segment.append(LOGS[:1])
    assert content(segment) == content(Segment(path)) == dict(LOGS[:1])


def test_a_full_disk_leaves_nothing_half_written(path: Path) -> None:
    segment = Segment(path)
    segment.append(LOGS[:1])
    with no_file_beyond(segment.size + 12), pytest.raises(OSError, match="too large"):
        segment.append(LOGS[1:])
    assert content(segment) == content(Segment(path)) == dict(LOGS[:1])
    segment.append(LOGS[1:])
    assert path.read_bytes() == WHOLE


def test_what_cannot_even_be_cut_off_is_never_appended_to(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    segment = Segment(path)
    segment.append(LOGS[:1])
    monkeypatch.setattr("node.runlogs.segments.os.truncate", refuse)
    with no_file_beyond(segment.size + 12), pytest.raises(OSError, match="too large"):
        segment.append(LOGS[1:])
    assert segment.is_torn
    assert content(segment) == content(Segment(path)) == dict(LOGS[:1])


def test_compacting_on_a_full_disk_costs_no_log(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    segment = Segment(path)
    segment.append(LOGS)
    monkeypatch.setattr(Path, "write_bytes", refuse)
    with pytest.raises(OSError, match="No space left"):
        segment.remove(["b.2", "a.1", "b.1"])
    assert content(segment) == content(Segment(path)) == {"c.1": b"three"}
    assert [found.name for found in path.parent.iterdir()] == [path.name]


def test_what_a_file_takes_of_a_disk_is_whole_blocks() -> None:
    assert [disk_bytes_of(size) // BLOCK_BYTES for size in (0, 1, BLOCK_BYTES, BLOCK_BYTES + 1)] == [0, 1, 1, 2]


def refuse(*_: Any) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")


@contextmanager
def no_file_beyond(size: int) -> Iterator[None]:
    """The kernel itself writes up to there and then refuses, as a full disk does."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
