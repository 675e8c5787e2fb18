"""The large-table benchmark: lists, a burst, status, verify, a restart and a rebuilt node with millions of jobs."""

import asyncio
import shutil
from dataclasses import dataclass
from pathlib import Path

from bench.burst import PROBE_JOBS_MAX, Burst
from bench.harness.api import Api, spread
from bench.harness.benchmark import Environment
from bench.harness.commands import run_command
from bench.harness.cpu import CpuMeter, memory_bytes
from bench.harness.errors import BenchFailed
from bench.harness.receiver import DELIVERY_ERRORS
from bench.harness.stats import DELAY_P99, Round
from bench.large_table.generate import generate_cluster, job_name, team_of
from bench.sustained import start_load
from node.base.clock import rfc3339
from node.launcher.cluster import LocalCluster

RESTART, MEMORY = "restart (s)", "peak memory of a node (MB)"
SLOWEST_LIST, REJOIN = "slowest list (ms)", "wiped node rejoins (s)"
REJOIN_TIMEOUT_S = 3_600.0
LIST_REPEATS = 5
IDLE_S = 5
MEMORY_EVERY_S = 1.0


@dataclass(frozen=True, kw_only=True, slots=True)
class LargeTable:
    """`jobs` yearly cron jobs of 100 teams. None of them is due during the benchmark."""

    jobs: int = 10_000_000
    keep: str = ""
    """A directory in which to keep the cluster. If it exists, its jobs are used."""
    burst_jobs: int = 10_000
    cron: bool = True
    """See `Burst.cron`."""
    wipe: bool = True
    """Also rebuild a wiped node, which takes minutes and needs room for a fourth copy of the database."""
    rate: int = 500
    """Callbacks per second while the wiped node rejoins."""

    @property
    def description(self) -> str:
        return f"{self.jobs:,} jobs defined"

    async def measure(self, env: Environment) -> Round:
        directory = Path.cwd() / self.keep if self.keep else env.directory / "large"
        if not directory.exists():
            await asyncio.to_thread(generate_cluster, directory, self.jobs, env.clock, env.progress)
        # A kept cluster may have been interrupted while a node was rejoining.
        async with env.cluster(str(directory), start_timeout_s=REJOIN_TIMEOUT_S) as (cluster, api):
            peak = _PeakMemory(cluster)
            sampling = asyncio.create_task(peak.run())
            try:
                await _delete_active_jobs(api)
                await self._check_count(api, directory)
                since = rfc3339(env.clock.wall_ms())  # A kept cluster has the runs of earlier rounds.
                figures = await _idle_cpu(cluster, api) | await self._time_lists(env, api)
                figures |= await Burst(jobs=self.burst_jobs, cron=self.cron).measure_on(env, cluster, api)
                figures |= await self._check_commands(env, cluster, since)
                size = (await api.call("GET", "/v1/cluster"))["database"]
                figures["database of a node (GB)"] = size["file_bytes"] / 1e9
                figures[RESTART] = await _restart(env, cluster, api)
                if self.wipe:
                    rejoin = await self._rejoin(env, cluster, api)
                    figures |= rejoin | {name: figures[name] + rejoin[name] for name in DELIVERY_ERRORS}
                if self.keep:
                    await _delete_active_jobs(api)
            finally:
                sampling.cancel()
        for wiped in directory.glob("wiped-*"):
            await asyncio.to_thread(shutil.rmtree, wiped)
        return {**figures, MEMORY: peak.mb}

    async def _check_commands(self, env: Environment, cluster: LocalCluster, since: str) -> Round:
        """Time `horae status` and `horae verify` after the burst. Raises BenchFailed if either reports wrongly."""
        probes = min(self.burst_jobs, PROBE_JOBS_MAX)
        jobs = self.jobs + self.burst_jobs + probes
        burst, burst_s = await run_command(env, cluster, "verify", "--since", since, "--team", "default")
        status, status_s = await run_command(env, cluster, "status")
        whole, whole_s = await run_command(env, cluster, "verify", "--since", since)
        peak = status["forecast"] and status["forecast"]["peak_24h"]
        checks = {
            "status counts every job": status["jobs"]["total"] == jobs,
            "status has a health for every job": sum(status["jobs"].values()) - status["jobs"]["total"] == jobs,
            "status shows no unhealthy job": not status["unhealthy_jobs"],
            "status shows no open or dead run": status["running"] == status["queued"] == status["dead"] == 0,
            "status counts the burst's runs": status["total"]["succeeded"] >= self.burst_jobs,
            "status forecasts the next burst": peak and peak["runs"] == (self.burst_jobs if self.cron else probes),
            "verify checks every job": whole["jobs"] == self.jobs + burst["jobs"] >= jobs,
            "verify finds the burst's runs": whole["due"] == whole["results"]["succeeded"] == self.burst_jobs,
        }
        for finding in status["findings"]:
            env.progress(f"status reports {finding}")
        if failed := [claim for claim, holds in checks.items() if not holds]:
            del status["intervals"], status["forecast"]
            raise BenchFailed(f"these checks failed: {', '.join(failed)}; {status=}, {peak=}, verify={whole}")
        figures = {"status (s)": status_s, "findings of status": len(status["findings"])}
        return {**figures, "verify (s)": whole_s, "verify the burst's team (s)": burst_s}

    async def _check_count(self, api: Api, directory: Path) -> None:
        if (count := sum(team["jobs"] for team in await api.pages("/v1/teams?limit=500"))) != self.jobs:
            raise BenchFailed(f"{directory} has {count:,} jobs instead of {self.jobs:,}; delete it to start again")

    async def _time_lists(self, env: Environment, api: Api) -> dict[str, float]:
        """Time first pages, for all teams and for one. Each figure is the slowest request, including the first."""
        figures: dict[str, float] = {}
        for repeat in range(1, LIST_REPEATS + 1):
            number = (self.jobs - 1) * repeat // LIST_REPEATS
            name = job_name(number)
            queries = {
                "list": "limit=50",
                "sort by name": "sort=name",
                "sort by name, descending": "sort=-name",
                "sort by next run": "sort=next_run_at",
                "exact name": f"name={name}",
                "name prefix": f"prefix={name[:-2]}",
                "search": f"q={name}",
            }
            for label, query in queries.items():
                for scope in ("", f"&team={team_of(number)}"):
                    started = env.clock.monotonic()
                    page = await api.call("GET", f"/v1/jobs?{query}{scope}")
                    took_ms = (env.clock.monotonic() - started) * 1000
                    if not page["items"] or (name in query and page["items"][0]["name"] != name):
                        raise BenchFailed(f"the first page of /v1/jobs?{query}{scope} lacks the expected jobs")
                    figures[f"{label} (ms)"] = max(figures.get(f"{label} (ms)", 0), took_ms)
        return {SLOWEST_LIST: max(figures.values()), **figures}

    async def _rejoin(self, env: Environment, cluster: LocalCluster, api: Api) -> dict[str, float]:
        """Wipe a follower under load, and time it until it is ready again."""
        before = await api.call("GET", "/v1/cluster")
        name = next(name for name in cluster.places if name != before["leader"])
        job_ids, ticks_s = await start_load(env, api, rate=self.rate, seconds=1)
        await cluster.stop(name)
        # Deleting gigabytes now would stall the fsyncs of the other nodes, which share this disk.
        data_dir = cluster.places[name].data_dir
        data_dir.rename(data_dir.with_name(f"wiped-{env.clock.wall_ms()}"))
        env.progress(f"waiting for the wiped node {name}")
        started = env.clock.monotonic()
        cluster.start(name)
        await cluster.wait_ready(name, timeout_s=REJOIN_TIMEOUT_S)
        took_s, ticks_s = env.clock.monotonic() - started, range(ticks_s.start, env.clock.wall_ms() // 1000)
        await env.receiver.wait_for(job_ids, ticks_s)
        delivered = (await env.receiver.deliveries(job_ids, ticks_s)).figures()
        return {
            REJOIN: took_s,
            "start delay p99 while it rejoins (s)": delivered[DELAY_P99],
            **{name: delivered[name] for name in DELIVERY_ERRORS},
        }


class _PeakMemory:
    """The most memory that the processes of one node have used together, apart from the page cache."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.mb = 0.0

    async def run(self) -> None:
        while True:
            self.mb = max([self.mb, *(memory_bytes(self._cluster, name) / 1e6 for name in self._cluster.running)])
            await asyncio.sleep(MEMORY_EVERY_S)


async def _delete_active_jobs(api: Api) -> None:
    """Delete the jobs of the burst and of the steady load, which are in the default team."""
    jobs = await api.pages("/v1/jobs?team=default&limit=500")
    await spread(jobs, lambda job: api.once("DELETE", f"/v1/jobs/{job['job_id']}"))


async def _idle_cpu(cluster: LocalCluster, api: Api) -> dict[str, float]:
    cpu = await CpuMeter.start(cluster, api)
    await asyncio.sleep(IDLE_S)
    used_us = cpu.figures(IDLE_S * len(cluster.running), "s")["CPU per s (µs)"]
    return {"idle CPU of a node (%)": used_us / 10_000}


async def _restart(env: Environment, cluster: LocalCluster, api: Api) -> float:
    """Kill the leader, and return the seconds from starting it again until it is ready."""
    name = (await api.call("GET", "/v1/cluster"))["leader"]
    await cluster.kill(name)
    started = env.clock.monotonic()
    cluster.start(name)
    await cluster.wait_ready(name)
    return env.clock.monotonic() - started
