"""Adding and removing members of a running cluster, as described in docs/runbooks/members.md."""

import json
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from bench.harness.api import Api, Json, Refused
from node.launcher.cluster import LocalCluster
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import api_time, create, leader_of, runs_of, until

PATH = "/v1/cluster/members"
DAILY = {"schedule": "@every 1d", "target": {"type": "noop"}}


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path, learners=2) as started:
        yield started


async def test_replacing_the_leader_with_a_new_node_loses_no_tick(cluster: LocalCluster, api: Api) -> None:
    job = await create(api, "beat", schedule="@every 1s", target={"type": "noop"})
    assert (await roles(api))["n4"] == "learner"
    await check_invalid_changes_are_rejected(cluster, api)

    assert await change_members(cluster, "add", "n4", "--raft", cluster.places["n4"].raft) == ["n1", "n2", "n3", "n4"]
    former = await leader_of(api)
    members = await change_members(cluster, "remove", former)
    assert {*members} == {"n1", "n2", "n3", "n4"} - {former}
    assert await change_members(cluster, "remove", former) == members
    await cluster.stop(former)

    # Restart with the original --peers. Only one initial member runs, so a quorum needs the new member.
    await cluster.kill(*members)
    cluster.start(*members[1:])
    await api.call("POST", "/v1/cluster:transfer", node="n4", json={"to": "n4"})
    await api.call("POST", "/v1/jobs", node="n5", json={"name": "by-a-learner", "idempotency_key": "k", **DAILY})
    assert former not in await roles(api)
    with pytest.raises(Refused, match=f"409.*quorum.*{members[0]}"):
        await api.call("DELETE", f"{PATH}?node={members[1]}")

    end_s = int(time.time())
    runs = await until("every tick has run", lambda: all_succeeded(api, job, end_s), 40)
    assert [run["due_at"] for run in runs] == [api_time(second) for second in range(end_s - len(runs), end_s)]
    assert runs[0]["due_at"] == job["next_run_at"]
    changes = {one["action"] for one in await api.pages("/v1/audit") if one["outcome"] == "ok"}
    assert {"add_member", "remove_member"} <= changes


async def check_invalid_changes_are_rejected(cluster: LocalCluster, api: Api) -> None:
    for node, hint in (("n9", "horae serve"), ("n4", cluster.places["n4"].raft)):
        with pytest.raises(Refused, match=f"409.*{hint}"):
            await api.call("POST", PATH, json={"node": node, "raft": "127.0.0.1:1"})
    assert (await api.once("POST", PATH, json={"node": "n4"}))[0] == 422
    assert (await api.once("DELETE", PATH))[0] == 400
    with pytest.raises(Refused, match=r"404.*n1, n2, n3"):
        await api.call("DELETE", f"{PATH}?node=n9")


async def change_members(cluster: LocalCluster, *arguments: str) -> list[str]:
    """Run `horae cluster` through a learner, which is never the leader, and return the members."""
    code, output = await horae("cluster", *arguments, "--server", cluster.urls["n5"])
    assert code == 0, output
    return list(json.loads(output)["members"])


async def roles(api: Api) -> dict[str, str]:
    return {node["node"]: node["role"] for node in (await api.call("GET", "/v1/cluster"))["nodes"]}


async def all_succeeded(api: Api, job: Json, end_s: int) -> list[Json] | None:
    runs = await runs_of(api, job["job_id"])
    past = [run for run in runs if run["due_at"] < api_time(end_s)]
    return past if len(past) < len(runs) and all(run["state"] == "succeeded" for run in past) else None
