"""Members are added and removed while a cluster works, as docs/members.md tells it."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from bench.harness.api import Api, Json, Refused
from bench.harness.local_cluster import LocalCluster
from tests.cluster.operations.test_backup import horae
from tests.support.cluster.conditions import api_time, create, leader_of, runs_of, until

PATH = "/v1/cluster/members"
DAILY = {"schedule": "@every 1d", "target": {"type": "noop"}}


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path, learners=1, workers=1) as started:
        yield started


async def test_a_leader_is_replaced_by_a_new_node_and_no_tick_is_lost(cluster: LocalCluster, api: Api) -> None:
    job = await create(api, "beat", schedule="@every 1s", target={"type": "noop"})
    assert (await roles(api))["n4"] == "learner"
    await slips_are_refused(cluster, api)

    assert await ordered(cluster, "add", "n4", "--raft", cluster.places["n4"].raft) == ["n1", "n2", "n3", "n4"]
    former = await leader_of(api)
    members = await ordered(cluster, "remove", former)
    assert {*members} == {"n1", "n2", "n3", "n4"} - {former}
    assert await ordered(cluster, "remove", former) == members
    await cluster.stop(former)

    # All start again with the peers of before. Of the founders one is left: there is no majority without the new one.
    await cluster.kill(*members)
    cluster.start(*members[1:])
    await api.call("POST", "/v1/cluster:transfer", node="n4", json={"to": "n4"})
    await api.call("POST", "/v1/jobs", node="w1", json={"name": "by-the-worker", "idempotency_key": "k", **DAILY})
    assert former not in await roles(api)
    with pytest.raises(Refused, match=f"no quorum without {members[0]}"):
        await api.call("DELETE", f"{PATH}?node={members[1]}")

    end_s = int(time.time())
    runs = await until("every tick has run", lambda: all_succeeded(api, job, end_s), 40)
    assert [run["due_at"] for run in runs] == [api_time(second) for second in range(end_s - len(runs), end_s)]
    assert runs[0]["due_at"] == job["next_run_at"]
    changes = {one["verb"] for one in await api.pages("/v1/audit")}
    assert {"add_member", "remove_member"} <= changes


async def slips_are_refused(cluster: LocalCluster, api: Api) -> None:
    for node, remedy in (("n9", "horae serve"), ("w1", "without --worker"), ("n4", cluster.places["n4"].raft)):
        with pytest.raises(Refused, match=f"409.*{remedy}"):
            await api.call("POST", PATH, json={"node": node, "raft": "127.0.0.1:1"})
    assert (await api.once("POST", PATH, json={"node": "n4"}))[0] == 422
    assert (await api.once("DELETE", PATH))[0] == 400
    with pytest.raises(Refused, match=r"404.*the members are n1, n2, n3"):
        await api.call("DELETE", f"{PATH}?node=n9")


async def ordered(cluster: LocalCluster, *words: str) -> list[str]:
    """By the command, through a node that never leads."""
    code, output = await horae("cluster", *words, "--server", cluster.urls["w1"])
    assert code == 0, output
    return list(json.loads(output)["members"])


async def roles(api: Api) -> dict[str, str]:
    return {node["node"]: node["role"] for node in (await api.call("GET", "/v1/cluster"))["nodes"]}


async def all_succeeded(api: Api, job: Json, end_s: int) -> list[Json] | None:
    runs = await runs_of(api, job["job_id"])
    past = [run for run in runs if run["due_at"] < api_time(end_s)]
    return past if len(past) < len(runs) and all(run["state"] == "succeeded" for run in past) else None
