"""The mission benchmark: the design load on its whole table, minute after minute."""

import asyncio
import math
import secrets
import shutil
from collections import defaultdict
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from statistics import median

from bench.harness.api import Api
from bench.harness.benchmark import Environment
from bench.harness.cpu import disk_bytes
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, distant_schedule
from bench.harness.receiver import Deliveries
from bench.harness.stats import Round, percentile
from bench.large_table.generate import write_cluster
from bench.mission.generate import DailyJobs, add_earlier_tick
from bench.mission.operators import Operators
from node.launcher.cluster import LocalCluster

MINUTE_S = 60
MINUTES_MAX = 12 * 60
"""The longest span of the ticks. They must all be less than a day away when their jobs are created."""
PROBE_JOBS = 50_000
SLOWDOWN = 2.0
"""A large table takes up to this many times as long per job as the probe, including its copies."""
START_S = 30
"""Time for the nodes to start, and to prepare the first burst."""
SETTLE_S = 20
"""Time for the results of the last burst to be recorded."""
START_TIMEOUT_S = 600.0
FIRST_P99, WORST_P99 = "start delay p99, first minute (s)", "start delay p99, worst minute (s)"
MEDIAN_P99 = "start delay p99, median minute (s)"
EMPTY_CREATES = "bulk creates per s, empty table"
FULL_CREATES = "bulk creates per s, full table"
WRITTEN = "disk writes per run and member (KB)"
READ = "disk reads per run and member (KB)"


@dataclass(frozen=True, kw_only=True, slots=True)
class Mission:
    """`jobs` daily jobs that have run before, of which about `per_minute` are due at the start of each minute.

    Meanwhile the dashboard is open, and commands run every minute. The leader is killed in a burst after a sixth of
    the time, and a backup starts after a third. Before and afterwards, `creates` jobs are created in batches.
    """

    jobs: int = 10_000_000
    per_minute: int = 69_444
    """The default is 100 million runs a day."""
    minutes: int = 30
    teams: int = 200
    creates: int = 100_000

    def __post_init__(self) -> None:
        if not 2 <= self.minutes <= MINUTES_MAX:
            raise ValueError(f"minutes must be from 2 to {MINUTES_MAX}: the kill and the backup follow the first")

    @property
    def description(self) -> str:
        table = f"{self.jobs:,} jobs of {self.teams} teams"
        return f"{table}, of which {self._due_per_minute:,} are due in each of {self.minutes} minutes"

    @property
    def _period(self) -> int:
        """The number of minutes over which the jobs are spread."""
        return min(max(round(self.jobs / self.per_minute), self.minutes), MINUTES_MAX)

    @property
    def _due_per_minute(self) -> int:
        return round(self.jobs / self._period)

    async def measure(self, env: Environment) -> Round:
        async with env.cluster("empty") as (_, api):
            creates = {EMPTY_CREATES: await self._measure_creates(env, api)}
        lead_s = await self._estimate_generation_s(env) + START_S
        first_s = math.ceil((env.clock.wall_ms() / 1000 + lead_s) / MINUTE_S) * MINUTE_S
        env.progress(f"the first jobs are due in {first_s - env.clock.wall_ms() / 1000:.0f} s")
        directory = env.directory / "mission"
        table = await self._generate(env, directory, self.jobs, first_s)
        ticks_s = table.measured_ticks_s
        async with env.cluster(str(directory), start_timeout_s=START_TIMEOUT_S) as (cluster, api):
            if env.clock.wall_ms() / 1000 > first_s:
                raise BenchFailed(f"creating {self.jobs:,} jobs took more than {lead_s:.0f} s; is the machine busy?")
            operators = Operators(env, cluster, api)
            async with asyncio.TaskGroup() as group:
                disk = group.create_task(self._measure_disk(env, cluster, ticks_s))
                group.create_task(operators.watch_dashboard(ticks_s[-1]))
                group.create_task(operators.run_commands(ticks_s))
                kill_tick_s = ticks_s[math.ceil(self.minutes / 6)]
                back_up_s = ticks_s[math.ceil(self.minutes / 3)] + MINUTE_S / 2
                group.create_task(operators.kill_and_back_up(kill_tick_s, back_up_s))
            await env.receiver.wait_for(table.measured_ids, None)
            await api.call("POST", "/v1/cluster:pause", json={})
            creates[FULL_CREATES] = await self._measure_creates(env, api)
        deliveries = await env.receiver.deliveries(table.measured_ids, None)
        delays = _delays_by_minute(deliveries)
        return {**delays, **deliveries.figures(), **disk.result(), **operators.figures(), **creates}

    async def _measure_creates(self, env: Environment, api: Api) -> float:
        """Return the rate at which the largest team creates jobs with random names."""
        names = [f"customer-{secrets.token_hex(8)}" for _ in range(self.creates)]
        schedule = distant_schedule(env.clock)
        await asyncio.sleep(SETTLE_S)
        started_s = env.clock.monotonic()
        await create_jobs(api, names, team="team-0", schedule=schedule, target=env.receiver.target())
        return self.creates / (env.clock.monotonic() - started_s)

    async def _generate(self, env: Environment, directory: Path, count: int, first_s: int) -> DailyJobs:
        ticks_s = range(first_s, first_s + self._period * MINUTE_S, MINUTE_S)
        measured_s = ticks_s[: self.minutes]
        table = DailyJobs(ticks_s=ticks_s, measured_ticks_s=measured_s, teams=self.teams, target=env.receiver.target())
        jobs = table.generate(count, env.clock, env.progress)
        await asyncio.to_thread(write_cluster, directory, count, jobs, add_earlier_tick)
        return table

    async def _estimate_generation_s(self, env: Environment) -> float:
        count = min(self.jobs, PROBE_JOBS)
        directory = env.directory / "probe"
        started = env.clock.monotonic()
        await self._generate(env, directory, count, env.clock.wall_ms() // 1000 + 60 * MINUTE_S)
        took_s = env.clock.monotonic() - started
        await asyncio.to_thread(shutil.rmtree, directory)
        return took_s / count * self.jobs * SLOWDOWN

    async def _measure_disk(self, env: Environment, cluster: LocalCluster, ticks_s: range) -> Round:
        """Return the disk traffic of the median minute, which has neither the backup nor the restart."""
        samples = []
        for at_s in (*ticks_s, ticks_s[-1] + MINUTE_S):
            await env.sleep_until(at_s - 1)
            samples.append(disk_bytes(cluster))
        runs = self._due_per_minute * len(cluster.places)
        minutes = list(pairwise(samples))
        return {
            WRITTEN: median(after.written - before.written for before, after in minutes) / runs / 1000,
            READ: median(after.read - before.read for before, after in minutes) / runs / 1000,
        }


def _delays_by_minute(deliveries: Deliveries) -> Round:
    delays_s = defaultdict(list)
    for due_s, arrived_s in deliveries.times_s:
        delays_s[due_s].append(arrived_s - due_s)
    p99s = [percentile(delays_s[due_s], 0.99) for due_s in sorted(delays_s)]
    return {FIRST_P99: p99s[0], MEDIAN_P99: median(p99s), WORST_P99: max(p99s)}
