"""Explanations of runs that wait on their node, in virtual time."""

from contextlib import closing

import pytest

from node.base.clock import instant
from statemachine.model.records import RunState
from tests.support.node.explanations import ExplainedCluster, finding
from tests.support.node.memory_cluster import EPOCH_MS

pytestmark = pytest.mark.slow


def test_a_call_that_waits_on_a_full_node_names_the_slots(tmp_path, monkeypatch):
    monkeypatch.setattr("node.runner.runner.BURST_STARTS", 2)  # A node keeps a backlog of this size.
    with closing(ExplainedCluster(tmp_path, 1, slots=1)) as cluster:
        cluster.run(3)
        due = {"schedule": None, "run_at": instant(EPOCH_MS + 10_000)}
        jobs = [cluster.create(f"job-{number}", takes_s=300, **due) for number in range(5)]
        cluster.run(18)
        waiting = next(job for job in jobs if cluster.runs(job)[0].state is RunState.CLAIMED)
        found = finding(cluster.explain(waiting), "waiting")
    assert "target" in found.message and "slots" in found.message
    assert "--slots" in found.remedy
