"""A receiver sees the limits of concurrency groups kept while the leader is killed."""

import asyncio
import json
from collections import Counter
from itertools import combinations

import pytest

from bench.harness.api import Api, spread
from node.launcher.cluster import LocalCluster
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import create, final_runs_of, http_target, leader_of, until
from tests.support.cluster.sink import RecordedRequest, Sink

RATE = 20
GROUPS = {"lock": {"max_concurrent": 1}, "pool": {"max_concurrent": 3}, "paced": {"max_per_s": RATE}}
JOBS = {"lock": 4, "pool": 12, "paced": 40}
TICKS = 4
WORK_S = 0.3


@pytest.mark.long
async def test_limits_hold_and_no_run_is_lost_when_the_leader_is_killed(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    active, peak = Counter[str](), Counter[str]()

    async def work(request: RecordedRequest) -> int:
        active[request.path] += 1
        peak[request.path] = max(peak[request.path], active[request.path])
        await asyncio.sleep(WORK_S)
        active[request.path] -= 1
        return 500 if len(sink.requests) % 10 == 0 and request.attempt == 1 else 200

    sink.respond = work
    for name, limits in GROUPS.items():
        await api.call("PUT", f"/v1/groups/{name}", json=limits)
    fields = {"schedule": "@every 1s", "max_runs": TICKS, "backoff_base_s": 0.5, "lease_s": 10}
    jobs = await spread(
        [(name, f"{name}-{number}") for name, count in JOBS.items() for number in range(count)],
        lambda job: create(api, job[1], group=job[0], target=http_target(f"{sink.url}/{job[0]}"), **fields),
    )
    await sink.wait_count(3 * RATE, timeout_s=30)
    await cluster.kill(await leader_of(api))
    before_kill = len(sink.requests)

    async def has_finished() -> bool:
        return len({request.run_id for request in sink.requests}) >= TICKS * len(jobs)

    await until("every tick was delivered", has_finished, 90)
    for job in jobs:
        assert [run["state"] for run in await final_runs_of(api, job["job_id"])] == TICKS * ["succeeded"]
    assert {request.path for request in sink.requests[before_kill:]} == GROUPS.keys()
    assert (peak["lock"], peak["pool"]) == (1, 3)
    tokens = [request.token for request in sink.requests if request.path == "lock"]
    assert tokens == sorted(set(tokens))
    arrivals = enumerate(request.arrived_s for request in sink.requests if request.path == "paced")
    ahead_s = max((j - i) / RATE - (last_s - first_s) for (i, first_s), (j, last_s) in combinations(arrivals, 2))
    assert ahead_s <= 1.5, "the documented 0.5 s, and a second for a busy machine"
    assert {(group["running"], group["waiting"]) for group in await api.pages("/v1/groups?limit=10")} == {(0, 0)}

    code, output = await horae("verify", "--server", cluster.urls[cluster.running[0]], "-o", "json")
    assert code == 0, output
    assert [json.loads(output)[count] for count in ("ran", "unaccounted")] == [TICKS * len(jobs), 0], output
