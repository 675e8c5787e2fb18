"""The replay benchmark: the CPU time and the disk writes of a run, without the noise of a real cluster."""

import asyncio
from dataclasses import dataclass
from functools import partial

from bench.harness.benchmark import Environment
from bench.harness.errors import BenchFailed
from bench.harness.stats import Round
lazy from bench.replay.workloads import measure
lazy from chaos.sim.parallel import worker_pool

LOADS = ("burst", "jitter", "backlog", "tasks")


@dataclass(frozen=True, kw_only=True, slots=True)
class Replay:
    """About `runs` runs of each load, from their ticks until they are archived. Every figure is for one run."""

    loads: str = ",".join(LOADS)
    runs: int = 4_000
    jobs: int = 24_000
    """Size of the table. The other jobs are not due, and lie between those that are."""
    quota: int = 0
    """The `max_concurrent` of every team, or 0 for none."""
    first_ticks: bool = False
    """Whether the jobs have never run."""

    @property
    def description(self) -> str:
        return f"the recorded logs of {self.runs:,} runs, applied again"

    async def measure(self, env: Environment) -> Round:
        names = self.loads.split(",")
        if unknown := set(names) - set(LOADS):
            raise BenchFailed(f"unknown load {min(unknown)!r}; use {', '.join(LOADS)}")
        size = partial(measure, runs=self.runs, jobs=self.jobs, quota=self.quota, first_ticks=self.first_ticks)
        figures: dict[str, float] = {}
        for name in dict.fromkeys(names):
            env.progress(f"recording and replaying {name}")
            with worker_pool(1) as process:  # A new one, which has no caches from another load.
                own = await asyncio.wrap_future(process.submit(size, name, env.directory / name))
            figures |= {f"{name}: {figure}": value for figure, value in own.items()}
        return figures
