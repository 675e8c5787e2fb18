"""(M4, M9) Deadlines hold although the node that was to see to them has been killed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from bench.harness.api import Api, Json, spread
from bench.harness.local_cluster import LocalCluster
from bench.harness.stats import unix_s
from tests.support.cluster.conditions import create, final_runs_of, follower_of, http_target, leader_of, runs_of, until
from tests.support.cluster.sink import Seen, Sink

JOBS = 16
"""Of each kind: enough that the node to be killed has some of them."""
DEADLINE_S = 4.0
FAILOVER_S = 8.0
"""From the kill until nothing stands under the killed node's name any more, at the most: its session's TTL, a renewal
before the kill, and a slow machine."""
SLACK_S = 3.0
STAMPS_S = 0.01
"""The stamps are in whole milliseconds, of two readings of the clock."""


async def hang(seen: Seen) -> int:
    await asyncio.Event().wait()
    return 200


async def test_timeouts_of_attempts_and_runs_and_start_deadlines_hold_after_a_node_was_killed(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    sink.answer = hang

    async def made(kind: str, **fields: Any) -> list[Json]:
        target = http_target(f"{sink.url}/{kind}")
        return await spread(
            range(JOBS), lambda number: create(api, f"{kind}-{number}", schedule="@every 1d", target=target, **fields)
        )

    by_attempt = await made("attempt", timeout_s=DEADLINE_S, max_retries=1, backoff_base_s=0.5)
    by_run = await made("run", timeout_s=60, run_timeout_s=DEADLINE_S, max_retries=5, backoff_base_s=0.5)
    by_start = await made("start", timeout_s=60, start_deadline_s=DEADLINE_S, overlap_policy="queue_one")

    async def begin(job: Json) -> Json:
        return await api.call("POST", f"/v1/jobs/{job['job_id']}:run", json={})

    await spread([*by_attempt, *by_run, *by_start], begin)
    await sink.wait_count(3 * JOBS, timeout_s=10)
    parked = await spread(by_start, begin)
    victim = follower_of(cluster, await leader_of(api))
    for job in by_run:  # a run timeout ends only runs that are known to have started
        await until("the start is reported", partial(runs_of, api, job["job_id"], "&state=running"), 10)
    await cluster.kill(victim)

    async def of(jobs: list[Json], holds: Callable[[Json], None]) -> None:
        found = await spread(jobs, lambda job: final_runs_of(api, job["job_id"], timeout_s=30))
        runs = [run for [run] in found]
        assert victim in {run["attempts"][0]["node"] for run in runs}, "the kill hit none of them"
        for run in runs:
            holds(run)

    def attempts_timed_out(run: Json) -> None:
        *lost, first, second = run["attempts"]
        assert [(one["outcome"], one["node"]) for one in lost] in ([], [("lost", victim)])
        assert (run["state"], first["outcome"], second["outcome"]) == ("dead", "timed_out", "timed_out")
        assert DEADLINE_S - STAMPS_S <= seconds(second) < DEADLINE_S + SLACK_S

    def run_timed_out(run: Json) -> None:
        assert (run["state"], run["reason"], len(run["attempts"])) == ("dead", "run_timeout", 1)
        bound_s = FAILOVER_S if run["attempts"][0]["node"] == victim else DEADLINE_S
        took_s = unix_s(run["finished_at"]) - unix_s(run["release_at"])
        assert DEADLINE_S - STAMPS_S <= took_s < bound_s + SLACK_S

    await of(by_attempt, attempts_timed_out)
    await of(by_run, run_timed_out)
    assert len([seen for seen in sink.seen if seen.path == "run"]) == JOBS, "a run out of time was tried again"

    for job, waiting in zip(by_start, parked, strict=True):
        [run] = [run for run in await runs_of(api, job["job_id"]) if run["run_id"] == waiting["run_id"]]
        assert (run["state"], run["reason"], run["attempts"]) == ("skipped", "deadline", [])
        assert DEADLINE_S - STAMPS_S <= unix_s(run["finished_at"]) - unix_s(run["release_at"]) < DEADLINE_S + SLACK_S
    assert not {seen.run_id for seen in sink.seen} & {run["run_id"] for run in parked}


def seconds(attempt: Json) -> float:
    return unix_s(attempt["finished_at"]) - unix_s(attempt["started_at"])
