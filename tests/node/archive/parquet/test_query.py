"""Searching history files, compared with filtering a list."""

import random
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from node.archive.parquet import files as parquet
from node.archive.parquet.query import Query
from node.archive.selection import END, FIRST, Selection, bound_at
from statemachine.history.retention import ended_ms
from statemachine.model.history_files import HistoryFile
from statemachine.model.records import Run, RunState
from tests.support.marks import long_cases
from tests.support.node.history import finished_run, write_history_file

DEAD, SKIPPED, SUCCEEDED = RunState.DEAD, RunState.SKIPPED, RunState.SUCCEEDED
TEAM_OF = {"a": "red", "a0": "red", "b": "blue"}


class Archive:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.files: list[HistoryFile] = []
        self.opened = 0

    def add(self, runs: list[Run]) -> None:
        self.files.append(write_history_file(self.folder, len(self.files), runs))

    def query(self, bytes_max: int = 10**6, is_out_of_time: Callable[[int], bool] = lambda _: False) -> Query:
        def open_file(file: HistoryFile):
            self.opened += 1
            return (self.folder / file.path).open("rb")

        return Query(self.files, open_file, bytes_max=bytes_max, is_out_of_time=is_out_of_time)


def fill(archive: Archive, rng: random.Random) -> list[Run]:
    """Write files with overlapping ranges, repeated runs and redriven runs. Return the newest copies, newest first."""
    parts: list[list[Run]] = [[] for _ in range(8)]
    runs = []
    for due_ms, job_id, nonce in [(due, job, nonce) for due in range(24) for job in TEAM_OF for nonce in ("", "x")]:
        if rng.random() < 0.3:
            continue
        state, retries = rng.choice([DEAD, SKIPPED, SUCCEEDED]), rng.randrange(2)
        fields = {"team": TEAM_OF[job_id], "until_ms": rng.choice([None, None, due_ms + 50])}
        runs.append(finished_run(job_id, due_ms, nonce, state=state, retries=retries, **fields))
        older = finished_run(job_id, due_ms, nonce, state=DEAD, finished_ms=due_ms + 9, **fields)
        nearby = rng.sample([parts[due_ms // 4], parts[due_ms // 4 + 1], parts[-1]], 2)
        nearby[0].append(runs[-1])
        if rng.random() < 0.5:
            nearby[1].append(older if retries else runs[-1])
    for part in parts:
        archive.add(part)
    return sorted(runs, key=lambda run: run.run_id, reverse=True)


def is_selected(run: Run, selection: Selection) -> bool:
    return (
        selection.job_id in (None, run.job_id)
        and selection.team in (None, run.team)
        and run.state in (selection.states or RunState)
        and selection.from_id <= run.run_id < selection.before_id
        and ended_ms(run) >= selection.ended_from_ms
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *long_cases(1, 2)])
def test_paging_returns_each_selected_run_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(parquet, "GROUP_ROWS", 16)
    rng, archive = random.Random(seed), Archive(tmp_path)
    runs = fill(archive, rng)
    selections = [Selection(team=team, states=frozenset({DEAD})) for team in (None, "red")] + [
        Selection(job_id=rng.choice(list(TEAM_OF)), states=frozenset(states))
        for states in ([], [], [DEAD], [SUCCEEDED], [DEAD, SKIPPED])
    ]
    for selection in selections:
        selection = replace(
            selection,
            from_id=rng.choice([FIRST, bound_at(5)]),
            before_id=rng.choice([END, bound_at(20), runs[9].run_id]),
            ended_from_ms=rng.choice([0, 40]),
        )
        query = archive.query(rng.choice([500, 10**6]), rng.choice([lambda _: False, lambda _: True]))
        found, before_id, limit = [], selection.before_id, rng.choice([2, 7, 100])
        while before_id is not None:
            page, cut_at = query.newest(replace(selection, before_id=before_id), limit)
            assert len(page) <= limit
            assert cut_at is None or cut_at < before_id
            found, before_id = found + page, cut_at
        assert found == [run for run in runs if is_selected(run, selection)]


def test_a_search_is_bounded_by_count_size_and_time(tmp_path: Path) -> None:
    archive, selection = Archive(tmp_path), Selection(job_id="a")
    for start in range(0, 100, 10):
        archive.add([finished_run("a", due_ms) for due_ms in range(start, start + 10)])
    assert (len(archive.query().newest(selection, 15).runs), archive.opened) == (15, 2)
    assert len(archive.query(bytes_max=1).newest(selection, 15).runs) == 1
    assert archive.query(is_out_of_time=lambda _: True).newest(selection, 15) == ([], bound_at(100))


def test_a_damaged_page_is_an_error(tmp_path: Path) -> None:
    archive = Archive(tmp_path)
    archive.add([finished_run("a", 1, team="the-team")])
    path = tmp_path / archive.files[0].path
    path.write_bytes(path.read_bytes().replace(b"the-team", b"one-team"))
    with pytest.raises(OSError, match="CRC"):
        archive.query().newest(Selection(job_id="a"), 1)
