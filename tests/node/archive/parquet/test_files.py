"""The history file format: round trips, merges, damage, and reading with DuckDB."""

import random
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from node.archive.parquet import files, job_index
from node.archive.parquet.files import merge_files, read_runs
from node.archive.parquet.job_index import find_groups
from node.archive.selection import Selection
from statemachine.model.records import Attempt, AttemptLease, AttemptOutcome, Run, RunState
from tests.support.node.history import finished_run, write_runs

DUE_MS = 1_800_000_000_000
FAILED = Attempt(
    attempt=1, node="n2", outcome=AttemptOutcome.FAILED, status=500, detail='é "x"', token=3, log_node="n3"
)
NEVER_STARTED = {"attempts": (), "node": None, "claimed_ms": None, "started_ms": None}
VARIED = [
    finished_run("a", 0),
    finished_run("a", DUE_MS),
    finished_run("a", DUE_MS, "nonce-1", overlap_policy="skip", release_ms=DUE_MS + 9),
    finished_run("a", DUE_MS + 1, state=RunState.DEAD, reason="failed", attempts=(FAILED,), args=b'{"a": 1}'),
    finished_run("a0", DUE_MS, attempt=2, retries=1, attempts=(FAILED, *finished_run("a", DUE_MS).attempts)),
    finished_run("b", DUE_MS, state=RunState.SKIPPED, until_ms=DUE_MS + 5, count=6, finished_ms=None, **NEVER_STARTED),
    finished_run("c", DUE_MS, state=RunState.CANCELLED, stop="cancelled: by hand", **NEVER_STARTED),
    finished_run("d", DUE_MS, lane=b"\xff\0", run_on={"a": "b"}, attempt_lease=AttemptLease(length_ms=1), log_bytes=0),
]


@pytest.fixture(autouse=True)
def small_groups(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "GROUP_ROWS", 50)


def written(path: Path, runs: list[Run]) -> Path:
    write_runs(path, runs)
    return path


@pytest.mark.parametrize("runs", [VARIED, VARIED[:1], []])
def test_a_round_trip_sorts_runs_and_changes_nothing(tmp_path: Path, runs: list[Run]) -> None:
    assert list(read_runs(written(tmp_path / "f", runs[::-1]))) == runs


def test_args_of_a_manual_run_are_kept(tmp_path: Path) -> None:
    run = finished_run("a", DUE_MS, "n", args=b'{"month": "May"}')
    assert list(read_runs(written(tmp_path / "f", [run]))) == [run]


def test_a_merge_keeps_the_newest_copy_of_each_run(tmp_path: Path) -> None:
    rng = random.Random(1)
    runs = [finished_run(f"j{job}", DUE_MS + tick, retries=1) for job in range(10) for tick in range(40)]
    parts: list[list[Run]] = [[] for _ in range(5)]
    for run in runs:
        copies = [run, run, replace(run, state=RunState.DEAD, retries=0)][: rng.randint(1, 3)]
        for part, copy in zip(rng.sample(parts[1:], 3), copies, strict=False):
            part.append(copy)
    sources = [written(tmp_path / str(number), part) for number, part in enumerate(parts)]
    with sources[1].open("rb") as opened:
        assert merge_files([sources[0], opened, *sources[2:]], tmp_path / "merged") == len(runs)
    assert list(read_runs(tmp_path / "merged")) == runs


def test_large_runs_make_smaller_row_groups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "GROUP_BYTES_MAX", 10_000)
    runs = [finished_run("a", DUE_MS + tick, reason="x" * (20_000 if tick == 7 else 2000)) for tick in range(20)]
    metadata = pq.read_metadata(written(tmp_path / "f", runs))
    assert max(metadata.row_group(number).num_rows for number in range(metadata.num_row_groups)) <= 4
    assert list(read_runs(tmp_path / "f")) == runs


def test_the_index_finds_every_job_and_rules_out_most_others(tmp_path: Path) -> None:
    path = written(tmp_path / "f", [finished_run(f"j{job:04}", DUE_MS) for job in range(0, 1000, 2)])
    with path.open("rb") as file:
        found = [[group.number for group in find_groups(file, Selection(job_id=f"j{job:04}"))] for job in range(1000)]
    assert found[::2] == [[row // 50] for row in range(500)]
    assert sum(map(len, found[1::2])) < 40


def test_the_index_rules_out_teams_and_nodes_unless_it_predates_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs = [finished_run(f"j{job:03}", DUE_MS) for job in range(100)]
    runs[70] = replace(runs[70], team="blue", attempts=(FAILED, *runs[70].attempts))

    def groups(path: Path) -> list[list[int]]:
        with path.open("rb") as file:
            selections = Selection(team="blue"), Selection(node="n2"), Selection(job_ids=("j001", "j0705"))
            return [[group.number for group in find_groups(file, selection)] for selection in selections]

    assert groups(written(tmp_path / "new", runs)) == [[1], [1], [0]]
    monkeypatch.setattr(job_index, "RowGroup", lambda *fields: fields[:-1])  # as release 0.3.0 wrote it
    assert groups(written(tmp_path / "old", runs)) == [[0, 1], [0, 1], [0]]


def test_damage_to_the_index_never_hides_a_job(tmp_path: Path) -> None:
    data = written(tmp_path / "f", [finished_run("a", DUE_MS)]).read_bytes()
    end = data.index(b"HJI1") + 4
    for position in [*range(end - 80, end), *range(len(data) - 8, len(data))]:
        (tmp_path / "f").write_bytes(data[:position] + bytes([data[position] ^ 0xFF]) + data[position + 1 :])
        with (tmp_path / "f").open("rb") as file:
            try:
                assert find_groups(file, Selection(job_id="a"))
            except ValueError:
                continue


def test_runs_are_counted_by_job_and_filtered_in_file_order(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "GROUP_ROWS_MIN", 16)
    runs = [finished_run(f"job{job:02}", DUE_MS + tick) for job in range(30) for tick in range(job + 1)]
    source = written(tmp_path / "all", runs)
    job_ids = [job_id for counts in files.job_counts(source) for job_id, count in counts for _ in range(count)]
    assert job_ids == [run.job_id for run in runs]
    kept = [run for run in runs if run.job_id.endswith("7")]
    assert files.filter_file(source, tmp_path / "kept", bytes(run in kept for run in runs)) == len(kept)
    assert list(read_runs(tmp_path / "kept")) == kept
