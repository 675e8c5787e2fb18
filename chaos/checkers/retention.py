"""Checkers for run history: pruned runs stay deleted, and runs are archived only in durable files."""

from collections.abc import Iterator, Mapping
from operator import attrgetter

from chaos.history.allowances import MAINTENANCE_S
from chaos.history.events import Archived, Claimed, FileListed, FinalState, History, Pruned, Violation
from statemachine.model.records import FINAL_STATES, Run

_outcome = attrgetter("state", "reason", "token", "attempt", "attempts", "finished_ms", "job_version", "count")


def pruned_runs_stay_deleted(history: History) -> Iterator[Violation]:
    """Check that a pruned run is absent from every node and is never dispatched again."""
    pruned: dict[str, int] = {}
    for entry in history.truth:
        if isinstance(entry, Pruned):
            pruned[entry.run_id] = entry.index
        elif isinstance(entry, Claimed) and entry.run_id in pruned:
            message = f"run {entry.run_id} was dispatched at index {entry.index}, but pruned at {pruned[entry.run_id]}"
            yield Violation("retention", message)
    for state in history.states:
        for run_id in _present(state).keys() & pruned.keys():
            if pruned[run_id] <= state.applied_index:
                message = f"{state.node}: run {run_id} still exists, but was pruned at index {pruned[run_id]}"
                yield Violation("retention", message)


def _present(state: FinalState) -> Mapping[str, Run]:
    """Return the runs that have not been pruned."""
    pruned = set(state.pruned_ids)
    return {run_id: run for run_id, run in state.runs.items() if run_id not in pruned}


def archived_runs_are_kept(history: History) -> Iterator[Violation]:
    """Check that every run that left the database was finished, and is still in the history, unchanged or redriven."""
    for entry in history.truth:
        if not isinstance(entry, Archived):
            continue
        run = entry.run
        if run.state not in FINAL_STATES:
            yield Violation("history", f"run {run.run_id} was archived while it was {run.state.value}")
        for state in history.states:
            if state.applied_index < entry.index or run.job_id not in state.jobs:
                continue
            found = state.runs.get(run.run_id)
            if found is None:
                yield Violation("history", f"{state.node}: run {run.run_id} was archived at {entry.at_s:.3f} and lost")
            elif found.retries <= run.retries and _outcome(found) != _outcome(run):
                yield Violation("history", f"{state.node}: run {run.run_id} changed after it was archived")


def files_are_durable(history: History) -> Iterator[Violation]:
    """Check that a majority of the members had a file when it was listed. Only the simulator counts the copies."""
    members = sum(node not in history.workers for node in history.tags)
    for entry in history.truth:
        if isinstance(entry, FileListed) and entry.copies is not None and entry.copies <= members // 2:
            message = f"{entry.path} was listed at {entry.at_s:.3f} with copies on {entry.copies} of {members} members"
            yield Violation("history", message)


def members_have_all_files(history: History) -> Iterator[Violation]:
    """Check that every node has fetched every file, once the cluster has been healthy for 15 s."""
    listed_s = {entry.path: entry.at_s for entry in history.truth if isinstance(entry, FileListed)}
    healthy_s = max(history.healed_s, history.caught_up_s or history.end_s)
    for state in history.states:
        for path in state.missing_files:
            if max(listed_s.get(path, 0.0), healthy_s) + MAINTENANCE_S < history.end_s:
                yield Violation("history", f"{state.node} still lacks the history file {path}")
