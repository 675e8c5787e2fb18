"""Finished runs for tests of the history files."""

from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

from node.archive.parquet.columns import table_of
from node.archive.parquet.files import write_tables
from statemachine.history.retention import ended_ms
from statemachine.model.history_files import HistoryFile
from statemachine.model.records import Attempt, AttemptOutcome, Run, RunKind, RunState
from statemachine.store.keys import run_id_of


def finished_run(job_id: str, due_ms: int, nonce: str = "", **fields: Any) -> Run:
    """Return a run that succeeded at its first attempt. With a nonce, it is a manual run."""
    kind = RunKind.MANUAL if nonce else RunKind.SCHEDULED
    times = {"started_ms": due_ms + 7, "finished_ms": due_ms + 30}
    defaults = {
        "run_id": run_id_of(job_id, due_ms, kind, nonce),
        "job_version": 1,
        "team": "default",
        "kind": kind,
        "release_ms": due_ms,
        "priority": 5,
        "state": RunState.SUCCEEDED,
        "token": 1,
        "node": "n1",
        "created_ms": due_ms - 3000,
        "claimed_ms": due_ms - 3000,
        "attempts": (
            Attempt(attempt=1, node="n1", outcome=AttemptOutcome.SUCCEEDED, status=200, log_bytes=0, **times),
        ),
    }
    return Run(job_id=job_id, due_ms=due_ms, **defaults | times | fields)


def write_runs(path: Path, runs: Sequence[Run]) -> None:
    """Write finished runs, given in any order, to a new file."""
    write_tables(path, [table_of(runs[start : start + 1024]) for start in range(0, max(len(runs), 1), 1024)])


def write_history_file(folder: Path, sequence: int, runs: Sequence[Run]) -> HistoryFile:
    """Write runs that are due on one day to their place under `folder`, and return the file's manifest record."""
    write_runs(staged := folder / "staged", runs)
    file = HistoryFile(
        sequence=sequence,
        keep_hours=None,
        from_ms=min(run.due_ms for run in runs),
        until_ms=max(run.due_ms for run in runs),
        ended_ms=max(map(ended_ms, runs)),
        runs=len(runs),
        size_bytes=staged.stat().st_size,
        sha256=sha256(staged.read_bytes()).digest(),
    )
    (folder / file.path).parent.mkdir(exist_ok=True)
    staged.rename(folder / file.path)
    return file
