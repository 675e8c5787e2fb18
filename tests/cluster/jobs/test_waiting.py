"""Runs wait for a machine, their jitter or a resume on a real node, and none of them is lost."""

import asyncio
import time
from collections.abc import AsyncIterator
from datetime import datetime
from pathlib import Path
from uuid import uuid4

import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import api_time, create, http_target, leader_of, sleep_until, until
from tests.support.cluster.sink import RecordedRequest, Sink

JITTERED_JOBS = 2000
BATCH_JOBS = 500
TICK_IN_S = 5


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path, size=1) as started:
        yield started


def daily_from(first_s: float) -> Json:
    return {"schedule": "@every 24h", "starts_at": api_time(first_s)}


async def test_a_daily_job_runs_when_its_machine_returns(
    cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path
) -> None:
    async def has_workers(count: int) -> bool:
        return (await api.call("GET", "/v1/cluster"))["workers"]["live"] == count

    token_file = tmp_path / "token"
    token_file.write_text((await api.call("POST", "/v1/tokens", json={"name": "w", "role": "worker"}))["token"])
    flags = ("--tag", "room=cellar", "--data-dir", str(tmp_path / "w1"))
    cluster.start_worker("w1", token_file, flags=flags)
    await until("the worker is live", lambda: has_workers(1), 60)
    await cluster.kill("w1")
    await until("the worker's session has expired", lambda: has_workers(0), 60)

    due_s = int(time.time()) + 3
    fields = daily_from(due_s) | {"run_on": {"room": "cellar"}, "misfire_grace_s": 1}
    await create(api, "one", target=http_target(f"{sink.url}/one"), **fields)
    await create(api, "all", target=http_target(f"{sink.url}/all"), all_nodes=True, **fields)
    await sleep_until(due_s + 6)
    assert not sink.requests

    cluster.start_worker("w1", token_file, flags=flags)
    await sink.wait_count(2, 60)
    assert sorted(request.path for request in sink.requests) == ["all", "one"]


async def create_jittered_jobs(api: Api, count: int) -> dict[str, str]:
    """Create daily jobs that are about to tick. Keep those with a long jitter, and return their next runs by ID."""
    due_s = int(time.time()) + TICK_IN_S
    fields = daily_from(due_s) | {"jitter_s": 80_000, "target": {"type": "noop"}}
    next_runs = {}
    for job in await api.batch([{"name": uuid4().hex} | fields for _ in range(count)]):
        if datetime.fromisoformat(job["next_run_at"]).timestamp() > due_s + 600:
            next_runs[job["job_id"]] = job["next_run_at"]
        else:
            await api.call("DELETE", f"/v1/jobs/{job['job_id']}")
    return next_runs


@pytest.mark.long
async def test_a_run_uses_nothing_while_it_waits_for_its_jitter(api: Api, sink: Sink) -> None:
    await api.call("PUT", "/v1/teams/default", json={"max_concurrent": 10})
    next_runs: dict[str, str] = {}
    while len(next_runs) < JITTERED_JOBS:
        next_runs |= await create_jittered_jobs(api, min(JITTERED_JOBS - len(next_runs), BATCH_JOBS))
    await sleep_until(time.time() + TICK_IN_S + 1)

    async def all_ticks_have_runs() -> bool:
        runs = await api.pages("/v1/runs?state=scheduled&limit=500")
        return {run["job_id"] for run in runs} == next_runs.keys()

    await until("every tick has a scheduled run", all_ticks_have_runs, 60)
    assert {job["job_id"]: job["next_run_at"] for job in await api.pages("/v1/jobs?limit=500")} == next_runs
    assert await api.gauge("horae_runs_outstanding", node=await leader_of(api)) == 0

    async def hold(_: RecordedRequest) -> int:
        await release.wait()
        return 200

    release, sink.respond = asyncio.Event(), hold
    for number in range(10):
        await create(api, f"busy-{number}", target=http_target(sink.url), run_at=api_time(time.time()))
    await sink.wait_count(10, 30)
    release.set()


async def test_paused_one_offs_run_when_they_are_resumed(api: Api, sink: Sink) -> None:
    paths = []
    for number in range(10):
        due_s = time.time() + 5
        job = await create(
            api, f"once-{number}", run_at=api_time(due_s), misfire_grace_s=1, target=http_target(sink.url)
        )
        paths.append(f"/v1/jobs/{job['job_id']}")
        await api.call("POST", f"{paths[-1]}:pause")
    await sleep_until(due_s + 3)
    assert not sink.requests

    for path in paths:
        assert "dropped_runs" not in await api.call("POST", f"{path}:resume")
    await sink.wait_count(10, 30)
