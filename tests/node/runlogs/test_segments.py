"""A node's set of segments: lookup, rotation and index caching."""

from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from node.runlogs.segments import BLOCK_BYTES, INDEX_CACHE_SIZE, LogSegments, Segment
from tests.support.marks import example_count

FOLDER = "0193f2"


def name(number: int, attempt: int = 1) -> str:
    return f"{FOLDER}{number:06x}-j.{attempt}"


@pytest.fixture
def segments(tmp_path: Path) -> LogSegments:
    return LogSegments(tmp_path, segment_bytes_max=1000)


def files_in(tmp_path: Path) -> list[str]:
    return sorted(path.name for path in tmp_path.rglob("*") if path.is_file())


def test_full_segment_rotates_to_one_named_after_its_first_log(segments: LogSegments, tmp_path: Path) -> None:
    taken = [segments.append(FOLDER, [(name(number), b"x" * 600)]) for number in range(5)]
    assert files_in(tmp_path) == [f"{FOLDER}{2 * number:06x}.{number + 1:06d}.segment" for number in range(3)]
    assert taken == [BLOCK_BYTES, 0, BLOCK_BYTES, 0, BLOCK_BYTES]
    again = LogSegments(tmp_path, segment_bytes_max=1000)
    for number in range(5):
        assert segments.read(FOLDER, name(number)) == again.read(FOLDER, name(number)) == b"x" * 600
    assert segments.read(FOLDER, name(5)) is again.read(FOLDER, name(5)) is again.read("000000", name(0)) is None


def test_last_segment_is_reused_after_a_restart(segments: LogSegments, tmp_path: Path) -> None:
    segments.append(FOLDER, [(name(1), b"one")])
    LogSegments(tmp_path, segment_bytes_max=1000).append(FOLDER, [(name(2), b"two")])
    assert len(files_in(tmp_path)) == 1
    assert LogSegments(tmp_path).read(FOLDER, name(1)) == b"one"


def test_torn_segment_rotates_to_a_new_one(segments: LogSegments, tmp_path: Path) -> None:
    segments.append(FOLDER, [(name(1), b"one"), (name(2), b"two")])
    (path,) = (tmp_path / FOLDER).iterdir()
    path.write_bytes(path.read_bytes()[:-1])
    again = LogSegments(tmp_path)
    again.append(FOLDER, [(name(3), b"three")])
    assert [again.read(FOLDER, name(number)) for number in (1, 2, 3)] == [b"one", None, b"three"]
    assert len(files_in(tmp_path)) == 2


def test_duplicate_name_reads_the_latest_and_removes_both(segments: LogSegments, tmp_path: Path) -> None:
    segments.append(FOLDER, [(name(1), b"first")])
    segments.append(FOLDER, [(name(2), b"x" * 1000)])
    segments.append(FOLDER, [(name(1), b"second")])
    assert segments.read(FOLDER, name(1)) == LogSegments(tmp_path).read(FOLDER, name(1)) == b"second"
    assert segments.remove(FOLDER, [name(1)]) == BLOCK_BYTES
    assert segments.read(FOLDER, name(1)) is LogSegments(tmp_path).read(FOLDER, name(1)) is None


def test_index_cache_is_bounded_and_only_candidate_segments_are_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    loaded: list[str] = []
    load_index = Segment._load_index
    monkeypatch.setattr(Segment, "_load_index", lambda segment: loaded.append(segment.path.name) or load_index(segment))
    segments = LogSegments(tmp_path, segment_bytes_max=1)
    for number in range(3 * INDEX_CACHE_SIZE):
        segments.append(FOLDER, [(name(2 * number), b"x")])
    assert sum(segment._index is not None for segment in segments._folders[FOLDER]) == INDEX_CACHE_SIZE
    loaded.clear()
    assert segments.read(FOLDER, name(2)) == b"x"
    assert segments.read(FOLDER, name(3)) is None
    assert loaded == [f"{FOLDER}{2:06x}.{2:06d}.segment"]


def test_append_succeeds_after_a_segment_is_deleted_externally(segments: LogSegments, tmp_path: Path) -> None:
    segments.append(FOLDER, [(name(1), b"one")])
    (path,) = (tmp_path / FOLDER).iterdir()
    path.unlink()
    segments.append(FOLDER, [(name(2), b"two")])
    assert segments.read(FOLDER, name(2)) == LogSegments(tmp_path).read(FOLDER, name(2)) == b"two"


def test_whole_segments_and_folders_can_be_removed(segments: LogSegments, tmp_path: Path) -> None:
    for number in range(3):
        segments.append(FOLDER, [(name(number), b"x" * 1000)])
    segments.remove_segment(min((tmp_path / FOLDER).iterdir()))
    assert [segments.read(FOLDER, name(number)) is None for number in range(3)] == [True, False, False]
    segments.remove_folder(FOLDER)
    assert segments.read(FOLDER, name(2)) is None and not (tmp_path / FOLDER).exists()
    segments.append(FOLDER, [(name(4), b"four")])
    assert segments.read(FOLDER, name(4)) == b"four"


def test_failed_first_append_leaves_no_state(tmp_path: Path) -> None:
    (tmp_path / FOLDER).write_bytes(b"in the way")
    segments = LogSegments(tmp_path)
    for _ in range(2):
        with pytest.raises(OSError, match="exists"):
            segments.append(FOLDER, [(name(1), b"one")])
    (tmp_path / FOLDER).unlink()
    segments.append(FOLDER, [(name(1), b"one")])
    assert segments.read(FOLDER, name(1)) == b"one"


class SegmentsModel(RuleBasedStateMachine):
    """A model that compares LogSegments with a dict. Tiny segments force rotation and compaction."""

    directory: Path

    def __init__(self) -> None:
        super().__init__()
        self._path = self.directory / str(len(list(self.directory.iterdir())))
        self._segments = LogSegments(self._path, segment_bytes_max=200)
        self._expected: dict[str, bytes] = {}

    @rule(logs=st.dictionaries(st.integers(0, 12), st.binary(max_size=60), min_size=1, max_size=4))
    def append(self, logs: dict[int, bytes]) -> None:
        named = {name(number): data for number, data in logs.items()}
        self._segments.append(FOLDER, list(named.items()))
        self._expected |= named

    @rule(numbers=st.sets(st.integers(0, 12), min_size=1, max_size=4))
    def remove(self, numbers: set[int]) -> None:
        self._segments.remove(FOLDER, list(map(name, numbers)))
        for number in numbers:
            self._expected.pop(name(number), None)

    @rule()
    def restart(self) -> None:
        self._segments = LogSegments(self._path, segment_bytes_max=200)

    @rule()
    def remove_the_folder(self) -> None:
        self._segments.remove_folder(FOLDER)
        self._expected.clear()

    @invariant()
    def contents_match_the_model(self) -> None:
        found = {name(number): self._segments.read(FOLDER, name(number)) for number in range(13)}
        assert {key: data for key, data in found.items() if data is not None} == self._expected


@pytest.mark.slow
@pytest.mark.hypothesis
def test_segments_behave_like_a_dict(tmp_path: Path) -> None:
    class Machine(SegmentsModel):
        directory = tmp_path

    case = Machine.TestCase
    case.settings = settings(max_examples=example_count(40), stateful_step_count=20, deadline=None)
    case("runTest").runTest()
