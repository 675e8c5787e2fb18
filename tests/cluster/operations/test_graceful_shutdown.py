"""On SIGTERM, a node lets HTTP calls finish within --shutdown-timeout, releases its other runs, and exits."""

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import (
    api_time,
    create,
    final_runs_of,
    follower_of,
    http_target,
    leader_of,
    runs_of,
    sleep_until,
    until,
    wait_balanced,
)
from tests.support.cluster.sink import RecordedRequest, Sink

SHUTDOWN_S = 10.0
JOBS = 32
"""Jobs of each kind. The chance that a given node runs none of them is 2 in a million."""


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path, flags=("--shutdown-timeout", "5")) as started:
        yield started


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_graceful_shutdown_loses_no_run(cluster: LocalCluster, api: Api, sink: Sink, role: str) -> None:
    await wait_balanced(api)
    leader = await leader_of(api)
    stopping = leader if role == "leader" else follower_of(cluster, leader)
    release = asyncio.Event()

    async def respond(request: RecordedRequest) -> int:
        """Make the long jobs' first attempts outlast the shutdown. The short jobs finish two seconds into it."""
        if not request.path.startswith("long"):
            await release.wait()
        elif request.token == 1:
            await asyncio.Event().wait()
        return 200

    sink.respond = respond
    ticking = await create(api, "ticking", schedule="@every 1s", target={"type": "noop"})
    # Create them sequentially: IDs from one millisecond differ only in the last letter and get adjacent buckets.
    short = [await create_once(api, f"short-{i}", sink) for i in range(JOBS)]
    long = [await create_once(api, f"long-{i}", sink) for i in range(JOBS)]
    await sink.wait_count(2 * JOBS, 30)
    on_stopping = {job["job_id"] for job in [*short, *long] if await node_of(api, job["job_id"]) == stopping}
    assert on_stopping & {job["job_id"] for job in short}, "the stopping node runs no short job"
    assert on_stopping & {job["job_id"] for job in long}, "the stopping node runs no long job"

    shutdown = asyncio.create_task(cluster.stop(stopping))
    await sleep_until(time.time() + 2)
    release.set()
    assert await shutdown < SHUTDOWN_S

    for job in short:  # finished on their original node
        [run] = await final_runs_of(api, job["job_id"])
        assert (run["state"], run["fence_token"]) == ("succeeded", 1)
    for job in long:
        if job["job_id"] in on_stopping:  # released and run on another node
            [run] = await final_runs_of(api, job["job_id"])
            assert run["state"] == "succeeded"
            assert run["node"] != stopping
            assert run["fence_token"] > 1
    left_s = time.time()
    await until("ticks after the drain", lambda: ticked_after(api, ticking["job_id"], left_s + 2), 20)
    await check_ticks(api, ticking["job_id"], ticking["next_run_at"], left_s)


async def test_stopping_leader_transfers_leadership(cluster: LocalCluster, api: Api) -> None:
    """Check that a new leader exists as soon as the old one exits. An election would start only after 0.6 s.

    Write latency is only printed, because a loaded machine is slow. The raftlog tests assert a bound.
    """
    leader = await leader_of(api)
    others = [name for name in cluster.places if name != leader]
    gone = asyncio.Event()
    writing = asyncio.create_task(write_until(gone, api, others))
    await cluster.stop(leader)
    for name in others:
        _, view = await api.once("GET", "/v1/cluster?consistency=local", node=name)
        assert view["leader"] in others, f"{name} is led by {view['leader']}"
    gone.set()
    waits_s = await writing
    print(f"{leader} left: the slowest of {len(waits_s)} writes took {max(waits_s):.2f} s")


async def write_until(end: asyncio.Event, api: Api, nodes: list[str]) -> list[float]:
    """Create jobs sequentially through alternating nodes, and return each request's duration in seconds."""
    waits_s: list[float] = []
    while not end.is_set():
        started_s = time.monotonic()
        status, _ = await api.once("POST", "/v1/jobs", node=nodes[len(waits_s) % 2], json=job(f"job-{len(waits_s)}"))
        assert status == 201
        waits_s.append(time.monotonic() - started_s)
    return waits_s


def job(name: str) -> Json:
    return {"name": name, "schedule": "@every 1h", "target": {"type": "noop"}}


async def create_once(api: Api, name: str, sink: Sink) -> Json:
    target = http_target(f"{sink.url}/{name}")
    return await create(api, name, run_at=api_time(time.time()), timeout_s=60, target=target)


async def node_of(api: Api, job_id: str) -> str:
    [run] = await runs_of(api, job_id)
    return str(run["node"])


async def ticked_after(api: Api, job_id: str, unix_s: float) -> bool:
    return any(run["state"] == "succeeded" and run["due_at"] > api_time(unix_s) for run in await runs_of(api, job_id))


async def check_ticks(api: Api, job_id: str, first: str, to_s: float) -> None:
    runs = await final_runs_of(api, job_id, f"&to={api_time(to_s)}")
    assert runs[0]["due_at"] == first
    due_at = [run["due_at"] for run in runs]
    assert len(due_at) == len(set(due_at))
    assert {run["state"] for run in runs} == {"succeeded"}
