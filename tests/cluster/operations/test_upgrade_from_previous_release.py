"""A rolling upgrade from the previous release's real code to this one, while jobs run."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import AsyncIterator
from datetime import datetime
from importlib.metadata import version
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from statemachine.model.cluster_version import VERSION_MAX
from tests.support.cluster.conditions import RARE_SCHEDULE, create, final_runs_of, http_target, until
from tests.support.cluster.previous_release import PREVIOUS_RELEASE, check_out_previous_release
from tests.support.cluster.replicas import digests_at_one_index
from tests.support.cluster.sink import Sink
from tests.support.cluster.upgrades import THIS_BUILD, restart_on, wait_cluster_version
from tests.support.paths import ROOT

OVERLAP_POLICIES = ("allow", "skip", "queue_all")


@pytest.fixture
def previous(tmp_path: Path) -> dict[str, str]:
    return check_out_previous_release(tmp_path / "previous")


@pytest.fixture
async def cluster(tmp_path: Path, previous: dict[str, str]) -> AsyncIterator[LocalCluster]:
    cluster = LocalCluster(tmp_path)
    cluster.node_environments = dict.fromkeys(cluster.places, previous)
    async with cluster:
        yield cluster


def test_previous_release_is_the_one_before_this_in_the_changelog() -> None:
    releases = re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert releases[:2] == [version("horae"), PREVIOUS_RELEASE]


async def test_rolling_upgrade_keeps_every_job_and_tick(
    cluster: LocalCluster, api: Api, sink: Sink, previous: dict[str, str]
) -> None:
    assert await releases_of(api) == {PREVIOUS_RELEASE: 3}
    often = {"schedule": "@every 1s", "target": http_target(sink.url), "misfire_grace_s": 600}
    beats = {
        policy: (await create(api, policy, **often, overlap_policy=policy))["job_id"] for policy in OVERLAP_POLICIES
    }
    failing = await create(
        api, "failing", schedule="@every 1s", target=http_target("http://127.0.0.1:1/"), max_retries=0
    )

    # The first node is also rolled back, which must work until the last one is upgraded.
    steps = [("n1", THIS_BUILD), ("n1", previous), ("n1", THIS_BUILD), ("n2", THIS_BUILD), ("n3", THIS_BUILD)]
    for number, (name, build) in enumerate(steps):
        await restart_on(cluster, name, build)
        job = {"name": f"step-{number}", "schedule": RARE_SCHEDULE, "target": http_target(sink.url)}
        await api.call("POST", "/v1/jobs", json={**job, "idempotency_key": job["name"]}, node=name)
        await sink.wait_count(len(sink.requests) + len(beats), 30)
    await wait_cluster_version(api, VERSION_MAX)
    assert await releases_of(api) == {version("horae"): 3}
    await sink.wait_count(len(sink.requests) + 8 * len(beats), 60)  # past the runs that were claimed before the rise

    names = [job["name"] for job in await api.pages("/v1/jobs?sort=name")]
    assert names == sorted(["failing", *beats, *(f"step-{number}" for number in range(len(steps)))])
    new = [job["name"] for job in await api.pages("/v1/jobs?health=new")]
    assert sorted(new) == [f"step-{number}" for number in range(len(steps))]
    for policy, job_id in beats.items():
        await check_every_tick_ran_once(api, sink, job_id, may_skip=policy != "allow")
    assert {job["job_id"] for job in await api.pages("/v1/jobs?health=paused")} == set(beats.values())
    await check_dead_runs_are_indexed(api, failing["job_id"])
    assert len(set((await digests_at_one_index(cluster, api)).values())) == 1


async def check_dead_runs_are_indexed(api: Api, job_id: str) -> None:
    """Dismissal works once the runs from before the upgrade are indexed, and covers each dead run once."""

    async def complete_groups() -> Any:
        groups = await api.call("GET", "/v1/dead-run-groups")
        return groups["complete"] and groups

    groups = await until("the dead runs are indexed", complete_groups, 60)
    done = await api.call("POST", "/v1/runs:dismiss", json={"job_id": job_id, "as_of": groups["as_of"]})
    dead = await api.pages(f"/v1/jobs/{job_id}/runs?state=dead")
    assert dead[-1]["dismissed"]
    assert done["dismissed"] == groups["total_runs"] == sum("dismissed" in run for run in dead)


async def releases_of(api: Api) -> Counter[str]:
    async def poll() -> Counter[str] | None:
        nodes = (await api.call("GET", "/v1/cluster"))["nodes"]
        return Counter(node["version"] for node in nodes) if all(node["live"] for node in nodes) else None

    return await until("all nodes to be live", poll, 30)


async def check_every_tick_ran_once(api: Api, sink: Sink, job_id: str, *, may_skip: bool) -> None:
    received = {request.run_id for request in sink.requests if request.job_id == job_id}
    await api.call("POST", f"/v1/jobs/{job_id}:pause")
    runs = await final_runs_of(api, job_id)
    runs = runs[: max(index for index, run in enumerate(runs) if run["run_id"] in received) + 1]  # before the pause
    due = [datetime.fromisoformat(run["due_at"]) for run in runs]
    assert {(later - earlier).total_seconds() for earlier, later in pairwise(due)} == {1}
    assert {run["state"] for run in runs} <= ({"succeeded", "skipped"} if may_skip else {"succeeded"})
    assert {run["run_id"] for run in runs if run["state"] == "succeeded"} >= received
    attempts = Counter((request.run_id, request.attempt) for request in sink.requests)
    assert set(attempts.values()) == {1}
