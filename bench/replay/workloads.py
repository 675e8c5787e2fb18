"""The loads of the replay benchmark. Each is run on a simulated cluster, and then replayed."""

import asyncio
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from bench.harness.api import Json
from bench.harness.cpu import bytes_written
from bench.harness.errors import BenchFailed
from bench.large_table.generate import TARGET, write_cluster
from bench.mission.generate import DailyJobs, add_earlier_tick
from bench.replay.cluster import EPOCH_MS, FIRST_TICK_S, READY_S, Cluster
from bench.replay.log import replay_cpu_s
from chaos.sim.hosts.node import ARCHIVE
from node.base.clock import SystemClock, cpu_time_s, rfc3339
from raftlog.process import database_path
from statemachine.access.teams import put_team
from statemachine.model.records import Job, Team
from statemachine.protocol.commands import PutTeam
from statemachine.store.apply_context import ApplyContext

TEAMS = 200
REPEATS = 3
RUNS_PER_S = 1_000
"""The rate to which jitter spreads the runs."""
BACKLOG_MINUTES = 5
BACKLOG_COMMIT_S = 0.1
"""The time of a commit while a backlog drains. Simulated processes take no time, so it would be gone at once."""
JOBS_PER_RUN_MAX = 200
"""The minutes of all jobs must fit into a day."""
LOAD_S_MAX = 600
ARCHIVED_AFTER_S = 45
"""Virtual seconds from the last result until the runs are archived."""
APPLICATION = "/v1/applications/shop"
POLL_RUNS = 32


async def _no_client(cluster: Cluster, runs: int) -> None:
    """Send no request."""


async def _enqueue_and_work(cluster: Cluster, runs: int) -> None:
    """Enqueue calls of a task in batches, and then run them as a task worker does."""
    await asyncio.sleep(READY_S)
    await cluster.request(0, "PUT", APPLICATION, {"release": "1", "tasks": [{"name": "remind"}]})
    call = {
        "target": {"type": "task", "application": "shop", "task": "remind"},
        "run_at": rfc3339(EPOCH_MS + READY_S * 1000),
        "after_completion": "delete",
    }
    await cluster.create_in_batch(0, [{"name": f"call-{number}", **call} for number in range(runs)])
    worker, results = {"worker": "w1", "release": "1", "tasks": ["remind"], "capacity": POLL_RUNS}, list[Json]()
    for sequence in count(1):
        poll = {**worker, "sequence": sequence, "results": results, "wait_s": 1}
        taken = (await cluster.request(0, "POST", f"{APPLICATION}:poll", poll)).body["runs"]
        runs -= len(results)
        if not runs:
            return
        results = [
            {"run_id": one["run_id"], "fence_token": one["fence_token"], "outcome": "succeeded"} for one in taken
        ]


@dataclass(frozen=True, kw_only=True, slots=True)
class _Load:
    ticks_s: range = range(FIRST_TICK_S, FIRST_TICK_S)
    """The minutes in which the table's jobs are due. With none, the runs come from the client."""
    has_jitter: bool = False
    slow_commit_s: float = 0.0
    client: Callable[[Cluster, int], Any] = _no_client


_BURST_S = range(FIRST_TICK_S, FIRST_TICK_S + 60, 60)
_BACKLOG_S = range(FIRST_TICK_S - BACKLOG_MINUTES * 60, FIRST_TICK_S, 60)
_LOADS = {
    "burst": _Load(ticks_s=_BURST_S),
    "jitter": _Load(ticks_s=_BURST_S, has_jitter=True),
    "backlog": _Load(ticks_s=_BACKLOG_S, slow_commit_s=BACKLOG_COMMIT_S),
    "tasks": _Load(client=_enqueue_and_work),
}


def measure(name: str, root: Path, *, runs: int, jobs: int, quota: int, first_ticks: bool) -> dict[str, float]:
    """Return the figures of a load. The simulator needs a thread that has no running event loop."""
    load = _LOADS[name]
    runs = _write_table(root / "cluster", load, runs=runs, jobs=jobs, quota=quota, first_ticks=first_ticks)
    database = shutil.copytree(database_path(root / "cluster" / "n1"), root / "start")
    cluster = Cluster(root / "cluster", ARCHIVE)
    started_s, written = cpu_time_s(), bytes_written()
    _run(cluster, load, runs)
    cluster_s, written = cpu_time_s() - started_s, bytes_written() - written
    return {
        "apply (µs)": replay_cpu_s(database, cluster.log, REPEATS) * 1e6 / runs,
        "simulated cluster (µs)": cluster_s * 1e6 / runs,
        "writes of a member (KB)": written / 1000 / len(cluster.nodes) / runs,
    }


def _run(cluster: Cluster, load: _Load, runs: int) -> None:
    for node in cluster.nodes:
        assert node.raft is not None
        node.raft.slow_s = load.slow_commit_s
    cluster.wait_for(load.client(cluster, runs))
    while (succeeded := cluster.nodes[0].read(lambda view: view.counters().runs_succeeded)) < runs:
        if cluster.loop.time() > LOAD_S_MAX:
            raise BenchFailed(f"only {succeeded:,} of {runs:,} runs succeeded in {LOAD_S_MAX} simulated seconds")
        cluster.run_until(cluster.loop.time() + 1)
    cluster.run_until(cluster.loop.time() + ARCHIVED_AFTER_S)


@dataclass
class _StoppedClock(SystemClock):
    at_ms: int

    def wall_ms(self) -> int:
        return self.at_ms


def _write_table(directory: Path, load: _Load, *, runs: int, jobs: int, quota: int, first_ticks: bool) -> int:
    """Write daily jobs, of which about `runs` are due in the load. Return that number.

    The others have their minutes before the table is created, so they are due on the next day.
    """
    jobs = min(max(jobs, runs), runs * JOBS_PER_RUN_MAX) if load.ticks_s else 1
    minutes = max(round(len(load.ticks_s) * jobs / runs), 1)
    ticks_s = range(load.ticks_s.stop - minutes * 60, load.ticks_s.stop, 60)
    table = DailyJobs(ticks_s=ticks_s, measured_ticks_s=load.ticks_s, teams=TEAMS, target=TARGET)
    clock = _StoppedClock((load.ticks_s.start - 30) * 1000)
    daily = table.generate(jobs, clock, lambda _: None)
    if load.has_jitter:
        daily = (replace(job, jitter_s=runs / RUNS_PER_S) for job in daily)

    def add_history(ctx: ApplyContext, created: Sequence[Job]) -> None:
        if not first_ticks:
            add_earlier_tick(ctx, created)
        for team in sorted({job.team for job in created}) if quota else ():
            put_team(ctx, PutTeam(now_ms=clock.at_ms, team=Team(team=team, max_concurrent=quota)))

    write_cluster(directory, jobs, daily, add_history)
    return len(table.measured_ids) if load.ticks_s else runs
