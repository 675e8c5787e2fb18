"""The workers benchmark: a steady load on many workers, and the start-up cost of one worker process."""

import asyncio
import math
import re
from dataclasses import dataclass
from pathlib import Path

from bench.harness.api import Api
from bench.harness.benchmark import Environment
from bench.harness.cpu import CpuMeter
from bench.harness.jobs import create_jobs, names
from bench.harness.stats import Round
from bench.sustained import start_load, sustained_figures
from executor.base.helper_process import module_command
from node.launcher.cluster import LocalCluster

CONNECTED = "workers connected"
LEASES_LOST = "leases lost"
READY = "worker ready (s)"
MEMORY = "worker memory (MB)"
WORKERS_MODULE = "horae.cli.tools.bench_workers"
WORKERS_PER_PROCESS = 250
JOIN_TIMEOUT_S = 120
POLL_EVERY_S = 0.5
TAGS = {"pool": "bench"}


@dataclass(frozen=True, kw_only=True, slots=True)
class Workers:
    """`workers` workers run `rate` callbacks per second, which no member may run. `idle_jobs` more jobs never tick."""

    workers: int = 1_000
    rate: int = 500
    seconds: int = 60
    idle_jobs: int = 100_000

    @property
    def description(self) -> str:
        return f"{self.workers:,} cluster workers, {self.rate:,} callbacks/s for {self.seconds} s"

    async def measure(self, env: Environment) -> Round:
        async with env.cluster() as (cluster, api):
            token_file = env.directory / "worker.token"
            token_file.write_text(await create_token(api))
            await create_jobs(api, names("idle", self.idle_jobs), schedule="@every 3660d", target={"type": "noop"})
            start_up = await _measure_start_up(env, cluster, token_file)
            env.progress(f"starting {self.workers:,} workers")
            await self.start_workers(cluster, api, token_file)
            job_ids, ticks_s = await start_load(env, api, rate=self.rate, seconds=self.seconds, run_on=TAGS)
            cpu = await CpuMeter.start(cluster, api)
            await env.sleep_until(ticks_s.stop)
            cpu.sample()
            await env.receiver.wait_for(job_ids, ticks_s)
            sessions = await api.pages("/v1/cluster/workers?prefix=many&limit=500")
        live = sum(session["state"] != "stopped" for session in sessions)
        # A worker that loses its lease opens a session with the next number.
        lost = sum(session["incarnation"] - 1 for session in sessions) + self.workers - live
        deliveries = await env.receiver.deliveries(job_ids, ticks_s)
        load, cpu_figures = sustained_figures(deliveries, ticks_s), cpu.figures(deliveries.count_before(ticks_s.stop))
        return {CONNECTED: live, LEASES_LOST: lost, **start_up, **load, **cpu_figures}

    async def start_workers(self, cluster: LocalCluster, api: Api, token_file: Path) -> None:
        processes = math.ceil(self.workers / WORKERS_PER_PROCESS)
        for index in range(processes):
            name, count = f"many{index}", len(range(index, self.workers, processes))
            arguments = [",".join(cluster.urls.values()), str(token_file), name, str(count)]
            cluster.start_process(name, module_command(WORKERS_MODULE, *arguments))
        async with asyncio.timeout(JOIN_TIMEOUT_S):
            while (await api.call("GET", "/v1/cluster"))["workers"]["live"] < self.workers:
                cluster.check_alive(*(f"many{index}" for index in range(processes)))
                await asyncio.sleep(POLL_EVERY_S)


async def create_token(api: Api) -> str:
    created = await api.call("POST", "/v1/tokens", json={"name": "bench", "role": "worker", "tags": TAGS})
    return str(created["token"])


async def _measure_start_up(env: Environment, cluster: LocalCluster, token_file: Path) -> Round:
    """Time one `horae worker` from its start until /readyz succeeds, and read its peak resident memory."""
    started_s = env.clock.monotonic()
    cluster.start_worker("single", token_file)
    await cluster.wait_ready("single")
    ready_s = env.clock.monotonic() - started_s
    status = Path(f"/proc/{cluster.pid('single')}/status").read_text()  # noqa: ASYNC240  (/proc does not block)
    await cluster.stop("single")
    return {READY: ready_s, MEMORY: int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) * 1024 / 1e6}
