"""The history benchmarks: the size of the database under steady load, and the time to read archived runs."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from bench.harness.api import Api, Json
from bench.harness.benchmark import Environment
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, distant_schedule, names
from bench.harness.stats import Round
from bench.sustained import start_load, sustained_figures
lazy from bench.history.generate import generate_archive  # imports pyarrow

GROWTH = "database growth (last quarter / second quarter)"
STATE_GROWTH = "state growth (last quarter / second quarter)"
BYTES_PER_RUN = "bytes per archived run"
SLOWEST_PAGE = "slowest page (ms)"
SAMPLES = 240
PAGE_RUNS = 50
PERIODS_S = {"minutely": 60, "hourly": 3_600, "daily": 86_400, "rare": 2 * 86_400}
"""The jobs to read. The rare job is the worst case: it has nearly a page of runs, so every file must be searched."""
JOBS_PER_PERIOD = 3


@dataclass(frozen=True, kw_only=True, slots=True)
class HistoryGrowth:
    """`rate` callbacks per second for `seconds` seconds. The database must stop growing once archiving has begun."""

    rate: int = 1_000
    seconds: int = 1_200

    @property
    def description(self) -> str:
        return f"{self.rate:,} callbacks/s for {self.seconds:,} s, with archiving"

    async def measure(self, env: Environment) -> Round:
        async with env.cluster() as (_, api):
            job_ids, ticks_s = await start_load(env, api, rate=self.rate, seconds=self.seconds)
            samples = []
            for number in range(1, SAMPLES + 1):
                await env.sleep_until(ticks_s.start + self.seconds * number / SAMPLES)
                samples.append((await api.call("GET", "/v1/cluster", node="n1"))["database"])
            await env.receiver.wait_for(job_ids, ticks_s)
            archive = (await api.call("GET", "/v1/cluster", node="n1"))["archive"]
        runs, size_bytes = archive["runs"], archive["size_bytes"]
        if not runs:
            raise BenchFailed("no run was archived; use --set seconds=1200")
        return {
            **growth_figures(samples),
            "database file (MB)": samples[-1]["file_bytes"] / 1e6,
            "archived runs": runs,
            BYTES_PER_RUN: size_bytes / runs,
            **sustained_figures(await env.receiver.deliveries(job_ids, ticks_s), ticks_s),
        }


def growth_figures(samples: Sequence[Mapping[str, int]]) -> dict[str, float]:
    """Summarize evenly spaced samples of the `database` status, for the whole database and for the state alone.

    The Raft log grows to a fixed limit. Before that it adds growth, and afterwards it makes growth look smaller.
    """
    figures, step = {}, len(samples) // 4
    for growth, label, field in ((GROWTH, "database", "live_bytes"), (STATE_GROWTH, "state", "state_bytes")):
        # Peaks, because the size rises and falls with each pass of the archiver.
        peaks = [max(item[field] for item in samples[start : start + step]) for start in range(0, 4 * step, step)]
        figures[growth] = peaks[3] / peaks[1]
        figures |= {f"{label} in quarter {number} (MB)": peak / 1e6 for number, peak in enumerate(peaks, 1)}
    return figures


@dataclass(frozen=True, kw_only=True, slots=True)
class HistoryPages:
    """Pages of one job's runs from a generated archive. It uses one node, because each member reads its own copy."""

    runs: int = 50_000_000
    days: int = 89
    """With today, this fills the default retention of 90 days."""

    @property
    def description(self) -> str:
        return f"a page of one job's history among {self.runs:,} runs of {self.days} days"

    async def measure(self, env: Environment) -> Round:
        async with env.cluster(size=1) as (cluster, api):
            fields: Json = {"schedule": distant_schedule(env.clock), "target": env.receiver.target()}
            jobs = {kind: await create_jobs(api, names(kind, JOBS_PER_PERIOD), **fields) for kind in PERIODS_S}
            await cluster.stop("n1")
            env.progress(f"generating {self.runs:,} runs")
            data_dir = cluster.places["n1"].data_dir
            periods_ms = {job_id: PERIODS_S[kind] * 1000 for kind, job_ids in jobs.items() for job_id in job_ids}
            runs, size_bytes = await asyncio.to_thread(
                generate_archive, data_dir, periods_ms, runs=self.runs, days=self.days, now_ms=env.clock.wall_ms()
            )
            cluster.start("n1")
            await cluster.wait_ready("n1")
            figures = {}
            for kind, job_ids in jobs.items():
                expected = min(PAGE_RUNS, self.days * 86_400 // PERIODS_S[kind])
                figures[f"{kind} job (ms)"] = max([await _page_ms(env, api, job_id, expected) for job_id in job_ids])
        return {SLOWEST_PAGE: max(figures.values()), **figures, "archived runs": runs, BYTES_PER_RUN: size_bytes / runs}


async def _page_ms(env: Environment, api: Api, job_id: str, expected: int) -> float:
    """Return the time to read a job's newest PAGE_RUNS runs, following the cursor if a page is short."""
    started_s, count, cursor = env.clock.monotonic(), 0, ""
    while cursor is not None and count < PAGE_RUNS:
        query = f"limit={PAGE_RUNS - count}" + (f"&cursor={cursor}" if cursor else "")
        page = await api.call("GET", f"/v1/jobs/{job_id}/runs?{query}")
        count, cursor = count + len(page["items"]), page["next_cursor"]
    if count < expected:
        raise BenchFailed(f"job {job_id} has {count} archived runs instead of {expected}")
    return (env.clock.monotonic() - started_s) * 1000
