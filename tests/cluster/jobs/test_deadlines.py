"""Timeouts and start deadlines are enforced after the node that held the run is killed."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from bench.harness.api import Api, Json, spread
from bench.harness.stats import unix_s
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import (
    RARE_SCHEDULE,
    create,
    final_runs_of,
    http_target,
    leader_of,
    runs_of,
    until,
)
from tests.support.cluster.sink import RecordedRequest, Sink

JOBS = 16
"""Jobs of each kind: enough that a follower holds some of every kind."""
DEADLINE_S = 4.0
FAILOVER_S = 12.0
"""Maximum time until the killed node holds no runs: their lease, a renewal just before the kill, and slack."""
SLACK_S = 3.0
ROUNDING_S = 0.01
"""Tolerance for the difference of two timestamps in whole milliseconds."""


async def hang(request: RecordedRequest) -> int:
    await asyncio.Event().wait()
    return 200


@pytest.mark.long
async def test_timeouts_and_start_deadlines_are_enforced_after_a_node_is_killed(
    cluster: LocalCluster, api: Api, sink: Sink
) -> None:
    sink.respond = hang

    async def create_jobs(kind: str, **fields: Any) -> list[Json]:
        target = http_target(f"{sink.url}/{kind}")
        return await spread(
            range(JOBS),
            lambda number: create(api, f"{kind}-{number}", schedule=RARE_SCHEDULE, target=target, lease_s=10, **fields),
        )

    by_attempt = await create_jobs("attempt", timeout_s=DEADLINE_S, max_retries=1, backoff_base_s=0.5)
    by_run = await create_jobs("run", timeout_s=60, run_timeout_s=DEADLINE_S, max_retries=5, backoff_base_s=0.5)
    by_start = await create_jobs("start", timeout_s=60, start_deadline_s=DEADLINE_S, overlap_policy="queue_one")

    async def trigger(job: Json) -> Json:
        return await api.call("POST", f"/v1/jobs/{job['job_id']}:run", json={})

    await spread([*by_attempt, *by_run, *by_start], trigger)
    await sink.wait_count(3 * JOBS, timeout_s=10)
    queued = await spread(by_start, trigger)
    leader = await leader_of(api)

    async def holders(jobs: list[Json]) -> set[str]:
        """Wait for the starts to be reported, because a run timeout ends only runs that are known to have started."""
        polls = [partial(runs_of, api, job["job_id"], "&state=running") for job in jobs]
        return {run["node"] for [run] in await spread(polls, lambda poll: until("the start is reported", poll, 10))}

    victim = min(await holders(by_attempt) & await holders(by_run) - {leader})
    await cluster.kill(victim)

    async def check_runs(jobs: list[Json], check: Callable[[Json], None]) -> None:
        found = await spread(jobs, lambda job: final_runs_of(api, job["job_id"], timeout_s=30))
        runs = [run for [run] in found]
        assert victim in {run["attempts"][0]["node"] for run in runs}, "the killed node held none of these runs"
        for run in runs:
            check(run)

    def attempts_timed_out(run: Json) -> None:
        lost = [one for one in run["attempts"] if one["outcome"] == "lost"]
        first, second = (one for one in run["attempts"] if one not in lost)
        assert [(one["outcome"], one["node"]) for one in lost] in ([], [("lost", victim)])
        assert (run["state"], first["outcome"], second["outcome"]) == ("dead", "timed_out", "timed_out")
        assert DEADLINE_S - ROUNDING_S <= seconds(second) < DEADLINE_S + SLACK_S

    def run_timed_out(run: Json) -> None:
        assert (run["state"], run["reason"], len(run["attempts"])) == ("dead", "run_timeout", 1)
        bound_s = FAILOVER_S if run["attempts"][0]["node"] == victim else DEADLINE_S
        took_s = unix_s(run["finished_at"]) - unix_s(run["release_at"])
        assert DEADLINE_S - ROUNDING_S <= took_s < bound_s + SLACK_S

    await check_runs(by_attempt, attempts_timed_out)
    await check_runs(by_run, run_timed_out)
    assert len([request for request in sink.requests if request.path == "run"]) == JOBS, "a timed-out run was retried"

    for job, waiting in zip(by_start, queued, strict=True):
        [run] = [run for run in await runs_of(api, job["job_id"]) if run["run_id"] == waiting["run_id"]]
        assert (run["state"], run["reason"], run["attempts"]) == ("skipped", "deadline", [])
        assert DEADLINE_S - ROUNDING_S <= unix_s(run["finished_at"]) - unix_s(run["release_at"]) < DEADLINE_S + SLACK_S
    assert not {request.run_id for request in sink.requests} & {run["run_id"] for run in queued}


def seconds(attempt: Json) -> float:
    return unix_s(attempt["finished_at"]) - unix_s(attempt["started_at"])
