"""Bulk job creation and run retrieval through the public API."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from bench.harness.api import Api, Json, spread
from bench.harness.errors import BenchFailed
from node.base.clock import Clock

FINAL = frozenset({"succeeded", "dead", "cancelled", "skipped"})
POLL_EVERY_S = 0.5
PAGE = 500
BATCH_JOBS = 5_000
BATCHES_AT_ONCE = 3


def names(prefix: str, count: int) -> list[str]:
    """Return `count` distinct job names."""
    return [f"{prefix}-{number}" for number in range(count)]


def distant_schedule(clock: Clock) -> str:
    """Return a daily cron expression whose next tick is about twelve hours away."""
    return f"0 {(clock.wall_ms() // 3_600_000 + 12) % 24} * * *"


async def create_jobs(api: Api, job_names: Sequence[str], **fields: Any) -> list[str]:
    """Create one job per name through the batch API, and return the job IDs in order.

    `fields` are the other job fields. Raises BenchFailed if a job is rejected.
    """

    async def create(first: int) -> list[str]:
        jobs = [{"name": name, "tz": "UTC", **fields} for name in job_names[first : first + BATCH_JOBS]]
        results = await api.batch(jobs)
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
