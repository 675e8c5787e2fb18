"""The last record of each run, reduced to what retention depends on."""

from dataclasses import dataclass

from chaos.history.events import FinalState
from chaos.history.queries import parent_id_of
from statemachine.model.records import FINAL_STATES, Run, RunKind


@dataclass(frozen=True, kw_only=True, slots=True)
class StoredRun:
    run_id: str
    job_id: str
    state: str
    is_final: bool
    is_scheduled: bool
    is_node_run: bool
    due_ms: int
    created_ms: int
    ended_ms: int
    """The time from which its age counts: its end, but not before its last tick."""
    order: tuple[int, str]
    """Its place in the job's history. A backfill run follows the run of the same tick. A node run has its parent's."""


def stored_runs(state: FinalState) -> dict[str, StoredRun]:
    """Return every run by its ID, including those that were archived or pruned."""
    return {run_id: _reduced(run) for run_id, run in state.runs.items()}


def _reduced(run: Run) -> StoredRun:
    is_node_run = run.kind is RunKind.NODE
    return StoredRun(
        run_id=run.run_id,
        job_id=run.job_id,
        state=run.state.value,
        is_final=run.state in FINAL_STATES,
        is_scheduled=run.kind is RunKind.SCHEDULED,
        is_node_run=is_node_run,
        due_ms=run.due_ms,
        created_ms=run.created_ms,
        ended_ms=max(run.finished_ms or 0, run.until_ms or run.due_ms),
        order=(run.due_ms, parent_id_of(run.run_id) if is_node_run else run.run_id),
    )
