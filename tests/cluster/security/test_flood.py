"""Under a flood of creates, the cluster throttles clients and keeps its sessions, leader and ticks."""

import asyncio
import re
import time
from collections import Counter
from dataclasses import dataclass, field

import aiohttp
import pytest

from bench.harness.api import Api, Json, spread
from bench.harness.stats import unix_s
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import (
    api_time,
    create,
    final_runs_of,
    leader_of,
    sleep_until,
)

FLOOD_S = 15.0
CONNECTIONS_PER_NODE = 400
BACK_OFF_S = 0.1
"""A tenth of the Retry-After delay."""
TICKING_JOBS = 20
LATE_MAX_S = 2.0
LAG_MAX_S = 1.0
"""Maximum event loop lag. A tenth of this is typical, but the test machine has only two cores."""
FAR_FUTURE = "2099-01-01T00:00:00Z"


@dataclass(kw_only=True)
class FloodResults:
    """Results of the flood: status counts, acknowledged job IDs by name, and requests without a response."""

    statuses: Counter[int] = field(default_factory=Counter)
    acknowledged: dict[str, str] = field(default_factory=dict)
    failed: int = 0


@pytest.mark.long
@pytest.mark.parametrize(("args_bytes", "creates_per_s_min"), [(0, 100), (40_000, 10)], ids=["small", "large"])
async def test_flood_of_creates_expires_no_session_and_delays_no_tick(
    cluster: LocalCluster, api: Api, args_bytes: int, creates_per_s_min: int
) -> None:
    ticking = await spread(
        range(TICKING_JOBS), lambda i: create(api, f"tick-{i}", schedule="@every 1s", target={"type": "noop"})
    )
    leader = await leader_of(api)
    term = await metric(cluster, api, "horae_raft_term")
    started_s = time.time() + 1.0
    await sleep_until(started_s)
    results, lag_s = await asyncio.gather(flood(cluster, args_bytes), worst_lag_s(cluster, api))
    ended_s = time.time()

    assert results.failed == 0
    assert set(results.statuses) <= {201, 409, 429, 503}
    assert results.statuses[429] > 0, "the load was too low to be throttled"
    assert len(results.acknowledged) > creates_per_s_min * FLOOD_S, "too few creates were accepted"
    assert await metric(cluster, api, "horae_lease_expired_total") == 0
    assert not any("lapsed" in cluster.log_tail(name, lines=100_000) for name in cluster.places)
    assert (await leader_of(api), await metric(cluster, api, "horae_raft_term")) == (leader, term)
    assert lag_s < LAG_MAX_S
    for job in ticking:
        await check_ticks(api, job["job_id"], started_s, ended_s)
    await check_acknowledged(api, results.acknowledged)


async def flood(cluster: LocalCluster, args_bytes: int) -> FloodResults:
    """Create jobs for FLOOD_S over many closed-loop connections to every node."""
    results, until_s, args = FloodResults(), time.monotonic() + FLOOD_S, {"text": "x" * args_bytes}
    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(total=30)) as session:
        await asyncio.gather(
            *(
                create_until(session, f"{url}/v1/jobs", f"{node}-{number}", args, until_s, results)
                for node, url in cluster.urls.items()
                for number in range(CONNECTIONS_PER_NODE)
            )
        )
    return results


async def create_until(
    session: aiohttp.ClientSession, url: str, prefix: str, args: Json, until_s: float, results: FloodResults
) -> None:
    number = 0
    while time.monotonic() < until_s:
        name = f"flood-{prefix}-{number}"
        body = {"name": name, "target": {"type": "noop"}, "run_at": FAR_FUTURE, "idempotency_key": name, "args": args}
        try:
            async with session.post(url, json=body) as response:
                results.statuses[response.status] += 1
                created = await response.json(content_type=None)
        except aiohttp.ClientError, TimeoutError:
            results.failed += 1
            continue
        if response.status == 201:
            results.acknowledged[name] = created["job_id"]
            number += 1
        else:
            assert "Retry-After" in response.headers
            await sleep_until(time.time() + BACK_OFF_S)


async def worst_lag_s(cluster: LocalCluster, api: Api) -> float:
    """Return the highest event loop lag of any node, measured near the end of the flood."""
    await sleep_until(time.time() + FLOOD_S - 1.0)
    return max([await metric(cluster, api, "horae_loop_lag_seconds", node=node) for node in cluster.places])


async def metric(cluster: LocalCluster, api: Api, name: str, *, node: str | None = None) -> float:
    """Return the value of an unlabelled metric from `node`, or from the first node."""
    _, text = await api.text("/metrics", node=node or next(iter(cluster.places)))
    found = re.search(rf"^{name} (\S+)$", text, re.MULTILINE)
    assert found is not None, f"there is no metric {name}"
    return float(found[1])


async def check_ticks(api: Api, job_id: str, from_s: float, to_s: float) -> None:
    """Check that every second of the flood has a run that started on time and needed one attempt."""
    runs = await final_runs_of(api, job_id, f"&from={api_time(from_s)}&to={api_time(to_s)}")
    seconds = [unix_s(run["due_at"]) for run in runs]
    assert seconds == [seconds[0] + k for k in range(len(seconds))]
    assert len(seconds) >= int(to_s) - int(from_s) - 1
    for run in runs:
        assert (run["state"], run["attempt"]) == ("succeeded", 1)
        assert unix_s(run["started_at"]) - unix_s(run["due_at"]) <= LATE_MAX_S


async def check_acknowledged(api: Api, acknowledged: dict[str, str]) -> None:
    """Check that every acknowledged job exists with its ID."""
    jobs = await api.pages("/v1/jobs?limit=500")
    assert acknowledged.items() <= {job["name"]: job["job_id"] for job in jobs}.items()
