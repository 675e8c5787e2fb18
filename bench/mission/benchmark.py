"""The mission benchmark: the design load on its whole table, minute after minute."""

import asyncio
import math
import os
import secrets
from collections import defaultdict
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.harness.api import Api, Json, spread
from bench.harness.benchmark import Environment
from bench.harness.cpu import CpuMeter, disk_bytes
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, distant_schedule, names
from bench.harness.receiver import Deliveries
from bench.harness.stats import Round, percentile
from bench.mission.operators import Operators
from bench.mission.table import MINUTE_S, Table
from node.launcher.cluster import LocalCluster

MINUTES_MAX = 12 * 60
"""The longest span of the ticks. They must all be less than a day away when their jobs are created."""
WARM_UP_MAX_S = 120
"""The nodes start no earlier than this before the first burst, so that their cache is still cold."""
SETTLE_S = 20
"""Time for the results of the last burst to be recorded."""
START_TIMEOUT_S = 600.0
STOP_AFTER_TICK_S = 45
BYSTANDERS = 10
"""Jobs of another team that tick every second."""
FIRST_P99, WORST_P99 = "start delay p99, first minute (s)", "start delay p99, worst minute (s)"
MEDIAN_P99 = "start delay p99, median minute (s)"
BYSTANDER_P99, BYSTANDER_MAX = "another team's start delay p99 (s)", "another team's start delay max (s)"
EMPTY_CREATES = "bulk creates per s, empty table"
FULL_CREATES = "bulk creates per s, full table"
CPU = "CPU per run (µs)"
WRITTEN = "disk writes per run and member (KB)"
READ = "disk reads per run and member (KB)"
DRAIN, CEILING = "calls per s while the backlog drains", "calls per s that would use all cores when punctual"


class _Minute(NamedTuple):
    """The resources that all members have used in the minute from `start_s`."""

    start_s: int
    cpu_us: float
    read_bytes: int
    written_bytes: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Mission:
    """`jobs` cron jobs, of which about `per_minute` are due at the start of each minute. The cache is cold at first.

    Meanwhile the dashboard is open, and commands run every minute. With three members, the leader is killed in a burst
    after a sixth of the time, and a backup starts after a third. Before and afterwards, `creates` jobs are created.
    """

    jobs: int = 10_000_000
    per_minute: int = 69_444
    """The default is 100 million runs a day."""
    minutes: int = 30
    teams: int = 200
    creates: int = 100_000
    members: int = 3
    first_ticks: float = 0.5
    """The share of the jobs that have never run."""
    quota: int = 0
    """The `max_concurrent` of every team, or 0 for none."""
    stop_minutes: int = 0
    """Instead of the kill and the backup, stop all members for this long after a quarter of the time."""
    keep: str = ""
    """A directory in which the jobs that are not due are kept, so that the next run need not create them."""

    def __post_init__(self) -> None:
        if not 2 <= self.minutes <= MINUTES_MAX:
            raise ValueError(f"minutes must be from 2 to {MINUTES_MAX}: the kill and the backup follow the first")
        if self.members not in (1, 3):
            raise ValueError("members must be 1 or 3")
        if self.first_ticks > 1:
            raise ValueError("first_ticks must be at most 1")
        if not 0 <= self.stop_minutes <= self.minutes // 2 - 1:
            raise ValueError("stop_minutes must be from 0 to a minute less than half of minutes")

    @property
    def description(self) -> str:
        table = f"{self.jobs:,} jobs of {self.teams} teams"
        load = f"{table}, of which {round(self.jobs / self._period):,} are due in each of {self.minutes} minutes"
        size = ", on one node" if self.members == 1 else ""
        return load + size + (f", with a stop of {self.stop_minutes}" if self.stop_minutes else "")

    @property
    def _period(self) -> int:
        """The number of minutes over which the jobs are spread."""
        return min(max(round(self.jobs / self.per_minute), self.minutes), MINUTES_MAX)

    async def measure(self, env: Environment) -> Round:
        async with env.cluster("empty", size=self.members) as (_, api):
            creates = {EMPTY_CREATES: await self._measure_creates(env, api)}
        directory, keep = env.directory / "mission", Path.cwd() / self.keep if self.keep else None
        table = Table(
            jobs=self.jobs, period=self._period, minutes=self.minutes, teams=self.teams, first_ticks=self.first_ticks
        )
        due = await asyncio.to_thread(table.write, env, directory, self.members, keep)
        ticks_s = due.measured_ticks_s
        await env.sleep_until(ticks_s[0] - WARM_UP_MAX_S)
        async with env.cluster(str(directory), size=self.members, start_timeout_s=START_TIMEOUT_S) as (cluster, api):
            bystanders = await self._set_up_teams(env, api)
            if (late_s := env.clock.wall_ms() / 1000 - ticks_s[0]) > 0:
                raise BenchFailed(f"the cluster was ready {late_s:.0f} s after the first tick; is the machine busy?")
            operators = Operators(env, cluster, api)
            async with asyncio.TaskGroup() as group:
                minutes = group.create_task(_measure_minutes(env, cluster, ticks_s))
                group.create_task(operators.watch_dashboard(ticks_s[-1]))
                group.create_task(operators.run_commands(ticks_s))
                group.create_task(self._disturb(operators, ticks_s))
            await env.receiver.wait_for(due.measured_ids, None)
            # The bystanders are watched until any backlog has drained, and their last ticks get time to arrive.
            watched_s = range(math.ceil(operators.ready_s or ticks_s[0]), env.clock.wall_ms() // 1000 + 2)
            await asyncio.sleep(SETTLE_S)
            with operators.counting_failure("creating jobs"):
                await api.call("POST", "/v1/cluster:pause", json={})
                creates[FULL_CREATES] = await self._measure_creates(env, api)
        deliveries = await env.receiver.deliveries(due.measured_ids, None)
        others = await env.receiver.deliveries(bystanders, watched_s)
        figures = {**_delays_by_minute(deliveries), **deliveries.figures(), **_bystander_figures(others)}
        figures |= self._costs(minutes.result(), deliveries, ticks_s)
        if self.stop_minutes:
            figures[DRAIN] = _drain_rate(deliveries, operators.restart_s)
            figures[CEILING] = len(os.sched_getaffinity(0)) * 1e6 / figures[CPU]
        return {**figures, **operators.figures(), **creates}

    async def _measure_creates(self, env: Environment, api: Api) -> float:
        """Return the rate at which the largest team creates jobs with random names."""
        job_names = [f"customer-{secrets.token_hex(8)}" for _ in range(self.creates)]
        schedule = distant_schedule(env.clock)
        await asyncio.sleep(SETTLE_S)
        started_s = env.clock.monotonic()
        await create_jobs(api, job_names, team="team-0", schedule=schedule, target=env.receiver.target())
        return self.creates / (env.clock.monotonic() - started_s)

    async def _set_up_teams(self, env: Environment, api: Api) -> list[str]:
        """Set the quotas, and return the IDs of the bystanders."""
        if self.quota:
            await spread(names("team", self.teams), partial(self._set_quota, api))
        fields: Json = {"team": "bystanders", "schedule": "@every 1s", "target": env.receiver.target()}
        return await create_jobs(api, names("beat", BYSTANDERS), **fields)

    async def _set_quota(self, api: Api, team: str) -> None:
        await api.call("PUT", f"/v1/teams/{team}", json={"max_concurrent": self.quota})

    async def _disturb(self, operators: Operators, ticks_s: range) -> None:
        if self.stop_minutes:
            await operators.stop_cluster(self._stop_s(ticks_s), self.stop_minutes * MINUTE_S)
        elif self.members > 1:
            back_up_s = ticks_s[math.ceil(self.minutes / 3)] + MINUTE_S / 2
            await operators.kill_and_back_up(ticks_s[math.ceil(self.minutes / 6)], back_up_s)

    def _stop_s(self, ticks_s: range) -> int:
        return ticks_s[math.ceil(self.minutes / 4)] + STOP_AFTER_TICK_S

    def _costs(self, minutes: list[_Minute], deliveries: Deliveries, ticks_s: range) -> Round:
        """Return the cost of the minutes for each call that arrived in them. Leave out those after a stop."""
        minutes = [one for one in minutes if not self.stop_minutes or one.start_s + MINUTE_S <= self._stop_s(ticks_s)]
        counts = (
            deliveries.count_before(one.start_s + MINUTE_S) - deliveries.count_before(one.start_s) for one in minutes
        )
        runs = max(sum(counts), 1)
        return {
            CPU: sum(one.cpu_us for one in minutes) / runs,
            WRITTEN: sum(one.written_bytes for one in minutes) / runs / self.members / 1000,
            READ: sum(one.read_bytes for one in minutes) / runs / self.members / 1000,
        }


async def _measure_minutes(env: Environment, cluster: LocalCluster, ticks_s: range) -> list[_Minute]:
    """Measure each minute in which all members run throughout, except the last, which prepares no further burst."""
    minutes = []
    for number, tick_s in enumerate(ticks_s[:-1], 1):
        await env.sleep_until(start_s := tick_s - 1)
        pids = list(map(cluster.pid, cluster.running))
        cpu, before = CpuMeter(cluster, leader=""), disk_bytes(cluster)
        await env.sleep_until(start_s + MINUTE_S)
        if pids == list(map(cluster.pid, cluster.running)) and len(pids) == len(cluster.places):
            after = disk_bytes(cluster)
            one = _Minute(start_s, cpu.figures(1)[CPU], after.read - before.read, after.written - before.written)
            env.progress(f"minute {number}: {one.cpu_us / 1e6:.1f} CPU s, {one.written_bytes / 1e6:.0f} MB written")
            minutes.append(one)
    return minutes


def _delays_by_minute(deliveries: Deliveries) -> Round:
    delays_s = defaultdict(list)
    for due_s, arrived_s in deliveries.times_s:
        delays_s[due_s].append(arrived_s - due_s)
    p99s = [percentile(delays_s[due_s], 0.99) for due_s in sorted(delays_s)]
    return {FIRST_P99: p99s[0], MEDIAN_P99: median(p99s), WORST_P99: max(p99s)}


def _bystander_figures(deliveries: Deliveries) -> Round:
    delays_s = [arrived_s - due_s for due_s, arrived_s in deliveries.times_s]
    missing = deliveries.expected - len(delays_s)
    return {
        BYSTANDER_P99: percentile(delays_s, 0.99),
        BYSTANDER_MAX: max(delays_s),
        "another team's ticks missing": missing,
    }


def _drain_rate(deliveries: Deliveries, restart_s: float) -> float:
    """Return the rate of all calls from the first after the restart until 99% of the backlog has arrived."""
    backlog_s = [arrived_s for due_s, arrived_s in deliveries.times_s if due_s < restart_s < arrived_s]
    if len(backlog_s) < 2:
        return 0
    first_s, end_s = min(backlog_s), percentile(backlog_s, 0.99)
    return (deliveries.count_before(end_s) - deliveries.count_before(first_s)) / max(end_s - first_s, 0.001)
