"""The overview's time series on real nodes."""

from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, create, until
from tests.support.cluster.replicas import digests_at_one_index

pytestmark = pytest.mark.long
RUNS = 30


async def test_every_node_has_the_same_series_after_a_restart_and_without_a_quorum(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path) as cluster, Api(cluster.urls) as api:
        for number in range(RUNS):
            fields: Json = {"team": f"team-{number % 2}", "schedule": RARE_SCHEDULE, "tz": "UTC"}
            job = await create(api, f"job-{number}", target={"type": "noop"}, **fields)
            await api.call("POST", f"/v1/jobs/{job['job_id']}:run", json={})

        async def succeeded(node: str, query: str = "") -> int:
            return int((await api.call("GET", f"/v1/overview?{query}", node=node))["total"]["succeeded"] or 0)

        async def is_counted() -> bool:
            return await succeeded("n1") >= RUNS

        await until("all runs are counted", is_counted, 30)
        for node in cluster.urls:
            assert (await succeeded(node), await succeeded(node, "team=team-1&period=24h")) == (RUNS, RUNS // 2)
        assert len(set((await digests_at_one_index(cluster, api)).values())) == 1

        await cluster.kill(*cluster.running)
        cluster.start("n1", "n2")
        await cluster.wait_ready("n1", "n2")
        assert await succeeded("n2") == RUNS
        await cluster.kill("n1")
        assert await succeeded("n2", "consistency=local") == RUNS
