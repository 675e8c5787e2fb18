"""A drained node gives up its buckets and the leadership, and gets buckets again when the drain is undone."""

from __future__ import annotations

from bench.harness.api import Api
from horae_sdk import AsyncClient, Refused
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import until, wait_balanced


async def test_leader_can_be_drained_and_undrained(cluster: LocalCluster, api: Api) -> None:
    async with AsyncClient(",".join(cluster.urls.values()), retry_s=0) as client:
        leader = (await client.cluster())["leader"]
        node = await client.drain(node=leader)
        assert (node["draining"], node["buckets"]) == (True, 0)
        assert (await client.cluster())["leader"] != leader
        job = await client.create_job({"name": "a", "schedule": "@every 1s", "target": {"type": "noop"}})
        await until("other nodes run the job", lambda: has_runs(client, job["job_id"]), 30)
        runs = (await client.runs(job["job_id"]))["items"]
        assert leader not in {run["node"] for run in runs}
        others = [name for name in cluster.places if name != leader]
        await client.drain(node=others[0])
        try:
            await client.drain(node=others[1])
        except Refused as error:
            assert error.status == 409
        else:
            raise AssertionError("the last working node was drained")
        for name in (leader, others[0]):
            assert not (await client.drain(node=name, undo=True))["draining"]
        await wait_balanced(api)


async def has_runs(client: AsyncClient, job_id: str) -> bool:
    runs = (await client.runs(job_id))["items"]
    return sum(run["state"] == "succeeded" for run in runs) >= 3
