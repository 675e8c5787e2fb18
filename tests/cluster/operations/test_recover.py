"""The recovery runbook as a drill: under load, two of three nodes are destroyed, and no job or tick is lost."""

import asyncio
import shutil
import time
from contextlib import suppress
from datetime import datetime
from itertools import count
from pathlib import Path

import aiohttp

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support import manual
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import create, http_target, leader_of, until
from tests.support.cluster.replicas import digests_at_one_index
from tests.support.cluster.sink import Sink
from tests.support.paths import ROOT

TICKING_JOBS = 10
YEARLY = {"schedule": "@every 365d", "target": {"type": "noop"}}


async def test_recover_runbook(cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path) -> None:
    survivor = await leader_of(api)  # Only the leader is certain to have every acknowledged write.
    lost = [name for name in cluster.places if name != survivor]
    page = (ROOT / "docs/runbooks/recover.md").read_text()
    page = page.replace("/var/lib/horae/data", str(cluster.places[survivor].data_dir))
    for number, name in enumerate(lost, 2):
        page = page.replace(f"n{number} --raft 10.0.0.{number}:7101", f"{name} --raft {cluster.places[name].raft}")
    dry_run, recover, accept, add, resume = (text for _, text in manual.BLOCKS.findall(page))
    url = cluster.urls[survivor]
    old_id = (await api.call("GET", "/v1/cluster"))["cluster_id"]
    ticking = {"schedule": "@every 1s", "target": http_target(sink.url), "misfire_policy": "catch_up"}
    jobs = [(await create(api, f"beat-{number}", **ticking))["job_id"] for number in range(TICKING_JOBS)]
    acknowledged: list[str] = []
    writer = asyncio.create_task(create_jobs(api, survivor, acknowledged))
    await sink.wait_count(2 * TICKING_JOBS, 30)
    await api.call("POST", "/v1/cluster:transfer", json={"to": survivor})  # in case it lost an election meanwhile

    await cluster.kill(*lost)
    assert "is in use" in await docs_shell.run(f"! {dry_run}", tmp_path, url)
    await cluster.kill(survivor)
    writer.cancel()
    shutil.rmtree(cluster.places[lost[0]].data_dir)
    old_directory = cluster.places[lost[1]].data_dir.rename(tmp_path / "old")
    assert "last_index" in await docs_shell.run(dry_run, tmp_path, url)
    assert "only member of a new cluster" in await docs_shell.run(recover, tmp_path, url)
    tokens_before = {request.run_id: request.token for request in sink.requests}
    calls_before = len(sink.requests)

    old_directory.rename(cluster.places[lost[1]].data_dir)  # A member that was thought lost comes back.
    cluster.start(*cluster.places, flags=["--bootstrap"])
    await cluster.wait_ready(survivor, lost[0])
    await until("the old member is rejected", lambda: has_logged(cluster, lost[1], "cluster ID mismatch"), 30)
    await cluster.kill(lost[1])
    shutil.rmtree(cluster.places[lost[1]].data_dir)
    cluster.start(lost[1], flags=["--bootstrap"])
    await cluster.wait_ready(lost[1])
    await docs_shell.run(f"set -e\n{accept}{add}", tmp_path, url)
    assert len(sink.requests) == calls_before, "a recovered cluster is paused"
    assert "beat-0" in await docs_shell.run(resume, tmp_path, url)
    resumed_s = int(time.time())

    status = await api.call("GET", "/v1/cluster")
    assert status["cluster_id"] not in ("", old_id)
    assert sorted(node["role"] for node in status["nodes"]) == ["follower", "follower", "leader"]
    assert acknowledged and {*acknowledged, *jobs} <= {job["job_id"] for job in await api.pages("/v1/jobs?limit=500")}
    await until("every tick is delivered", lambda: has_every_tick(sink, jobs, resumed_s), 60)
    assert all(request.token > max(tokens_before.values()) for request in sink.requests[calls_before:])
    assert len(set((await digests_at_one_index(cluster, api)).values())) == 1


async def create_jobs(api: Api, node: str, acknowledged: list[str]) -> None:
    for number in count():
        with suppress(aiohttp.ClientError, OSError, TimeoutError):
            status, job = await api.once("POST", "/v1/jobs", node=node, json={"name": f"job-{number}"} | YEARLY)
            if status == 201:
                acknowledged.append(job["job_id"])
        await asyncio.sleep(0.01)


async def has_logged(cluster: LocalCluster, node: str, text: str) -> bool:
    return text in cluster.log_tail(node, lines=1000)


async def has_every_tick(sink: Sink, jobs: list[str], until_s: int) -> bool:
    """Return whether the target got each job's every tick from its first one to `until_s`."""
    ticks: dict[str, set[int]] = {job_id: set() for job_id in jobs}
    for request in sink.requests:
        ticks[request.job_id].add(int(datetime.fromisoformat(request.due_at).timestamp()))
    return all(seen and seen >= set(range(min(seen), until_s + 1)) for seen in ticks.values())
