"""The sustained benchmark: a steady load of recurring HTTP jobs. Other benchmarks use `start_load`."""

import math
from dataclasses import dataclass
from functools import partial
from typing import Any

from bench.harness.api import Api, Json
from bench.harness.benchmark import Environment
from bench.harness.cpu import CpuMeter
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, names
from bench.harness.receiver import DELIVERY_ERRORS, Deliveries
from bench.harness.stats import Round
from node.base.clock import rfc3339

RATE, ARCHIVED = "callbacks per s", "runs archived"
START_AFTER_S = 8
"""Seconds from creating the jobs to their first tick. It exceeds the 5 s by which nodes prepare runs."""
WARM_UP_S = 5
"""Seconds of load before the measurement, in which connections open."""
CREATES_PER_S = 2_000
"""A low estimate of the creation rate, so that all jobs exist before their first tick."""
TIMED_JOBS = 30


@dataclass(frozen=True, kw_only=True, slots=True)
class Sustained:
    """`rate` callbacks per second for `seconds` seconds, plus one per second from each of TIMED_JOBS jobs."""

    rate: int = 1_000
    seconds: int = 30
    every_s: int = 10
    """The jobs' interval. Above 1, jitter spreads their runs over it, and only the timed jobs have a start delay."""
    members: int = 3

    def __post_init__(self) -> None:
        if self.seconds % self.every_s:
            raise ValueError("seconds must be a multiple of every_s, or the last interval would raise the rate")

    @property
    def description(self) -> str:
        spread = ", spread by jitter" if self.every_s > 1 else ""
        size = " on one node" if self.members == 1 else ""
        return f"{self.rate:,} callbacks/s for {self.seconds} s{size}{spread}"

    async def measure(self, env: Environment) -> Round:
        receiver, jobs, jitter_s = env.receiver, self.rate * self.every_s, self.every_s if self.every_s > 1 else 0
        async with env.cluster(size=self.members) as (cluster, api):
            ready_s = env.clock.wall_ms() / 1000 + jobs / CREATES_PER_S + 1 + START_AFTER_S
            first_s = math.ceil(ready_s / self.every_s) * self.every_s
            each_s = range(first_s, first_s + self.seconds)
            ticks_s = each_s[:: self.every_s]
            create = partial(
                create_jobs,
                api,
                each=lambda number: {"target": receiver.target(number)},
                starts_at=rfc3339(first_s * 1000),
                ends_at=rfc3339(each_s.stop * 1000 - 500),
            )
            job_ids = await create(names("load", jobs), schedule=f"@every {self.every_s}s", jitter_s=jitter_s)
            timed_ids = await create(names("timed", TIMED_JOBS), schedule="@every 1s")
            if env.clock.wall_ms() / 1000 > first_s - 1:
                raise BenchFailed(f"creating {jobs:,} jobs took longer than estimated; is the machine busy?")
            await env.sleep_until(first_s - START_AFTER_S)
            env.progress(f"measuring {self.description}")
            cpu = await CpuMeter.start(cluster, api)
            await env.sleep_until(end_s := each_s.stop + self.every_s + 3)
            cpu.sample()
            archived = await api.gauge("horae_archive_runs", node="n1")
            await receiver.wait_for(job_ids, ticks_s)
        of_load, of_timed = await receiver.deliveries(job_ids, ticks_s), await receiver.deliveries(timed_ids, each_s)
        load, timed = sustained_figures(of_load, each_s), of_timed.figures()
        cpu_figures = cpu.figures(of_load.count_before(end_s) + of_timed.count_before(end_s))
        errors = {name: load[name] + timed[name] for name in DELIVERY_ERRORS}
        return {**load, **(timed if jitter_s else {}), **errors, ARCHIVED: archived, **cpu_figures}


async def start_load(env: Environment, api: Api, *, rate: int, seconds: int, **more: Any) -> tuple[list[str], range]:
    """Start `rate` callbacks per second, which continue until the cluster stops. `more` are job fields.

    Returns just after the warm-up, with the job IDs and the next `seconds` ticks in Unix seconds.
    """
    first_s = env.clock.wall_ms() // 1000 + START_AFTER_S
    fields: Json = {"schedule": "@every 1s", "starts_at": rfc3339(first_s * 1000), "target": env.receiver.target()}
    job_ids = await create_jobs(api, names("load", rate), **fields, **more)
    start_s = max(first_s, env.clock.wall_ms() // 1000 + 1) + WARM_UP_S
    await env.sleep_until(start_s - 0.1)
    env.progress(f"measuring {rate:,} callbacks/s for {seconds} s")
    return job_ids, range(start_s, start_s + seconds)


def sustained_figures(deliveries: Deliveries, ticks_s: range) -> Round:
    """Compute the figures of a steady load. The rate counts only callbacks that arrived before the window ended."""
    return {RATE: deliveries.count_before(ticks_s.stop) / len(ticks_s), **deliveries.figures()}
