"""Tests of the shared history queries."""

from dataclasses import replace

from chaos.history.queries import latest_state, runs_of
from statemachine.model.records import RunKind
from tests.support.chaos.histories import GOOD, JOB, run, state


def test_latest_state_is_the_most_advanced_replica_or_empty() -> None:
    behind, ahead = (state([run(2)], node=node, applied_index=index) for node, index in (("n1", 7), ("n2", 9)))
    assert latest_state(replace(GOOD, states=[ahead, behind])) is ahead
    nothing = latest_state(replace(GOOD, states=[]))
    assert not nothing.runs and not nothing.jobs


def test_runs_of_a_job_include_every_kind() -> None:
    runs = [run(2), run(4, kind=RunKind.MANUAL), run(6, job_id="another")]
    assert runs_of(state(runs), JOB) == runs[:2]
