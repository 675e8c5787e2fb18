"""A node paused for longer than its leases loses its runs, and its late results are rejected."""

import asyncio
import re
import time

import pytest

from bench.harness.api import Api, spread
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
from tests.support.cluster.sink import RecordedRequest, Sink

JOBS = 24
STOPPED_S = 18.0
"""Longer than the attempt leases (10 s) and the tolerated clock skew (15 s)."""


@pytest.mark.long
async def test_paused_node_loses_its_runs_and_its_late_results_are_fenced(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    """Cover the failure reported in dkron#316."""
    leader = await leader_of(api)
    stopped = follower_of(cluster, leader)
    release = asyncio.Event()

    async def hold_first_attempts(request: RecordedRequest) -> int:
        if request.token == 1:
            await release.wait()
        return 200

    sink.respond = hold_first_attempts
    due_s = int(time.time()) + 4
    jobs = await spread(
        range(JOBS),
        lambda i: create(
            api, f"held-{i}", run_at=api_time(due_s), timeout_s=120, lease_s=10, target=http_target(f"{sink.url}/{i}")
        ),
    )
    await sink.wait_count(JOBS, 30)
    first = [(await runs_of(api, job["job_id"]))[0] for job in jobs]
    held = {run["run_id"]: run for run in first if run["node"] == stopped}
    assert held, "the node to be paused holds no runs"

    cluster.pause(stopped)
    try:
        taken_over = JOBS + len(held)
        await sink.wait_count(taken_over, 25)
        release.set()  # Respond to every first attempt. The paused node reads its responses only after it resumes.
        await sleep_until(due_s + STOPPED_S)
    finally:
        cluster.resume(stopped)
    await cluster.wait_ready(stopped)
    await until("late results are fenced", lambda: fenced_writes(api, leader), 20)

    runs = {run["run_id"]: run for job in jobs for run in await final_runs_of(api, job["job_id"])}
    assert {run["state"] for run in runs.values()} == {"succeeded"}
    for run_id, run in runs.items():
        if run_id in held:
            assert run["node"] != stopped
            assert run["fence_token"] > held[run_id]["fence_token"]
            assert [attempt["outcome"] for attempt in run["attempts"]] == ["lost", "succeeded"]
        else:
            assert (run["attempt"], run["fence_token"]) == (1, 1)
    repeated = [request for request in sink.requests if request.token > 1]
    assert {request.run_id for request in repeated} == set(held)
    assert all(request.attempt == 2 and request.idempotency_key == request.run_id for request in repeated)


async def fenced_writes(api: Api, node: str) -> float:
    _, text = await api.text("/metrics", node=node)
    found = re.search(r"^horae_fenced_writes_total(?:\{[^}]*\})? (\S+)$", text, re.MULTILINE)
    assert found is not None, "the metric is missing"
    return float(found[1])
