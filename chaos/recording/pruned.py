"""An archive of the runs and jobs that retention deletes, so that checkers see every record that ever existed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from chaos.history.events import FinalState, Pruned, Truth
from raftlog.base.interface import Applied, Proposal
from statemachine.machine import Machine
from statemachine.model.records import Job, Run
from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from statemachine.protocol.codec import decode_command, decode_event
from statemachine.queries.read_view import ReadView

TAG = b"prune_runs"
"""Bytes that occur in every encoded prune command. Searching for them avoids decoding the other commands."""


class PrunedRecords:
    """Pruned records as they were just before deletion. All replicas share one archive."""

    def __init__(self) -> None:
        self._runs: dict[str, Run] = {}
        self._jobs: dict[str, Job] = {}

    def save(self, machine: Machine, transaction: Any, proposal: Proposal | None) -> None:
        """Save the records that a proposal may prune. Call it before the proposal is applied."""
        for content in () if proposal is None else proposal.commands:
            command = decode_command(content) if TAG in content else None
            if isinstance(command, c.PruneRuns):
                state = machine.wrap(transaction)
                view = ReadView(state, state.tables)
                for item in command.items:
                    self._save_item(view, item)

    def _save_item(self, view: ReadView, item: c.PruneItem) -> None:
        job = view.job(item.job_id)
        if job is not None and job.deleted_ms is not None:
            self._jobs[job.job_id] = job
        for run_id in item.run_ids:
            run = view.run(run_id)
            if run is not None:
                self._runs[run_id] = run

    def events(self, index: int, at_s: float, applied: Applied) -> Sequence[Truth]:
        """Return a Pruned event for each run that an entry deleted."""
        events = [decode_event(event.body) for event in applied.events]
        pruned = {run_id: None for event in events if isinstance(event, ev.RunsPruned) for run_id, _ in event.runs}
        return [Pruned(index=index, at_s=at_s, run_id=one, job_id=self._runs[one].job_id) for one in pruned]

    def restore_into(self, state: FinalState, pruned: Sequence[str]) -> FinalState:
        """Return the final state with the pruned runs and jobs added back."""
        runs = {run_id: self._runs[run_id] for run_id in pruned if run_id not in state.runs}
        jobs = {job_id: job for job_id, job in self._jobs.items() if job_id not in state.jobs}
        pruned_ids = (*runs, *jobs)
        return replace(state, runs={**runs, **state.runs}, jobs={**jobs, **state.jobs}, pruned_ids=pruned_ids)
