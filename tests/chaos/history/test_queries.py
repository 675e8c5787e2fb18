"""Tests of the shared history queries."""

from __future__ import annotations

from dataclasses import replace

from chaos.history.events import Redriven
from chaos.history.queries import latest_state, redriven_runs, runs_of
from statemachine.model.records import RunKind
from tests.support.chaos.histories import GOOD, JOB, claimed, run, state


def test_latest_state_is_the_most_advanced_replica_or_empty() -> None:
    behind, ahead = (state([run(2)], node=node, applied_index=index) for node, index in (("n1", 7), ("n2", 9)))
    assert latest_state(replace(GOOD, states=[ahead, behind])) is ahead
    nothing = latest_state(replace(GOOD, states=[]))
    assert not nothing.runs and not nothing.jobs


def test_redriven_runs_come_from_the_log() -> None:
    again = Redriven(index=2, at_s=1.0, run_id=run(4).run_id)
    assert redriven_runs(replace(GOOD, truth=[claimed(2), again])) == {run(4).run_id}


def test_runs_of_a_job_include_every_kind() -> None:
    runs = [run(2), run(4, kind=RunKind.MANUAL), run(6, job_id="another")]
    assert runs_of(state(runs), JOB) == runs[:2]
