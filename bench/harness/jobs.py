"""Bulk job creation and run retrieval through the public API."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from bench.harness.api import Api, Json, spread
from bench.harness.errors import BenchFailed
from node.base.clock import Clock

FINAL = frozenset({"succeeded", "dead", "cancelled", "skipped"})
POLL_EVERY_S = 0.5
PAGE = 500
BATCH_JOBS = 5_000
BATCHES_AT_ONCE = 3
REALISTIC_SECRETS = {"api": "5f0c7d1e9a3b48c6b2d4e6f8a0c1e3b5", "sign": "c3a19e7b5d2f40861b3d5f7092e4c6a8"}
"""The secrets that `realistic_fields` refers to."""


def names(prefix: str, count: int) -> list[str]:
    """Return `count` distinct job names."""
    return [f"{prefix}-{number}" for number in range(count)]


def distant_schedule(clock: Clock) -> str:
    """Return a daily cron expression whose next tick is about twelve hours away."""
    return f"0 {(clock.wall_ms() // 3_600_000 + 12) % 24} * * *"


def realistic_fields(number: int, url: str) -> Json:
    """Return the fields of a job as users write it: a bearer token, a signature, two labels and 1 KB of `args`."""
    secrets = {"headers": {"Authorization": "Bearer ${secret:api}"}, "signing_secret": "${secret:sign}"}
    return {
        "target": {"type": "http", "url": url, **secrets},
        "labels": {"app": "shop", "customer": str(number)},
        "args": {"customer": number, "text": "x" * 1_000},
    }


def yearly_schedule(number: int) -> str:
    """Return one of 120 cron expressions that are due on 1 July."""
    return f"{number % 60} {number % 24} 1 7 *"


async def create_jobs(
    api: Api, job_names: Sequence[str], each: Callable[[int], Json] = lambda _: {}, **fields: Any
) -> list[str]:
    """Create one job per name through the batch API, and return the job IDs in order.

    `fields` are common to all jobs, and `each` returns those of the job at an index. Raises BenchFailed if a job is
    rejected.
    """

    async def create(first: int) -> list[str]:
        batch = enumerate(job_names[first : first + BATCH_JOBS], first)
        results = await api.batch([{"name": name, "tz": "UTC", **fields, **each(number)} for number, name in batch])
        for result in results:
            if result["status"] >= 400:
                raise BenchFailed(f"the cluster rejected a job: {result}")
        return [result["job_id"] for result in results]

    batches = await spread(range(0, len(job_names), BATCH_JOBS), create, at_once=BATCHES_AT_ONCE)
    return [job_id for batch in batches for job_id in batch]


async def final_runs(api: Api, job_ids: Sequence[str], query: str, *, timeout_s: float) -> list[list[Json]]:
    """Poll until every job has runs matching `query` and all of them are terminal, then return them by job.

    Raises TimeoutError after `timeout_s`.
    """
    found: dict[str, list[Json]] = {}
    async with asyncio.timeout(timeout_s):
        while waiting := [job_id for job_id in job_ids if not _all_final(found.get(job_id))]:
            if found:
                await asyncio.sleep(POLL_EVERY_S)
            found.update(zip(waiting, await spread(waiting, lambda job_id: _runs(api, job_id, query)), strict=True))
    return [found[job_id] for job_id in job_ids]


async def _runs(api: Api, job_id: str, query: str) -> list[Json]:
    return await api.pages(f"/v1/jobs/{job_id}/runs?consistency=local&limit={PAGE}{query}")


def _all_final(runs: list[Json] | None) -> bool:
    return bool(runs) and all(run["state"] in FINAL for run in runs or ())
