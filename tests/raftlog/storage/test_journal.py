from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftlog.base.errors import LogFatalError
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import MetaStore
from tests.support.marks import example_count
from tests.support.raftlog.bench import entries_of


def opened(path: Path, *, cache_bytes: int = 1 << 20) -> LmdbJournal:
    disk = LmdbDisk(path, map_bytes=64 * 1024 * 1024, synchronous=False)
    return LmdbJournal(disk, MetaStore(disk), cache_bytes=cache_bytes)


def reopened(journal: LmdbJournal) -> LmdbJournal:
    journal._disk.commit()
    journal._disk.abort()
    return LmdbJournal(journal._disk, MetaStore(journal._disk), cache_bytes=1 << 20)


@pytest.fixture
def journal(tmp_path: Path) -> LmdbJournal:
    return opened(tmp_path)


def fill(journal: LmdbJournal, count: int, term: int = 1) -> None:
    for index in range(journal.last_index + 1, journal.last_index + count + 1):
        journal.add(b"entry %d" % index, index, term)


def test_new_journal_is_empty(journal: LmdbJournal) -> None:
    assert len(journal) == 0
    assert journal.last_index == 0
    assert not entries_of(journal)


def test_journal_survives_reopening(journal: LmdbJournal) -> None:
    fill(journal, 3)
    journal.set_term_and_vote(4, "n2")
    journal.commit_to(2)
    again = reopened(journal)
    assert entries_of(again) == entries_of(journal)
    assert (again.current_term, again.voted_for, again.commit_index) == (4, "n2", 2)


def test_aborted_writes_are_lost(journal: LmdbJournal) -> None:
    fill(journal, 3)
    journal._disk.commit()
    fill(journal, 2)
    journal.set_term_and_vote(9, "n3")
    journal._disk.abort()
    again = reopened(journal)
    assert (again.last_index, again.current_term) == (3, 0)


def test_matching_entry_keeps_later_entries(journal: LmdbJournal) -> None:
    fill(journal, 5)
    journal.add(b"entry 3", 3, 1)
    assert journal.last_index == 5


def test_conflicting_entry_replaces_the_tail(journal: LmdbJournal) -> None:
    fill(journal, 5)
    journal.add(b"other", 3, 2)
    assert entries_of(journal) == [(b"entry 1", 1, 1), (b"entry 2", 2, 1), (b"other", 3, 2)]
    assert entries_of(reopened(journal)) == entries_of(journal)


def test_committed_entry_is_never_truncated(journal: LmdbJournal) -> None:
    fill(journal, 5)
    journal.commit_to(3)
    with pytest.raises(LogFatalError, match="committed entry 3"):
        journal.add(b"other", 3, 2)
    journal.add(b"other", 4, 2)
    assert journal.last_index == 4


def test_different_entries_with_the_same_index_and_term_are_fatal(journal: LmdbJournal) -> None:
    fill(journal, 2)
    with pytest.raises(LogFatalError, match="two different entries at index 2"):
        journal.add(b"other", 2, 1)


def test_gap_in_the_log_is_fatal(journal: LmdbJournal) -> None:
    fill(journal, 2)
    with pytest.raises(LogFatalError, match="gap"):
        journal.add(b"entry 4", 4, 1)


def test_term_and_commit_index_never_decrease(journal: LmdbJournal) -> None:
    fill(journal, 3)
    journal.set_term_and_vote(2, "n1")
    journal.commit_to(3)
    with pytest.raises(LogFatalError, match=r"term .* 2 to 1"):
        journal.set_term_and_vote(1, None)
    with pytest.raises(LogFatalError, match=r"commit index .* 3 to 2"):
        journal.commit_to(2)


def test_uncached_entries_are_read_from_disk(tmp_path: Path) -> None:
    journal = opened(tmp_path, cache_bytes=1000)
    fill(journal, 500)
    assert len(journal._cache) < 150
    assert journal._cache_bytes <= 1000
    assert journal.entry(1) == (b"entry 1", 1, 1)
    assert [entry[1] for entry in entries_of(journal)] == list(range(1, 501))


def test_cache_holds_a_contiguous_suffix_of_the_log(tmp_path: Path) -> None:
    """Eviction uses the index, because finding a dict's first key scans every deleted slot."""
    journal = opened(tmp_path, cache_bytes=1000)
    fill(journal, 200)
    assert sorted(journal._cache) == list(range(journal._cache_first, 201))
    for index in (150, 20):
        journal.add(b"other", index, index)
        assert sorted(journal._cache) == list(range(journal._cache_first, index + 1))
    fill(journal, 100, term=150)
    assert sorted(journal._cache) == list(range(journal._cache_first, journal.last_index + 1))
    assert sum(len(entry[0]) for entry in journal._cache.values()) == journal._cache_bytes <= 1000


def test_batch_ends_with_the_entry_that_fills_it(journal: LmdbJournal) -> None:
    for index in range(1, 6):
        journal.add(bytes(10), index, 1)
    assert [entry[1] for entry in journal.batch(2, 20)] == [2, 3]
    assert [entry[1] for entry in journal.batch(2, 21)] == [2, 3, 4]
    assert [entry[1] for entry in journal.batch(4, 1000)] == [4, 5]
    assert [entry[1] for entry in journal.batch(2, 1)] == [2]
    assert journal.batch(6, 1000) == []


def test_unchanged_term_or_commit_index_writes_nothing(journal: LmdbJournal) -> None:
    fill(journal, 3)
    journal.set_term_and_vote(2, "n1")
    journal.commit_to(3)
    journal._disk.commit()
    before = journal._disk.environment.info()["last_txnid"]
    journal.set_term_and_vote(2, "n1")
    journal.commit_to(3)
    journal._disk.commit()
    assert journal._disk.environment.info()["last_txnid"] == before


APPENDS = st.lists(st.tuples(st.integers(0, 3), st.integers(1, 4), st.integers(1, 3)), max_size=25)
"""Tuples of (distance from the end, number of entries, term increase + 1)."""


@settings(max_examples=example_count(60), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(appends=APPENDS, cache_bytes=st.sampled_from([0, 30, 1 << 20]), reopen=st.booleans())
def test_journal_matches_a_list_model(
    tmp_path_factory: pytest.TempPathFactory, appends: list[tuple[int, int, int]], cache_bytes: int, reopen: bool
) -> None:
    """A matching entry changes nothing, a different term replaces the tail, and the next index appends."""
    journal = opened(tmp_path_factory.mktemp("journal"), cache_bytes=cache_bytes)
    model: list[Any] = [(b"the same everywhere", 1, 0)]
    journal.add(*model[0])
    term = 1
    for back, count, rise in appends:
        term += rise - 1
        start = max(1, len(model) - back)
        for index in range(start + 1, start + count + 1):
            entry = (b"%d in %d" % (index, term), index, term)
            journal.add(*entry)
            if index > len(model) or model[index - 1][2] != term:
                model[index - 1 :] = [entry]
    if reopen:
        journal = reopened(journal)
    assert entries_of(journal) == model
    assert len(journal) == len(model)
    journal._disk.close()


def test_compaction_removes_the_oldest_entries_incrementally(journal: LmdbJournal) -> None:
    fill(journal, 20)
    journal.commit_to(15)
    journal.compact(10, 4)
    assert (journal.first_index, len(journal)) == (5, 16)
    journal.compact(10, 100)
    assert [entry[1] for entry in entries_of(journal)] == list(range(10, 21))
    assert journal.first_entry == journal.entry(10)
    with pytest.raises(LogFatalError, match="missing"):
        journal.entry(9)
    reopened_journal = reopened(journal)
    assert [entry[1] for entry in entries_of(reopened_journal)] == list(range(10, 21))
    assert reopened_journal.first_index == 10


def test_compaction_never_passes_the_commit_index(journal: LmdbJournal) -> None:
    fill(journal, 20)
    journal.commit_to(15)
    with pytest.raises(LogFatalError, match="uncommitted entry 16"):
        journal.compact(16, 100)
    journal.compact(15, 100)
    assert [entry[1] for entry in entries_of(journal)] == list(range(15, 21))


@pytest.mark.parametrize("cache_bytes", [0, 100, 1 << 20])
def test_compaction_evicts_cached_entries(tmp_path: Path, cache_bytes: int) -> None:
    journal = opened(tmp_path, cache_bytes=cache_bytes)
    fill(journal, 30)
    journal.commit_to(30)
    journal.compact(28, 100)
    fill(journal, 30)
    assert sorted(journal._cache) == list(range(journal._cache_first, journal.last_index + 1))
    assert sum(len(entry[0]) for entry in journal._cache.values()) == journal._cache_bytes
    assert [entry[1] for entry in entries_of(journal)] == list(range(28, 61))


def test_compaction_reduces_disk_usage(journal: LmdbJournal) -> None:
    for index in range(1, 101):
        journal.add(bytes(4000), index, 1)
    journal.commit_to(100)
    before = journal.disk_bytes()
    assert before > 400_000
    journal.compact(50, 1000)
    assert journal.disk_bytes() < 0.6 * before


def test_snapshot_beyond_the_log_starts_a_new_log(journal: LmdbJournal) -> None:
    fill(journal, 5)
    journal.install(9, 3)
    assert (journal.first_index, journal.last_index, journal.commit_index) == (9, 9, 9)
    journal.add(b"next", 10, 4)
    journal = reopened(journal)
    assert [entry[1:] for entry in entries_of(journal)] == [(9, 3), (10, 4)]
    assert journal.commit_index == 9


def test_snapshot_keeps_a_log_that_contains_its_entry(journal: LmdbJournal) -> None:
    fill(journal, 5)
    journal.install(3, 1)
    assert (journal.first_index, journal.last_index, journal.commit_index) == (1, 5, 3)
    with pytest.raises(LogFatalError, match="commit index 3"):
        journal.install(3, 1)
