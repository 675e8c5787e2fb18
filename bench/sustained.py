"""The sustained benchmarks: a steady load of recurring HTTP jobs. The failover benchmark uses the same load."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from bench.harness.api import Api
from bench.harness.benchmark import Environment
from bench.harness.cpu import CpuMeter
from bench.harness.jobs import create_jobs, names
from bench.harness.receiver import EXACTLY_ONCE, Deliveries
from bench.harness.stats import DELAY_P99, Round
from bench.harness.targets import REFERENCE_BARE_PER_S, Target, at_least, at_most
from node.base.clock import rfc3339

RATE, ARCHIVED = "callbacks per s", "runs archived"
START_AFTER_S = 8
"""Seconds from creating the jobs to their first tick. It exceeds the 5 s by which nodes prepare runs."""
WARM_UP_S = 5
"""Seconds of load before the measurement, in which connections open."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Sustained:
    """`rate` jobs that each run every second, without jitter, for `seconds` seconds."""

    rate: int = 3_000
    seconds: int = 240
    """With default settings, archiving starts after 180 s. The last minute includes its cost."""
    scale_rate: bool = False
    """Multiply `rate` by the machine's speed, as the target is."""

    @property
    def description(self) -> str:
        scaled = ", scaled to the machine," if self.scale_rate else ""
        return f"{self.rate:,} callbacks/s{scaled} for {self.seconds} s"

    @property
    def targets(self) -> Mapping[str, Target]:
        rate = at_least(3_000, 10_000, scaled=self.scale_rate)
        return {RATE: rate, DELAY_P99: at_most(0.5), ARCHIVED: at_least(1), **EXACTLY_ONCE}

    async def measure(self, env: Environment) -> Round:
        rate = int(self.rate * env.bare_per_s / REFERENCE_BARE_PER_S) + 1 if self.scale_rate else self.rate
        async with env.cluster() as (cluster, api):
            job_ids, ticks_s = await start_load(env, api, rate=rate, seconds=self.seconds)
            cpu = await CpuMeter.start(cluster, api)
            await env.sleep_until(ticks_s.stop)
            cpu_figures = cpu.figures(rate * self.seconds)
            archived = await api.gauge("horae_archive_runs", node="n1")
            await env.receiver.wait_for(job_ids, ticks_s)
        deliveries = await env.receiver.deliveries(job_ids, ticks_s)
        return {**sustained_figures(deliveries, ticks_s), ARCHIVED: archived, **cpu_figures}


async def start_load(env: Environment, api: Api, *, rate: int, seconds: int, **more: Any) -> tuple[list[str], range]:
    """Start `rate` callbacks per second, which continue until the cluster stops. `more` are job fields.

    Returns just after the warm-up, with the job IDs and the next `seconds` ticks in Unix seconds.
    """
    first_s = env.clock.wall_ms() // 1000 + START_AFTER_S
    fields = {"schedule": "@every 1s", "starts_at": rfc3339(first_s * 1000), "target": env.receiver.target}
    job_ids = await create_jobs(api, names("load", rate), **fields, **more)
    start_s = max(first_s, env.clock.wall_ms() // 1000 + 1) + WARM_UP_S
    await env.sleep_until(start_s - 0.1)
    env.progress(f"measuring {rate:,} callbacks/s for {seconds} s")
    return job_ids, range(start_s, start_s + seconds)


def sustained_figures(deliveries: Deliveries, ticks_s: range) -> Round:
    """Compute the figures of a steady load. The rate counts only callbacks that arrived before the window ended."""
    in_time = sum(arrived_s < ticks_s.stop for _, arrived_s in deliveries.times_s)
    return {RATE: in_time / len(ticks_s), **deliveries.figures()}
