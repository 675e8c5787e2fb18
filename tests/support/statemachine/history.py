"""Sample records of the history archive."""

from typing import Any

from statemachine.model.history_files import HistoryFile
from statemachine.model.records import Run, RunKind, RunState
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS

DEAD_RUN = Run(
    run_id=run_id_of("A", 1),
    job_id="A",
    job_version=1,
    team="t",
    kind=RunKind.SCHEDULED,
    due_ms=1,
    release_ms=1,
    priority=5,
    state=RunState.DEAD,
    created_ms=1,
    finished_ms=1,
)


def a_file(sequence: int = 0, from_ms: int = NOW_MS, **fields: Any) -> HistoryFile:
    usual = {"keep_hours": None, "until_ms": from_ms, "ended_ms": from_ms, "runs": 1, "size_bytes": 1}
    return HistoryFile(sequence=sequence, from_ms=from_ms, sha256=bytes(32), **(usual | fields))
