"""Delivery guarantees after kill -9, checked against the requests that a real HTTP target received."""

import asyncio
import time
from collections import Counter
from typing import Any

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
    until,
)
from tests.support.cluster.sink import RecordedRequest, Sink

JOBS = 24


async def create_jobs(api: Api, sink: Sink, team: str, **fields: Any) -> list[str]:
    fields |= {
        "lease_s": 10,
        "team": team,
        "schedule": "@every 1s",
        "max_retries": 0,
        "target": http_target(f"{sink.url}/{team}"),
    }
    return [(await create(api, f"{team}-{number}", **fields))["job_id"] for number in range(JOBS)]


async def final_runs(api: Api, job_ids: list[str], until_s: float) -> list[Json]:
    return [run for job_id in job_ids for run in await final_runs_of(api, job_id, f"&to={api_time(until_s)}")]


@pytest.mark.long
async def test_no_tick_is_lost_and_at_most_once_never_repeats(cluster: LocalCluster, api: Api, sink: Sink) -> None:
    killed = asyncio.Event()

    async def respond_after_the_kill(request: RecordedRequest) -> int:
        await killed.wait()
        return 200

    sink.respond = respond_after_the_kill
    at_least_once = await create_jobs(api, sink, "least")
    at_most_once = await create_jobs(api, sink, "most", delivery="at_most_once")
    await sink.wait_count(len(sink.requests) + 4 * JOBS, 15)
    victim = await leader_of(api)
    await cluster.kill(victim)
    killed_s = time.time()
    killed.set()

    least, most = [await final_runs(api, job_ids, killed_s + 5) for job_ids in (at_least_once, at_most_once)]
    calls = Counter(request.run_id for request in sink.requests)
    assert all(run["state"] == "succeeded" and calls[run["run_id"]] for run in least)
    assert max(calls[run["run_id"]] for run in most) == 1
    for runs in (least, most):
        after_kill = [run for run in runs if run["due_at"] > api_time(killed_s)]
        assert len(after_kill) >= 4 * JOBS
        assert {(run["state"], calls[run["run_id"]]) for run in after_kill} == {("succeeded", 1)}
        assert any(run["fence_token"] > 1 for run in after_kill)
    lost = [(run["reason"], run["attempts"][0]) for run in most if run["state"] != "succeeded"]
    causes = {(reason, attempt["node"], attempt["detail"].partition(":")[0]) for reason, attempt in lost}
    assert causes and causes <= {("lost", victim, "session_expired"), ("lost", victim, "lease_expired")}


@pytest.mark.long
async def test_changes_apply_to_redeliveries_waiting_behind_a_quota(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    job_ids = await create_jobs(api, sink, "old")
    await sink.wait_count(len(sink.requests) + JOBS, 15)
    victim = follower_of(cluster, await leader_of(api))
    await cluster.kill(victim)
    await api.call("PUT", "/v1/teams/old", json={"max_concurrent": 2})
    changed = asyncio.Event()

    async def respond_after_the_changes(request: RecordedRequest) -> int:
        await changed.wait()
        return 200

    async def waiting_redeliveries() -> list[Json]:
        return [run for job_id in job_ids for run in await runs_of(api, job_id, "&state=queued") if run["attempts"]]

    sink.respond = respond_after_the_changes
    await until("redeliveries wait for the quota", waiting_redeliveries, 20)
    waiting = await waiting_redeliveries()
    job_ids.sort(key=lambda job_id: any(run["job_id"] == job_id for run in waiting))  # spread them over the changes
    paused, deleted, updated = job_ids[::3], job_ids[1::3], job_ids[2::3]
    patch = {"target": {"url": f"{sink.url}/new"}}
    replies = await asyncio.gather(
        *(api.call("POST", f"/v1/jobs/{job_id}:pause", json={}) for job_id in paused),
        *(api.call("DELETE", f"/v1/jobs/{job_id}") for job_id in deleted),
        *(api.call("PATCH", f"/v1/jobs/{job_id}", json=patch) for job_id in updated),
    )
    assert all(reply["effective"] for reply in replies)
    sink.requests.clear()
    changed.set()

    await final_runs(api, job_ids, time.time())
    assert {request.path for request in sink.requests} <= {"new"}
    assert {run["run_id"] for run in waiting if run["job_id"] in updated} <= {
        request.run_id for request in sink.requests
    }
