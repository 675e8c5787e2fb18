"""The ticks that fall due while all members are stopped for a conversion run afterwards, whatever their grace."""

from contextlib import closing
from datetime import datetime

import pytest

from node.service.tokens import TokenRequest
from statemachine.cluster.pause import begin_downtime
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget
from tests.support.marks import long_cases
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster

pytestmark = pytest.mark.slow
EVERY_S = 2


def missed_ticks(root, *, is_conversion, downtime_s=30, late_s=0, **fields):
    """Stop all members, of which n2 returns `late_s` after the others. Return the ticks that a node did not attempt."""
    request = JobRequest(
        name="job", target=HttpTarget(url="http://target/10"), schedule=f"@every {EVERY_S}s", max_retries=0, **fields
    )
    with closing(MemoryCluster(root)) as cluster:
        cluster.run(2)
        token = cluster.call(lambda service: service.tokens.create(TokenRequest(name="w1", role="worker")))
        cluster.start_worker("w1", token.token.token_id)
        cluster.call(lambda service: service.jobs.create(request))
        cluster.run(5.3)
        for name in cluster.nodes:
            cluster.crash(name, downtime_s=downtime_s + (late_s if name == "n2" else 0))
        if is_conversion:
            with cluster.machine.begin(write=True) as state:
                begin_downtime(state, state.tables)
        cluster.run(downtime_s + late_s + 30)
        attempts = [one for one in cluster.attempts if one.node == "n2" or not fields.get("all_nodes")]
        due_s = {round(datetime.fromisoformat(one.due_at).timestamp() - EPOCH_MS / 1000) for one in attempts}
        return set(range(min(due_s), int(cluster.now_s) - EVERY_S, EVERY_S)) - due_s


@pytest.mark.parametrize(
    "fields",
    [
        {"overlap_policy": "allow"},
        {"overlap_policy": "queue_all", "lease_s": 10},
        {"overlap_policy": "allow", "all_nodes": True},
        {"overlap_policy": "allow", "run_on": {"host": "n2"}},
        *long_cases(
            {"overlap_policy": "allow", "misfire_policy": "run_once"},
            {"overlap_policy": "allow", "misfire_policy": "catch_up"},
            {"overlap_policy": "allow", "run_on": {"host": "w1"}},
            {"overlap_policy": "allow", "jitter_s": 1.5},
        ),
    ],
    ids=str,
)
def test_no_tick_is_missed(tmp_path, fields):
    assert missed_ticks(tmp_path, is_conversion=True, late_s=10, misfire_grace_s=2, **fields) == set()


def test_ordinary_outage_misses_them(tmp_path):
    assert len(missed_ticks(tmp_path, is_conversion=False, misfire_grace_s=2, overlap_policy="allow")) > 10


@pytest.mark.parametrize("misfire_policy", ["skip", "run_once"])
def test_ticks_of_a_job_that_was_paused_meanwhile_follow_its_misfire_policy(tmp_path, misfire_policy):
    request = JobRequest(
        name="job",
        target=HttpTarget(url="http://target/10"),
        schedule=f"@every {EVERY_S}s",
        misfire_policy=misfire_policy,
        misfire_grace_s=2,
    )
    with closing(MemoryCluster(tmp_path)) as cluster:
        cluster.run(2)
        job_id = cluster.call(lambda service: service.jobs.create(request)).job_id
        cluster.call(lambda service: service.jobs.pause(job_id))
        for name in cluster.nodes:
            cluster.crash(name, downtime_s=20)
        with cluster.machine.begin(write=True) as state:
            begin_downtime(state, state.tables)
        cluster.run(40)
        resumed = cluster.call(lambda service: service.jobs.resume(job_id, since="paused_at"))
        cluster.run(10)
        assert resumed.dropped_runs > 10
        assert abs(len(cluster.attempts) + resumed.dropped_runs - 50 // EVERY_S) <= 2
