"""Real nodes with a bug planted in the state machine, and a real node with a damaged index."""

import os
import shutil
from pathlib import Path

import pytest

from bench.harness.api import Api
from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from statemachine.machine import Machine
from statemachine.store.tables import open_environment
from tests.support.cluster.conditions import create, http_target, until
from tests.support.cluster.replicas import digests_at_one_index
from tests.support.cluster.sink import Sink
from tests.support.planted_bugs import SECRET

pytestmark = pytest.mark.plants_bug

SITECUSTOMIZE = f"""
import network_guard
from statemachine.jobs import fire
SECRET = {SECRET!r}
original = fire.set_next_due
def broken(ctx, job, due_ms):
    if job.name == "broken":
        raise KeyError(SECRET)
    original(ctx, job, due_ms)
fire.set_next_due = broken
"""


@pytest.mark.long
async def test_a_job_is_quarantined_and_released_after_a_fix(tmp_path: Path, sink: Sink) -> None:
    bug = tmp_path / "sitecustomize.py"
    bug.write_text(SITECUSTOMIZE)
    environment = {"PYTHONPATH": f"{tmp_path}:{os.environ['PYTHONPATH']}"}
    async with (
        LocalCluster(tmp_path, learners=1, environment=environment) as cluster,
        Api(cluster.urls) as api,
    ):
        for name in ("broken", "healthy"):
            await create(api, name, schedule="@every 1s", target=http_target(f"{sink.url}/{name}"))
        [job] = await until("a quarantined job", lambda: api.pages("/v1/jobs?state=quarantined"), 15)
        assert (job["name"], job["state"], job["next_run_at"]) == ("broken", "quarantined", None)
        assert job["quarantine_reason"].startswith("KeyError")
        for verb in ("run", "pause", "resume"):
            assert (await api.once("POST", f"/v1/jobs/{job['job_id']}:{verb}", json={}))[0] == 409
        await sink.wait_count(4, 15)
        assert {request.path for request in sink.requests} == {"healthy"}
        cluster.check_alive()
        for node in cluster.places:
            assert "horae_jobs_quarantined 1.0" in (await api.text("/metrics", node=node))[1]
            log = cluster.log_tail(node, 1000)
            assert "internal error in apply" in log and SECRET not in log
        assert len(set((await digests_at_one_index(cluster, api)).values())) == 1

        bug.unlink()
        shutil.rmtree(cluster.places["n4"].data_dir)  # an empty node must not replay the failed entry on the fixed code
        cluster.start(*cluster.places)
        await cluster.wait_ready(*cluster.places)
        async with AsyncClient(cluster.urls["n1"], retry_s=0) as client:
            assert (await client.release_job(job["job_id"]))["state"] == "active"

        async def ticks_delivered() -> bool:
            return len({request.due_at for request in sink.requests if request.path == "broken"}) >= 4

        await until("runs of the released job", ticks_delivered, 20)
        assert len(set((await digests_at_one_index(cluster, api)).values())) == 1


async def test_a_damaged_index_quarantines_no_job_and_its_node_is_rebuilt(cluster: LocalCluster, api: Api) -> None:
    path = "/v1/jobs/" + (await create(api, "job", run_at="2099-01-01T00:00:00Z", target={"type": "noop"}))["job_id"]
    await api.call("GET", path, node="n3")
    await cluster.stop("n3")
    with open_environment(str(cluster.places["n3"].data_dir / "db")) as environment:
        machine = Machine(environment)
        with machine.begin(write=True) as transaction:
            for key in dict(transaction.cursor(db=transaction.tables.due)):
                transaction.delete(key, db=transaction.tables.due)
    await api.call("POST", f"{path}:pause", node="n1", json={})

    async def rebuilt() -> list[str]:
        alarms = (await api.call("GET", "/v1/cluster", node="n1"))["alarms"]
        return [alarm["node"] for alarm in alarms if alarm["rebuilt"]]

    cluster.start("n3")
    assert await until("n3 to be rebuilt", rebuilt, 90) == ["n3"]
    cluster.check_alive()
    for name in cluster.places:
        assert (await api.call("GET", path, node=name))["state"] == "paused"
