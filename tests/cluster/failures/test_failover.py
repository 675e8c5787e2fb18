"""Killing the leader or a follower loses no tick, duplicates none, and delays none beyond the failover bound."""

import asyncio
import time

import pytest

from bench.harness.api import Api, Json, spread
from bench.harness.stats import unix_s
from node.base.config import ClusterSettings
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
)
from tests.support.cluster.replicas import digests_at_one_index
from tests.support.cluster.sink import Sink

JOBS = 50
EVERY_S = 2
UP_S = 4
DOWN_S = 10
"""The failover bound, within which the other nodes take over a killed node's claims."""
LOAD_S = 3 * UP_S + 2 * DOWN_S


@pytest.mark.long
async def test_every_tick_has_one_delivered_run_while_nodes_are_killed(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    """Cover the failure reported in dkron#1210."""
    jobs = await spread(
        range(JOBS),
        lambda i: create(api, f"tick-{i}", schedule=f"@every {EVERY_S}s", target=http_target(f"{sink.url}/{i}")),
    )
    await asyncio.sleep(UP_S)
    for is_follower in (False, True):
        leader = await leader_of(api)
        victim = follower_of(cluster, leader) if is_follower else leader
        await cluster.kill(victim, parent_only=is_follower)  # the follower's Raft process must exit by itself
        await asyncio.sleep(DOWN_S)
        cluster.start(victim)
        await cluster.wait_ready(victim)
        await asyncio.sleep(UP_S)
    end_s = time.time() // EVERY_S * EVERY_S
    assert any(request.token > 1 for request in sink.requests), "no claim was taken over, so the kills tested nothing"
    await asyncio.gather(*(check_every_tick(api, sink, job, end_s) for job in jobs))
    await spread(jobs, lambda job: api.call("DELETE", f"/v1/jobs/{job['job_id']}"))
    assert len(set((await digests_at_one_index(cluster, api)).values())) == 1


async def check_every_tick(api: Api, sink: Sink, job: Json, end_s: float) -> None:
    """Check that each tick before `end_s` has exactly one run, which was delivered and succeeded."""
    runs = await final_runs_of(api, job["job_id"], f"&to={api_time(end_s)}", timeout_s=40)
    first_s = unix_s(job["next_run_at"])
    expected = [api_time(first_s + EVERY_S * k) for k in range(round((end_s - first_s) / EVERY_S))]
    assert len(expected) >= LOAD_S / EVERY_S - 2
    assert [run["due_at"] for run in runs] == expected
    assert {run["kind"] for run in runs} == {"scheduled"}
    assert {run["state"] for run in runs} == {"succeeded"}
    delivered = {request.due_at for request in sink.requests if request.job_id == job["job_id"]}
    assert delivered >= set(expected)
    by_run: dict[str, list[int]] = {}
    for request in sink.requests:
        if request.job_id == job["job_id"]:
            by_run.setdefault(request.run_id, []).append(request.token)
    assert all(tokens == sorted(set(tokens)) for tokens in by_run.values()), "a redelivery without a higher token"


HELD_BY_SURVIVOR_LATE_S = 3.0
HELD_BY_DEAD_LATE_S = 10.0
ONE_OFFS = 60


@pytest.mark.smoke
async def test_tick_delay_is_bounded_when_the_leader_dies_just_before_it(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    """Cover the failures reported in dkron#1210 and dkron#998."""
    due_s = int(time.time()) + 10
    jobs = await spread(
        range(ONE_OFFS),
        lambda i: create(api, f"once-{i}", run_at=api_time(due_s), target=http_target(f"{sink.url}/{i}")),
    )
    await sleep_until(due_s - ClusterSettings().look_ahead_s)
    holders = dict(await spread(jobs, lambda job: holder(api, job["job_id"])))
    leader = await leader_of(api)
    assert {leader} < set(holders.values()), "the test needs claims on the leader and on others"
    await sleep_until(due_s - 1)
    await cluster.kill(leader)
    await until("all runs are delivered", lambda: delivered_all(sink), 20)
    late_s = {request.job_id: request.arrived_s - due_s for request in sink.requests}
    bounds = {job: HELD_BY_DEAD_LATE_S if node == leader else HELD_BY_SURVIVOR_LATE_S for job, node in holders.items()}
    assert {job: late for job, late in late_s.items() if not 0 <= late <= bounds[job]} == {}
    for job in jobs:
        [run] = await final_runs_of(api, job["job_id"])
        assert run["state"] == "succeeded"


async def holder(api: Api, job_id: str) -> tuple[str, str]:
    [run] = await until("the run is claimed", lambda: runs_of(api, job_id, "&state=claimed"), 10)
    return job_id, run["node"]


async def delivered_all(sink: Sink) -> bool:
    return len({request.job_id for request in sink.requests}) == ONE_OFFS
