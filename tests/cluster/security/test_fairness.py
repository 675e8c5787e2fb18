"""Teams with unplaceable or hanging runs do not delay other teams."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import api_time, create, http_target, runs_of, until, wait_balanced
from tests.support.cluster.sink import RecordedRequest, Sink

START_WITHIN_S = 2.0


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    """A cluster with few enough slots for the sink to hold a call in each."""
    async with LocalCluster(tmp_path, flags=("--slots", "256")) as started:
        async with Api(started.urls) as client:
            await wait_balanced(client)
        yield started


async def create_batch(cluster: LocalCluster, team: str, jobs: list[Json], *, due_in_s: float) -> None:
    common = {"team": team, "priority": 9, "run_at": api_time(time.time() + due_in_s)}
    lines = "".join(json.dumps({"name": f"job-{number}", **common, **job}) + "\n" for number, job in enumerate(jobs))
    url, headers = f"{cluster.urls['n1']}/v1/jobs:batch", {"Content-Type": "application/x-ndjson"}
    async with aiohttp.ClientSession() as session, session.post(url, data=lines, headers=headers) as response:
        body = await response.text()
    assert body.count('"job_id"') == len(jobs), body[:500]


async def start_delay_s(api: Api, sink: Sink, team: str) -> float:
    """Return the worse start delay of a manual and a scheduled run of priority 0, as the target saw them."""
    due_s = int(time.time()) + 2
    target = http_target(f"{sink.url}/ok")
    job = await create(api, f"probe-{team}", team=team, priority=0, run_at=api_time(due_s), target=target)
    requested_s = time.time()
    manual = await api.call("POST", f"/v1/jobs/{job['job_id']}:run")

    async def both_calls() -> list[RecordedRequest] | None:
        calls = [request for request in sink.requests if request.job_id == job["job_id"]]
        return calls if len(calls) == 2 else None

    calls = await until("both runs have started", both_calls, 10)
    return max(request.arrived_s - (requested_s if request.run_id == manual["run_id"] else due_s) for request in calls)


@pytest.mark.long
async def test_hostile_teams_do_not_delay_other_runs(cluster: LocalCluster, api: Api, sink: Sink) -> None:
    async def hang(request: RecordedRequest) -> int:
        if request.path == "hang":
            await asyncio.Event().wait()
        return 200

    async def all_unplaceable() -> bool | None:
        return "horae_runs_unplaceable 2000.0" in (await api.text("/metrics", node="n1"))[1] or None

    sink.respond = hang
    pinned = [{"run_on": {"host": f"h{n}"}, "target": http_target(f"{sink.url}/pinned")} for n in range(2000)]
    await create_batch(cluster, "pinned", pinned, due_in_s=1)
    await until("2,000 runs wait for a node", all_unplaceable, 30)

    hanging = {"target": http_target(f"{sink.url}/hang"), "timeout_s": 300}
    for team, jobs, due_in_s, running in (("a", 900, 3, 672), ("b", 200, 0, 720), ("c", 200, 1, 744)):
        await create_batch(cluster, team, [hanging] * jobs, due_in_s=due_in_s)
        await sink.wait_count(running, 20)

    delays = await asyncio.gather(*(start_delay_s(api, sink, team) for team in ("victim", "pinned")))
    assert max(delays) < START_WITHIN_S
    started = {request.job_id for request in sink.requests if request.path == "hang"}
    assert len(started) == 744
    waiting = next(job for job in await api.pages("/v1/jobs?team=a&limit=500") if job["job_id"] not in started)

    async def reason() -> str | None:
        return (await runs_of(api, waiting["job_id"]))[0].get("reason")

    assert "reserved" in await until("the wait is explained", reason, 10)
    assert "horae_lease_expired_total 0.0" in (await api.text("/metrics", node="n1"))[1]

    async def pinned_calls() -> list[RecordedRequest] | None:
        return [request for request in sink.requests if request.path == "pinned"] or None

    await cluster.kill("n3")
    cluster.start("n3", flags=("--tag", "host=h1234"))
    [call] = await until("the matching run starts", pinned_calls, 30)
    assert (await api.call("GET", f"/v1/jobs/{call.job_id}"))["name"] == "job-1234"
