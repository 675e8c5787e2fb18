"""Checkers for the history archive: a run leaves the database only for a file that survives the loss of a node."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

from chaos.history.events import Archived, FileListed, History, Violation
from statemachine.model.records import FINAL_STATES

FETCH_S = 15.0
"""Time for a node of a healthy cluster to fetch a file."""
_outcome = attrgetter("state", "reason", "token", "attempt", "attempts", "finished_ms", "job_version", "count")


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
    """Check that every node has fetched every file, once the cluster has been healthy for FETCH_S."""
    listed_s = {entry.path: entry.at_s for entry in history.truth if isinstance(entry, FileListed)}
    healthy_s = max(history.healed_s, history.caught_up_s or history.end_s)
    for state in history.states:
        for path in state.missing_files:
            if max(listed_s.get(path, 0.0), healthy_s) + FETCH_S < history.end_s:
                yield Violation("history", f"{state.node} still lacks the history file {path}")
