"""SIGTERM drains: what runs may end, what is not started goes back, and the node is gone within ten seconds."""

from __future__ import annotations

import asyncio
import time

import pytest

from bench.harness.api import Api, Json
from bench.harness.local_cluster import LocalCluster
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
)
from tests.support.cluster.sink import Seen, Sink

LEAVE_S = 10.0
JOBS = 24


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_runs_in_flight_end_and_none_is_lost_when_a_node_drains(
    cluster: LocalCluster, api: Api, sink: Sink, role: str
) -> None:
    leader = await leader_of(api)
    leaving = leader if role == "leader" else follower_of(cluster, leader)
    release = asyncio.Event()

    async def hold_the_last(seen: Seen) -> int:
        """The last two jobs outlast the drain on their first attempt; the others end two seconds into it."""
        if not seen.path.startswith("long"):
            await release.wait()
        elif seen.token == 1:
            await asyncio.Event().wait()
        return 200

    sink.answer = hold_the_last
    due_s = int(time.time()) + 4
    ticking = await create(api, "ticking", schedule="@every 1s", target={"type": "noop"})
    # One after the other: ids made in one millisecond differ in their last letter only, so their buckets are near.
    short = [await create_once(api, f"short-{i}", due_s, sink) for i in range(JOBS)]
    long = [await create_once(api, f"long-{i}", due_s, sink) for i in range(JOBS)]
    await sink.wait_count(2 * JOBS, 30)
    on_leaving = {job["job_id"] for job in [*short, *long] if await node_of(api, job["job_id"]) == leaving}
    assert on_leaving & {job["job_id"] for job in short}, "the leaving node runs none of the short ones"
    assert on_leaving & {job["job_id"] for job in long}, "the leaving node runs none of the long ones"

    leave = asyncio.create_task(cluster.stop(leaving))
    await sleep_until(time.time() + 2)
    release.set()
    assert await leave < LEAVE_S

    for job in short:  # they ended on the node that ran them, within its drain
        [run] = await final_runs_of(api, job["job_id"])
        assert (run["state"], run["fence_token"]) == ("succeeded", 1)
    for job in long:
        if job["job_id"] in on_leaving:  # given back, and run elsewhere
            [run] = await final_runs_of(api, job["job_id"])
            assert run["state"] == "succeeded"
            assert run["node"] != leaving
            assert run["fence_token"] > 1
    left_s = time.time()
    await until("ticks after the drain", lambda: ticked_after(api, ticking["job_id"], left_s + 2), 20)
    await check_ticks(api, ticking["job_id"], ticking["next_run_at"], left_s)


async def test_a_leader_that_leaves_hands_its_office_over(cluster: LocalCluster, api: Api) -> None:
    """When it is gone the others are led already; an election would begin after 0.6 s of silence. (How long writes wait
    is printed, not judged: a machine under load is slow. raftlog's own test has a bound.)"""
    leader = await leader_of(api)
    others = [name for name in cluster.places if name != leader]
    gone = asyncio.Event()
    writing = asyncio.create_task(write_until(gone, api, others))
    await cluster.stop(leader)
    for name in others:
        _, told = await api.once("GET", "/v1/cluster?consistency=local", node=name)
        assert told["leader"] in others, f"{name} is led by {told['leader']}"
    gone.set()
    waits_s = await writing
    print(f"{leader} left: the slowest of {len(waits_s)} writes took {max(waits_s):.2f} s")


async def write_until(end: asyncio.Event, api: Api, nodes: list[str]) -> list[float]:
    """One job after the other, through these nodes in turn; none fails. Returns how long each took."""
    waits_s: list[float] = []
    while not end.is_set():
        begun_s = time.monotonic()
        status, _ = await api.once("POST", "/v1/jobs", node=nodes[len(waits_s) % 2], json=job(f"job-{len(waits_s)}"))
        assert status == 201
        waits_s.append(time.monotonic() - begun_s)
    return waits_s


def job(name: str) -> Json:
    return {"name": name, "schedule": "@every 1h", "target": {"type": "noop"}}


async def create_once(api: Api, name: str, due_s: float, sink: Sink) -> Json:
    target = http_target(f"{sink.url}/{name}")
    return await create(api, name, run_at=api_time(due_s), timeout_s=60, target=target)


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
