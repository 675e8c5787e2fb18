"""Checkers for the dead list, and for the indexes that list jobs by health and label."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.history.events import Archived, FinalState, History, Operation, Redriven, Violation
from statemachine.model.records import Run


def indexes_match_records(history: History) -> Iterator[Violation]:
    """Check that the indexes by health and label, and the counts of the dead list, agree with a scan of the records."""
    for state in history.states:
        for query, (indexed, scanned) in state.index_answers.items():
            if indexed != scanned:
                yield Violation(
                    "indexes", f"{state.node}: the index answers {query} with {indexed}, a scan with {scanned}"
                )


def dismissals_are_durable(history: History) -> Iterator[Violation]:
    """Check that a run whose dismissal was acknowledged is not in the dead list, unless it has been redriven since."""
    redriven_s = {entry.run_id: entry.at_s for entry in history.truth if isinstance(entry, Redriven)}
    # A bulk dismissal keeps an archived run that shares a slice with a later one.
    archived = {entry.run.run_id for entry in history.truth if isinstance(entry, Archived)}
    for operation in _dismissals(history, "ok"):
        for state in history.states:
            for run in _dead_runs(state, is_listed=True):
                if operation.kind == "dismiss":
                    is_exempt = redriven_s.get(run.run_id, 0.0) >= operation.invoked_s
                else:
                    is_exempt = run.run_id in archived
                if _selects(operation, run) and not is_exempt:
                    message = f"{state.node}: run {run.run_id} is listed, but was dismissed at {operation.ended_s:.3f}"
                    yield Violation("durability", message)


def no_unrequested_dismissals(history: History) -> Iterator[Violation]:
    """Check that a dead run is in the dead list, unless a request may have dismissed it or it may have expired."""
    requests = _dismissals(history, "ok", "info")
    for state in history.states:
        for run in _dead_runs(state, is_listed=False):
            job = state.jobs.get(run.job_id)
            may_expire = job is not None and (job.keep_runs, job.keep_days) != (None, None)
            if not may_expire and not any(_selects(one, run) for one in requests):
                yield Violation("indexes", f"{state.node}: dead run {run.run_id} is not listed, but was not dismissed")


def _dead_runs(state: FinalState, *, is_listed: bool) -> list[Run]:
    return [run for run in state.runs.values() if state.dead_list.get(run.run_id) is is_listed]


def _dismissals(history: History, *results: str) -> list[Operation]:
    return [one for one in history.operations if one.kind in ("dismiss", "dismiss_dead") and one.result in results]


def _selects(operation: Operation, run: Run) -> bool:
    if operation.as_of is None:
        return operation.subject == run.run_id
    return operation.subject == run.job_id and (run.death is None or run.death.stamp <= operation.as_of)
