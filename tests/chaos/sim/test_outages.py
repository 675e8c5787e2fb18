"""Ticks that fall into a loss of the majority while clients keep writing, in a simulated cluster."""

from contextlib import closing, suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import pytest

from chaos.sim.cluster import SimulatedCluster
from chaos.sim.plan import Plan
from node.interface.errors import OutcomeUnknown, Unavailable
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget
from statemachine.queries.read_view import ReadView
from tests.support.marks import long_cases

pytestmark = pytest.mark.slow

TARGET = HttpTarget(url="http://sink.example/quick")


@pytest.mark.parametrize("downtime_s", [12, *long_cases(10, 40)])
@pytest.mark.parametrize("follower", ["wiped", *long_cases("down")])
def test_writes_do_not_hide_an_outage(tmp_path: Path, follower: str, downtime_s: int) -> None:
    """One follower is down. If the other is wiped, the leader stays in office but cannot commit."""
    plan = replace(Plan.draw(1, nodes=3, steps=0, faults=("kill",)), workers=1, has_learner=False, slots=32, ahead=32)
    with closing(SimulatedCluster(1, plan, tmp_path)) as cluster:
        loop = cluster.loop

        async def create(node: str, job: JobRequest) -> None:
            with suppress(Unavailable, OutcomeUnknown):
                await cluster.call_node(node, lambda api: api.jobs.create(job))

        for machine in (*cluster.nodes.values(), *cluster.workers.values()):
            machine.boot()
        loop.run_until(6)
        for name, run_on in {"anywhere": {}, "worker": {"gpu": "yes"}}.items():
            job = JobRequest(name=name, target=TARGET, schedule="@every 2s", misfire_grace_s=2, run_on=run_on)
            loop.create_task(create("n1", job))
        loop.run_until(13.7)

        leader, one, other = sorted(cluster.nodes.values(), key=lambda node: not node.is_leader)
        if follower == "wiped":
            one.replace_disk()
            loop.run_until(14.5)
        else:
            one.crash("test", downtime_s)
        other.crash("test", downtime_s)
        for number in range(downtime_s + 10):
            loop.create_task(create(leader.name, JobRequest(name=f"j{number}", target=TARGET, schedule="@every 100d")))
            loop.run_until(loop.time() + 1)
            if number == downtime_s - 2:
                assert leader.is_leader == (follower == "wiped")

        assert len(leader.read(ReadView.jobs)) > 6
        [outage] = leader.read(ReadView.outages)
        calls, epoch_s = cluster.world.recorder.calls, plan.epoch_ms / 1000

    assert downtime_s - 7 < (outage.until_ms - outage.since_ms) / 1000 < downtime_s + 5
    assert len({call.job_id for call in calls if call.at_s > 13 + downtime_s}) == 2
    first = [call for call in calls if call.token == 1]  # An attempt that may have begun is redelivered at any time.
    assert max(epoch_s + call.at_s - datetime.fromisoformat(call.due_at).timestamp() for call in first) < 7
