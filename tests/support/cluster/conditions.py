"""Helpers that poll a cluster's API, because its nodes run in other processes."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp

from bench.harness import jobs
from bench.harness.api import Api, Json
from node.base.clock import rfc3339
from node.launcher.cluster import LocalCluster

POLL_EVERY_S = 0.1
RARE_SCHEDULE = "@every 3660d"
"""For jobs that must not tick during a test. `@every 1h` would tick on the hour, not an hour after its creation."""


async def until[Value](what: str, poll: Callable[[], Awaitable[Value | None]], timeout_s: float) -> Value:
    """Poll `poll` and return its first truthy value. Raise AssertionError after `timeout_s`."""
    value: Value | None = None
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        value = await poll()
        if value:
            return value
        await asyncio.sleep(POLL_EVERY_S)
    raise AssertionError(f"timed out after {timeout_s} s waiting for: {what} (last value: {value!r})")


async def sleep_until(unix_s: float) -> None:
    """Sleep until a wall-clock time, such as a tick's due time."""
    await asyncio.sleep(max(unix_s - time.time(), 0))


async def leader_of(api: Api, *, other_than: str | None = None, timeout_s: float = 15.0) -> str:
    """Wait until a node reports a leader other than `other_than`, and return the leader."""

    async def poll() -> str | None:
        try:
            _, cluster = await api.once("GET", "/v1/cluster?consistency=local")
        except aiohttp.ClientError, OSError, TimeoutError:
            return None
        leader = cluster.get("leader")
        return leader if leader != other_than else None

    return await until("a leader", poll, timeout_s)


async def wait_balanced(api: Api) -> None:
    """Wait until each node has its share of the buckets. Runs go to their bucket's owner, and /readyz does not wait."""

    async def is_balanced() -> bool:
        counts = [node["buckets"] for node in (await api.call("GET", "/v1/cluster"))["nodes"]]
        return bool(0 < min(counts) >= max(counts) - 1)

    await until("the buckets are balanced", is_balanced, 30)


def follower_of(cluster: LocalCluster, leader: str) -> str:
    return next(name for name in cluster.places if name != leader)


async def create(api: Api, name: str, **fields: Any) -> Json:
    """Create a job, retrying with an idempotency key until it is acknowledged."""
    return await api.call("POST", "/v1/jobs", json={"name": name, "idempotency_key": f"key-{name}", **fields})


async def runs_of(api: Api, job_id: str, query: str = "") -> list[Json]:
    """Return all runs of a job, oldest first."""
    runs = await api.pages(f"/v1/jobs/{job_id}/runs?limit=500{query}")
    return sorted(runs, key=lambda run: str(run["due_at"]))


async def final_runs_of(api: Api, job_id: str, query: str = "", timeout_s: float = 30.0) -> list[Json]:
    """Wait until a job has runs and all of them are finished or wait for its resume, and return them."""

    async def poll() -> list[Json] | None:
        runs = await runs_of(api, job_id, query)
        unfinished = {run["reason"] for run in runs if run["state"] not in jobs.FINAL}
        return runs if unfinished <= {"waiting: the job is paused"} else None

    return await until(f"final runs of {job_id}", poll, timeout_s)


def http_target(url: str, **fields: Any) -> Json:
    return {"type": "http", "url": url, **fields}


def api_time(seconds: float) -> str:
    """Format Unix seconds as an API timestamp."""
    return rfc3339(round(seconds * 1000))
