"""The burst benchmarks: many cron jobs with HTTP targets that are due in the same second."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from bench.harness.api import Api
from bench.harness.benchmark import Environment
from bench.harness.cpu import CpuMeter
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, distant_schedule, final_runs, names
from bench.harness.receiver import EXACTLY_ONCE, Deliveries
from bench.harness.stats import Round
from bench.harness.targets import Target
from node.launcher.cluster import LocalCluster

RATE_TO_BARE = "callbacks per s / bare"
PROBE_JOBS_MAX = 2_000
"""Size of the trial batch that estimates how long it takes to create the jobs."""
FINISH_TIMEOUT_S = 120.0
SAMPLE = 50
"""Number of jobs whose runs are polled to see that the results are recorded. Polling all of them would add load."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Burst:
    """`jobs` daily jobs that all have the same tick, as at midnight."""

    jobs: int = 10_000
    overlap_policy: str = "allow"
    cron: bool = True
    """Use a cron expression, and so wait for a whole minute. Otherwise use `@every`, which is quicker to try out."""
    speed_targets: Mapping[str, Target] | None = None

    @property
    def description(self) -> str:
        policy = "" if self.overlap_policy == "allow" else f", overlap policy {self.overlap_policy}"
        return f"{self.jobs:,} {'cron' if self.cron else 'interval'} callbacks due in one second{policy}"

    @property
    def targets(self) -> Mapping[str, Target]:
        return {**(self.speed_targets or {}), **EXACTLY_ONCE}

    @property
    def margin_s(self) -> float:
        """Seconds from creating the last job to the tick. Real jobs exist long before nodes prepare their runs."""
        return min(8 + self.jobs / 2_000, 60)

    async def measure(self, env: Environment) -> Round:
        async with env.cluster() as (cluster, api):
            return await self.measure_on(env, cluster, api)

    async def measure_on(self, env: Environment, cluster: LocalCluster, api: Api, prefix: str = "burst") -> Round:
        """Run the burst on an existing cluster. Job names start with `prefix`."""
        lead_s = await self._estimate_creation_s(env, api, prefix) + self.margin_s
        step_s = 60 if self.cron else 10
        due_s = math.ceil((env.clock.wall_ms() / 1000 + lead_s) / step_s) * step_s
        env.progress(f"the jobs are due in {due_s - env.clock.wall_ms() / 1000:.0f} s")
        await env.sleep_until(due_s - lead_s)
        fields = {"schedule": self._schedule(due_s), "overlap_policy": self.overlap_policy}
        job_ids = await create_jobs(api, names(prefix, self.jobs), target=env.receiver.target, **fields)
        if env.clock.wall_ms() / 1000 > due_s - 1:
            raise BenchFailed(f"creating {self.jobs:,} jobs took more than {lead_s:.0f} s; is the machine busy?")
        cpu = await CpuMeter.start(cluster, api)
        await env.sleep_until(due_s + 1)
        env.progress("waiting for the callbacks")
        await env.receiver.wait_for(job_ids, [due_s])
        await final_runs(api, job_ids[:: max(self.jobs // SAMPLE, 1)], "", timeout_s=FINISH_TIMEOUT_S)
        cpu_figures = cpu.figures(self.jobs)
        return {**burst_figures(await env.receiver.deliveries(job_ids, [due_s]), due_s, env.bare_per_s), **cpu_figures}

    def _schedule(self, due_s: int) -> str:
        if not self.cron:
            return f"@every {due_s // 10}s"  # intervals count from 1970, so the tenth tick is at due_s
        due = datetime.fromtimestamp(due_s, UTC)
        return f"{due.minute} {due.hour} * * *"

    async def _estimate_creation_s(self, env: Environment, api: Api, prefix: str) -> float:
        count, started = min(self.jobs, PROBE_JOBS_MAX), env.clock.monotonic()
        schedule = distant_schedule(env.clock)
        await create_jobs(api, names(f"{prefix}-probe", count), target=env.receiver.target, schedule=schedule)
        return (env.clock.monotonic() - started) / count * self.jobs * 1.25


def burst_figures(deliveries: Deliveries, due_s: float, bare_per_s: float) -> Round:
    """Compute a burst's figures. The rate counts from the due instant to the last arrival."""
    rate = len(deliveries.times_s) / (deliveries.last_s - due_s)
    return {"callbacks per s": rate, RATE_TO_BARE: rate / bare_per_s, **deliveries.figures()}
