"""The create benchmarks: how fast cron jobs with HTTP targets can be defined, in batches and one by one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from bench.harness.api import Api, spread
from bench.harness.benchmark import Environment
from bench.harness.cpu import CpuMeter
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, distant_schedule, names
from bench.harness.stats import Round
from bench.harness.targets import Target, at_least, at_most

RATE, MISSING = "creates per s", "sampled jobs missing"
SAMPLE = 500
"""Number of acknowledged jobs that are read back."""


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

    @property
    def targets(self) -> Mapping[str, Target]:
        must, aim = (1_500, 3_000) if self.connections else (10_000, 30_000)
        return {RATE: at_least(must, aim, scaled=True), MISSING: at_most(0)}

    async def measure(self, env: Environment) -> Round:
        job_names = names("job", self.jobs)
        create = self._create_singly if self.connections else create_jobs
        async with env.cluster() as (cluster, api):
            cpu, started = await CpuMeter.start(cluster, api), env.clock.monotonic()
            job_ids = await create(api, job_names, schedule=distant_schedule(env.clock), target=env.receiver.target)
            rate, cpu_figures = self.jobs / (env.clock.monotonic() - started), cpu.figures(self.jobs, "job")
            sample = job_ids[:: max(self.jobs // SAMPLE, 1)]
            responses = await spread(sample, lambda job_id: api.once("GET", f"/v1/jobs/{job_id}"), at_once=8)
        return {RATE: rate, MISSING: sum(status != 200 for status, _ in responses), **cpu_figures}

    async def _create_singly(self, api: Api, job_names: Sequence[str], **fields: Any) -> list[str]:
        async def create(name: str) -> str:
            status, body = await api.post_lean("/v1/jobs", {"name": name, "tz": "UTC", **fields})
            if status != 201:
                raise BenchFailed(f"a create was rejected with status {status}: {body}")
            return str(body["job_id"])

        return await spread(job_names, create, at_once=self.connections)
