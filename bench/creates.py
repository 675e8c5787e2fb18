"""The create benchmarks: how fast cron jobs can be defined, and how fast one-off jobs pass through."""

import asyncio
import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from bench.harness.api import Api, Json, spread
from bench.harness.benchmark import Environment
from bench.harness.cpu import CpuMeter
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, names, yearly_schedule
from bench.harness.stats import Round
from node.base.clock import rfc3339

RATE, MISSING = "creates per s", "sampled jobs missing"
SAMPLE = 500
"""Number of acknowledged jobs that are read back."""
ONE_OFF_RATE, REFUSED, KEPT = "jobs per s", "creates refused", "jobs not deleted"
DUE_AFTER_MS = 3_000
SETTLE_S = 8
"""Seconds from the last create to the end of the CPU measurement, in which the last jobs run and are deleted."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Creates:
    """Creation of `jobs` jobs, with the requests spread over all nodes."""

    jobs: int
    connections: int = 0
    """Number of connections that each create one job at a time, or 0 to use the batch API."""

    @property
    def description(self) -> str:
        how = f"one by one over {self.connections} connections" if self.connections else "in batches"
        return f"{self.jobs:,} jobs created {how}"

    async def measure(self, env: Environment) -> Round:
        def each(number: int) -> Json:
            return {"schedule": yearly_schedule(number), "target": env.receiver.target(number)}

        job_names = names("job", self.jobs)
        create = self._create_singly if self.connections else create_jobs
        async with env.cluster() as (cluster, api):
            cpu, started = await CpuMeter.start(cluster, api), env.clock.monotonic()
            job_ids = await create(api, job_names, each)
            rate, cpu_figures = self.jobs / (env.clock.monotonic() - started), cpu.figures(self.jobs, "job")
            sample = job_ids[:: max(self.jobs // SAMPLE, 1)]
            responses = await spread(sample, lambda job_id: api.once("GET", f"/v1/jobs/{job_id}"), at_once=8)
        return {RATE: rate, MISSING: sum(status != 200 for status, _ in responses), **cpu_figures}

    async def _create_singly(self, api: Api, job_names: Sequence[str], each: Callable[[int], Json]) -> list[str]:
        async def create(number: int) -> str:
            status, body = await api.post_lean("/v1/jobs", {"name": job_names[number], "tz": "UTC", **each(number)})
            if status != 201:
                raise BenchFailed(f"a create was rejected with status {status}: {body}")
            return str(body["job_id"])

        return await spread(range(len(job_names)), create, at_once=self.connections)


@dataclass(frozen=True, kw_only=True, slots=True)
class OneOffs:
    """One-off jobs that are created singly for `seconds` seconds. Each is due 3 s later, and deleted after its run."""

    seconds: int = 20
    connections: int = 32

    @property
    def description(self) -> str:
        return f"one-off jobs created singly over {self.connections} connections for {self.seconds} s, run and deleted"

    async def measure(self, env: Environment) -> Round:
        async with env.cluster() as (cluster, api):
            cpu = await CpuMeter.start(cluster, api)
            responses = await self._create(env, api)
            job_ids = [body["job_id"] for status, body in responses if status == 201]
            if not job_ids:
                raise BenchFailed(f"every create was rejected: {responses[0]}")
            await asyncio.sleep(SETTLE_S)
            cpu_figures = cpu.figures(len(job_ids), "job")
            await env.receiver.wait_for(job_ids, None)
            kept = len(await api.pages("/v1/jobs?limit=500"))
        figures = {ONE_OFF_RATE: len(job_ids) / self.seconds, REFUSED: len(responses) - len(job_ids), KEPT: kept}
        return {**figures, **(await env.receiver.deliveries(job_ids, None)).figures(), **cpu_figures}

    async def _create(self, env: Environment, api: Api) -> list[tuple[int, Json]]:
        end_s, numbers = env.clock.monotonic() + self.seconds, itertools.count()
        responses = []

        async def keep_creating() -> None:
            while env.clock.monotonic() < end_s:
                name = f"job-{next(numbers)}"
                job = {
                    "name": name,
                    "run_at": rfc3339(env.clock.wall_ms() + DUE_AFTER_MS),
                    "target": env.receiver.target(name),
                    "after_completion": "delete",
                    "idempotency_key": name,
                }
                responses.append(await api.once("POST", "/v1/jobs", json=job))

        await asyncio.gather(*(keep_creating() for _ in range(self.connections)))
        return responses
