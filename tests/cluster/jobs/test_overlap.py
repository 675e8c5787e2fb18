"""Overlap policies hold when the leader, which holds about a third of the runs, is killed."""

import asyncio
from functools import partial
from itertools import pairwise

import pytest

from bench.harness.api import Api, Json, spread
from bench.harness.stats import unix_s
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import create, final_runs_of, http_target, leader_of, runs_of, until
from tests.support.cluster.sink import RecordedRequest, Sink

POLICIES = ("skip", "queue_one", "replace")
ROUNDS_MAX = 30
"""Each round adds one job per policy, until the leader holds a run of each policy."""


class Gate:
    """A target that delays its responses until `open` is set."""

    def __init__(self) -> None:
        self.open = asyncio.Event()

    async def respond(self, request: RecordedRequest) -> int:
        await self.open.wait()
        return 200


@pytest.mark.long
async def test_runs_of_a_job_never_overlap_when_the_leader_is_killed(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    gate = Gate()
    sink.respond = gate.respond
    leader = await leader_of(api)
    policies: dict[str, str] = {}
    held: dict[str, Json] = {}
    for number in range(ROUNDS_MAX):
        for policy in POLICIES:
            job = await create(api, f"{policy}-{number}", **job_fields(policy, sink))
            policies[job["job_id"]] = policy
        await until("each job has a run in progress", lambda: all_called(sink, set(policies)), 15)
        for job_id in policies:
            held |= {run["run_id"]: run for run in await runs_of(api, job_id) if is_held(run, leader)}
        if {policies[run["job_id"]] for run in held.values()} == set(POLICIES):
            break
    else:
        raise AssertionError("the leader does not hold a run of each policy")
    await cluster.kill(leader)
    await until("the killed leader holds no runs", lambda: taken_over(api, list(held), leader), 35)
    gate.open.set()
    for job_id in policies:
        await until("two runs succeed", partial(has_succeeded_twice, api, job_id), 35)
    await spread(list(policies), lambda job_id: api.call("POST", f"/v1/jobs/{job_id}:pause", json={}))
    for job_id, policy in policies.items():
        runs = await final_runs_of(api, job_id)
        check_ticks(runs)
        check_no_overlap(sink, runs)
        check_policy(policy, runs)


def job_fields(policy: str, sink: Sink) -> Json:
    target = http_target(f"{sink.url}/{policy}")
    return {
        "schedule": "@every 1s",
        "overlap_policy": policy,
        "timeout_s": 20,  # A lost or replaced call keeps its lock for this long.
        "lease_s": 10,
        "kill_grace_s": 1,
        "backoff_base_s": 0.5,
        "target": target,
    }


async def all_called(sink: Sink, job_ids: set[str]) -> bool:
    return {request.job_id for request in sink.requests} == job_ids


async def has_succeeded_twice(api: Api, job_id: str) -> bool:
    return len(await runs_of(api, job_id, "&state=succeeded")) >= 2


def is_held(run: Json, node: str) -> bool:
    return run["node"] == node and run["state"] in ("claimed", "running")


async def taken_over(api: Api, held: list[str], leader: str) -> bool:
    now = await spread(held, lambda run_id: api.call("GET", f"/v1/runs/{run_id}"))
    return not any(is_held(run, leader) for run in now)


def check_ticks(runs: list[Json]) -> None:
    """Check that every second from the first run to the last has exactly one run."""
    due_s = [round(unix_s(run["due_at"])) for run in runs]
    assert due_s == list(range(due_s[0], due_s[0] + len(due_s)))


def check_no_overlap(sink: Sink, runs: list[Json]) -> None:
    """Check that the target received each run's first request after the previous run had finished."""
    first_s: dict[str, float] = {}
    for request in sink.requests:
        first_s.setdefault(request.run_id, request.arrived_s)
    started = sorted((run for run in runs if run["run_id"] in first_s), key=lambda run: first_s[run["run_id"]])
    assert len(started) >= 2
    for before, after in pairwise(started):
        assert unix_s(before["finished_at"]) <= first_s[after["run_id"]]


def check_policy(policy: str, runs: list[Json]) -> None:
    ids = {run["run_id"] for run in runs}
    skipped = [run for run in runs if run["state"] == "skipped" and run["reason"] != "paused"]
    replaced = [run for run in runs if run["state"] == "cancelled"]
    others = {run["state"] for run in runs if not run.get("parked")} - {"skipped", "cancelled"}
    assert others == {"succeeded"}
    assert all(run["reason"].partition(": ")[2] in ids for run in skipped)
    if policy == "replace":
        assert replaced and {run["reason"].partition(":")[0] for run in replaced} == {"replaced"}
    else:
        assert skipped and not replaced
    if policy == "queue_one":
        held, next_one = [run for run in runs if run["state"] == "succeeded"][:2]
        assert unix_s(next_one["due_at"]) == unix_s(held["due_at"]) + 1, "the next tick was not the one queued"
