"""Work that goes on during an upgrade of three members, and the checks that none of it was lost."""

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from importlib.metadata import version
from pathlib import Path

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from statemachine.model.cluster_version import VERSION_MAX
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import api_time, create, final_runs_of, http_target, runs_of, until
from tests.support.cluster.sink import Sink
from tests.support.cluster.upgrades import wait_digests_match
from tests.support.ports import free_port
from tests.support.upgrade.comparison import differences

POLICIES = {
    "allow": {"overlap_policy": "allow"},
    "skip": {"overlap_policy": "skip", "lease_s": 10},
    "queue-all": {"overlap_policy": "queue_all", "lease_s": 10},
    "run-once": {"overlap_policy": "allow", "misfire_policy": "run_once"},
    "catch-up": {"overlap_policy": "allow", "misfire_policy": "catch_up"},
    "at-most-once": {"overlap_policy": "allow", "delivery": "at_most_once"},
}
AFTERWARDS_S = 3
"""Ticks are checked until this long after the upgrade."""


async def check_cluster(cluster: LocalCluster, api: Api) -> None:
    await wait_digests_match(api)
    status = await api.call("GET", "/v1/cluster")
    assert (status["cluster_version"], status["alarms"]) == (VERSION_MAX, [])
    assert {node["version"] for node in status["nodes"]} == {version("horae")}
    code, output = await horae("verify", "--server", cluster.urls["n1"])
    assert code == 0, output
    for name in cluster.places:
        assert "Traceback" not in cluster.log_tail(name, 100_000), name


@asynccontextmanager
async def under_load(api: Api, sink: Sink, folder: Path, *, grace_s: int) -> AsyncIterator[None]:
    """Keep ticks, writes and a command going during the block, and then check that none of them was lost."""
    often = {"schedule": "@every 1s", "target": http_target(sink.url), "misfire_grace_s": grace_s}
    beats = [
        await create(api, f"{name}-{team}", team=team, **often, **policy)
        for name, policy in POLICIES.items()
        for team in ("billing", "search")
    ]
    await api.call("POST", "/v1/tokens", json={"name": "ci", "role": "editor", "team": "billing"})
    one_offs: list[Json] = []
    async with running_command(api, folder), asyncio.TaskGroup() as tasks:
        writing = tasks.create_task(write_one_offs(api, sink, one_offs))
        await sink.wait_count(2 * len(beats), 30)
        before = await stored_data(api, beats)
        yield
        writing.cancel()
    until_s = int(time.time()) + AFTERWARDS_S
    after = await stored_data(api, beats)
    assert list(differences(before, after, "")) == []
    assert {job["job_id"] for job in one_offs} <= {job["job_id"] for job in await api.pages("/v1/jobs?limit=500")}
    for job in beats:
        await check_ticks(api, sink, job["job_id"], set(range(seconds(job["next_run_at"]), until_s)))
    for job in one_offs:
        await check_ticks(api, sink, job["job_id"], {seconds(job["run_at"])})


async def write_one_offs(api: Api, sink: Sink, acknowledged: list[Json]) -> None:
    for number in itertools.count():
        # The grace is so long that a create which is repeated across the upgrade is not refused as too late.
        fields = {"run_at": api_time(int(time.time()) + 2), "target": http_target(sink.url), "misfire_grace_s": 600}
        job = {"name": f"once-{number}", "idempotency_key": f"once-{number}", **fields}
        created = await api.call("POST", "/v1/jobs", json=job, retry_for_s=180)
        acknowledged.append(job | {"job_id": created["job_id"]})
        await asyncio.sleep(0.05)


async def stored_data(api: Api, jobs: list[Json]) -> dict[str, object]:
    """Return the API's answers that ticks do not change, by the ID of what they describe."""
    answers: dict[str, object] = {"cluster": (await api.call("GET", "/v1/cluster"))["cluster_id"]}
    answers |= {token["token_id"]: token for token in await api.pages("/v1/tokens")}
    for job in jobs:
        answers[job["job_id"]] = await api.pages(f"/v1/jobs/{job['job_id']}/versions")
        answers |= {run["run_id"]: run for run in await runs_of(api, job["job_id"], "&state=succeeded")}
    return answers


@asynccontextmanager
async def running_command(api: Api, folder: Path) -> AsyncIterator[None]:
    """Keep one attempt running during the block. It must start once, and keep its whole log."""
    marker = folder / "running"
    script = f"echo before; touch {marker}; while [ -e {marker} ]; do sleep 0.1; done; echo after"
    target = {"type": "command", "argv": ["sh", "-c", script]}
    job = await create(api, "command", run_at=api_time(time.time() + 1), target=target, timeout_s=600, lease_s=300)
    await until("the command to start", lambda: asyncio.to_thread(marker.exists), 60)
    try:
        yield
    finally:
        marker.unlink()
    [run] = await final_runs_of(api, job["job_id"])
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    assert await api.text(f"/v1/runs/{run['run_id']}/log", node="n1") == (200, "before\nafter\n")


@asynccontextmanager
async def waiting_runs(api: Api) -> AsyncIterator[None]:
    """Keep runs waiting for a destination that is down during the block. Each must then arrive once."""
    port, returned = free_port(), Sink()
    fields = {"run_at": api_time(time.time() + 1), "target": http_target(f"http://127.0.0.1:{port}"), "max_retries": 0}
    await api.call("PUT", "/v1/groups/lock", json={"max_concurrent": 1})
    jobs = [await create(api, f"waiting-{number}", group=[None, "lock"][number % 2], **fields) for number in range(8)]

    async def are_waiting() -> bool:
        outages = (await api.call("GET", "/v1/overview"))["unavailable_destinations"]
        return [outage["waiting_runs"] for outage in outages] == [len(jobs)]

    await until("the runs to wait", are_waiting, 30)
    yield
    await until("the runs to go on waiting", are_waiting, 30)
    await returned.open(port)
    try:
        await returned.wait_count(len(jobs), 60)
    finally:
        await returned.close()
    assert sorted(request.job_id for request in returned.requests) == sorted(job["job_id"] for job in jobs)


async def check_ticks(api: Api, sink: Sink, job_id: str, ticks: set[int]) -> None:
    """Each tick reaches the receiver, unless the job's own policy rules that out. None is missed."""
    job = await api.call("GET", f"/v1/jobs/{job_id}")

    async def finished_runs() -> list[Json] | None:
        runs = [run for run in await runs_of(api, job_id) if seconds(run["due_at"]) in ticks]
        is_finished = all(run["finished_at"] for run in runs) and sum(run.get("count", 1) for run in runs) >= len(ticks)
        return runs if is_finished else None

    runs = await until(f"the ticks of {job['name']} to finish", finished_runs, 90)
    calls = Counter(seconds(request.due_at) for request in sink.requests if request.job_id == job_id)
    reasons = {run["reason"].partition(":")[0] for run in runs if seconds(run["due_at"]) not in calls}
    if job["delivery"] == "at_most_once":
        assert set(calls.values()) == {1}
        assert reasons <= {"lost"}, job["name"]
    else:
        assert reasons <= ({"overlap"} if job["overlap_policy"] == "skip" else set()), job["name"]
    assert {seconds(run["due_at"]) for run in runs} == ticks


def seconds(instant: str) -> int:
    return int(datetime.fromisoformat(instant).timestamp())
