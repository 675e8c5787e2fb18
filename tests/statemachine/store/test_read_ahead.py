"""The hints for a scan or a batch name the pages that it reads next, and no damage makes them fail."""

import os
import random
from contextlib import closing
from itertools import count

import pytest

from raftlog.storage.disk import LmdbDisk
from statemachine.model.records import AttemptOutcome
from statemachine.reader import StateReader
from statemachine.store import read_ahead
from statemachine.store.keys import run_id_of
from statemachine.store.read_ahead import ReadAhead
from statemachine.store.tables import create_state, slot_prefix
from tests.support.marks import long_cases
from tests.support.statemachine.driver import NOW_MS, fire, tick
from tests.support.statemachine.runs import finish

NAME = f"{slot_prefix(1)}jobs".encode()
KEYS = [b"key-%040d" % number for number in range(20_000)]


@pytest.fixture
def disk(tmp_path):
    """Rows in random order scatter the leaves of a tree of three levels over the file."""
    with closing(LmdbDisk(tmp_path, synchronous=False)) as disk:
        state = create_state(disk.environment, lambda _: None)
        transaction = state.active(disk.transaction)
        for key in random.Random(1).sample(KEYS, len(KEYS)):
            transaction.put(key, b"v" * 50, db=transaction.tables.jobs)
        transaction.save()
        disk.commit()
        yield disk


@pytest.fixture
def hints(monkeypatch):
    """The (offset, length) of each request to the kernel."""
    requested, advise = [], os.posix_fadvise

    def record(descriptor, offset, length, advice):
        requested.append((offset, length))
        advise(descriptor, offset, length, advice)

    monkeypatch.setattr(os, "posix_fadvise", record)
    return requested


@pytest.fixture
def cold(monkeypatch):
    """A process that keeps reading from the disk."""
    monkeypatch.setattr(read_ahead, "disk_reads", count().__next__)


def read_ahead_of(disk, path):
    return ReadAhead(path / "data.mdb", disk.environment.stat()["psize"], NAME)


def test_a_node_opens_its_database_without_readahead(disk):
    assert not disk.environment.flags()["readahead"]


def test_the_leaves_are_those_that_lmdb_counts(disk, tmp_path):
    handle = disk.environment.open_db(NAME)
    with disk.environment.begin() as raw, (tmp_path / "data.mdb").open("rb") as file:
        leaves = list(read_ahead_of(disk, tmp_path).leaves(file, raw, b""))
        stat = raw.stat(handle)
    assert len(set(leaves)) == len(leaves) == stat["leaf_pages"]
    assert stat["branch_pages"] > 1


@pytest.mark.slow
@pytest.mark.parametrize("window_pages", [1, 10_000, *long_cases(100)])
def test_each_chunk_of_a_snapshot_was_requested_before_it_is_read(disk, tmp_path, hints, monkeypatch, window_pages):
    monkeypatch.setattr(read_ahead, "WINDOW_PAGES", window_pages)
    data = (tmp_path / "data.mdb").read_bytes()
    size = 100_000
    keys_per_chunk = size // (len(KEYS[0]) + 54) + 1
    reader = StateReader(disk.environment)
    for _ in range(2):  # The pages may have been evicted before the second snapshot.
        hints.clear()
        with closing(reader.open_snapshot()) as snapshot:
            position = b""
            for chunks, first in enumerate(range(keys_per_chunk, len(KEYS), keys_per_chunk), start=1):
                position = snapshot.read(position, size).position
                requested = b"".join(data[offset : offset + length] for offset, length in hints)
                assert all(key in requested for key in KEYS[first : first + keys_per_chunk : 50])
                assert len(requested) < 3 * size * chunks + window_pages * 4096


def test_a_scan_requests_most_pages_once(disk, tmp_path, hints):
    handle = disk.environment.open_db(NAME)
    hinter = read_ahead_of(disk, tmp_path)
    with disk.environment.begin() as raw:
        for key in KEYS[::100]:
            hinter.request(raw, key, 10_000)
        leaf_bytes = raw.stat(handle)["leaf_pages"] * raw.stat(handle)["psize"]
    assert leaf_bytes <= sum(length for _, length in hints) < 1.1 * leaf_bytes


@pytest.mark.parametrize(
    "keys", [KEYS[::-997], KEYS[5000:5200], [KEYS[0], KEYS[-1]]], ids=["apart", "adjacent", "ends"]
)
def test_a_batch_requests_the_pages_of_its_rows_and_no_other_leaf(disk, tmp_path, hints, cold, keys):
    hinter, data = read_ahead_of(disk, tmp_path), (tmp_path / "data.mdb").read_bytes()
    with disk.environment.begin() as raw, (tmp_path / "data.mdb").open("rb") as file:
        hinter.request_rows(raw, keys)
        leaves = list(hinter.leaves(file, raw, b""))
    requested = {page for offset, length in hints for page in range(offset // 4096, (offset + length) // 4096)}
    needed = {max(leaf for leaf in leaves if leaf.first_key <= key).page for key in keys}
    assert requested & {leaf.page for leaf in leaves} == needed
    assert all(any(key in data[page * 4096 : (page + 1) * 4096] for page in needed) for key in keys)


def test_a_batch_requests_nothing_while_the_cache_serves_every_read(disk, tmp_path, hints, monkeypatch):
    monkeypatch.setattr(read_ahead, "disk_reads", iter([7, 8, 8]).__next__)
    hinter = read_ahead_of(disk, tmp_path)
    with disk.environment.begin() as raw:
        hinter.request_rows(raw, KEYS[:1])
        assert hints
        hints.clear()
        hinter.request_rows(raw, KEYS[-1:])
    assert hints == []


def test_a_dry_run_requests_nothing(disk, hints, cold):
    with StateReader(disk.environment).read_view() as view:
        overlay = view.overlay()
        overlay.expect(KEYS, db=overlay.tables.jobs)
    assert hints == []


def test_fire_and_the_rollup_request_the_rows_of_all_their_jobs(owned, monkeypatch):
    requested = {}

    def record(hinter, _, keys):
        if job_ids := b"".join(key[-1:] for key in keys):
            requested[hinter._name.rpartition(b"/")[2].decode()] = job_ids

    monkeypatch.setattr(ReadAhead, "request_rows", record)
    due_ms = NOW_MS + 1000
    owned.put("A")
    owned.put("B")
    owned.apply(fire(*(tick(due_ms, due_ms + 60_000, job_id=job_id) for job_id in "AB")))
    assert requested == dict.fromkeys(("shelves", "jobs", "job_runs"), b"AB")
    requested.clear()
    owned.apply(*(finish(run_id_of(job_id, due_ms), AttemptOutcome.SUCCEEDED) for job_id in "AB"))
    owned.renew(renewal=1)
    assert requested == dict.fromkeys(("shelves", "jobs", "job_stats"), b"AB")


def test_consecutive_pages_share_a_request_that_the_kernel_does_not_cut():
    assert read_ahead._ranges([3, 4, 6, *range(10, 50)]) == [range(3, 5), range(6, 7), range(10, 42), range(42, 50)]


def test_an_empty_or_unknown_table_needs_no_hint(disk, tmp_path, hints):
    with disk.environment.begin() as raw:
        for name in (f"{slot_prefix(1)}runs".encode(), b"unknown"):
            ReadAhead(tmp_path / "data.mdb", 4096, name).request(raw, b"", 100_000)
    assert hints == []


@pytest.mark.slow
def test_a_damaged_or_missing_file_raises_nothing(disk, tmp_path, hints, cold):
    for seed in range(6):
        rng, other = random.Random(seed), tmp_path / "other"
        if seed:
            data = bytearray((tmp_path / "data.mdb").read_bytes()[: 8 * 2**20])
            for _ in range(50_000):
                data[rng.randrange(len(data))] = rng.randrange(256)
            other.write_bytes(data)
        hints.clear()
        with disk.environment.begin() as raw:
            ReadAhead(other, 4096, NAME).request(raw, rng.choice(KEYS), 40_960)
            assert len(hints) <= read_ahead.WINDOW_PAGES + 21
            ReadAhead(other, 4096, NAME).request_rows(raw, KEYS[::100])
