"""The fairness benchmark: the start delay of a small team while another team has thousands of runs queued.

The small team ("single") has one run per second and is measured first alone, then alongside the large team ("crowd").
The crowd's callbacks are slow, so that they occupy slots and the queue persists.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar, NamedTuple

from bench.harness.api import Json
from bench.harness.benchmark import Environment
from bench.harness.errors import BenchFailed
from bench.harness.jobs import create_jobs, final_runs, names
from bench.harness.stats import Round, percentile, start_delay_s, unix_s
from bench.harness.targets import Target, at_most
from node.base.clock import rfc3339

CREATES_PER_S = 300
"""Job creation rate of a slow machine, used to choose a due time by which all of the large team's jobs exist."""
GOLDEN = 0.618034
"""The golden ratio's fractional part. Its multiples modulo 1 spread the callback durations evenly."""
FINISH_TIMEOUT_S = 300.0
RESOLUTION_S = 0.001
"""Resolution of API timestamps. A shorter start delay is reported as 0."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Fairness:
    """`jobs` runs due at once, each holding a slot for `hold_s` on average."""

    jobs: int = 10_000
    hold_s: float = 2.0
    slots: int = 256
    """The nodes' `--slots`. With the default of 2,048, the queue would be gone after a few runs of the small team."""
    alone_s: float = 20.0
    """Duration of the baseline measurement, in which only the small team has runs."""
    lead_s: float = 8.0
    """Seconds from creating jobs to measuring them. Must exceed the 5 s by which nodes schedule runs ahead."""
    targets: ClassVar[Mapping[str, Target]] = {"start delay p99 beside the crowd (s)": at_most(2)}

    @property
    def description(self) -> str:
        crowd = f"{self.jobs:,} callbacks of {self.hold_s:g} s due at once"
        return f"one team with {crowd}, another with 1 run/s, --slots {self.slots}"

    async def measure(self, env: Environment) -> Round:
        clock, target = env.clock, env.receiver.target

        def each(number: int) -> Json:
            return {"target": target(delay_s=self.hold_time_s(number))}

        async with env.cluster(flags=["--slots", str(self.slots)]) as (_, api):
            [single] = await create_jobs(api, ["single"], team="single", target=target(), schedule="@every 1s")
            alone_ms = clock.wall_ms() + round(self.lead_s * 1000)
            await asyncio.sleep(self.lead_s + self.alone_s)
            due_ms = math.ceil(clock.wall_ms() / 1000 + self.lead_s + self.jobs / CREATES_PER_S) * 1000
            crowd = await create_jobs(api, names("crowd", self.jobs), each, team="crowd", run_at=rfc3339(due_ms))
            if clock.wall_ms() >= due_ms:
                raise BenchFailed(f"creating {self.jobs} jobs took longer than estimated")
            runs = await final_runs(api, crowd, "", timeout_s=due_ms / 1000 - clock.wall_ms() / 1000 + FINISH_TIMEOUT_S)
            ended_ms = round(max(unix_s(run["finished_at"]) for of_job in runs for run in of_job) * 1000)
            started_ms = round(min(unix_s(run["started_at"]) for of_job in runs for run in of_job) * 1000)
            query = f"&from={rfc3339(alone_ms)}&to={rfc3339(ended_ms)}"
            [single_runs] = await final_runs(api, [single], query, timeout_s=FINISH_TIMEOUT_S)
        spans = Spans(alone_ms / 1000, alone_ms / 1000 + self.alone_s, started_ms / 1000, ended_ms / 1000)
        return fairness_figures(single_runs, spans, self.jobs)

    def hold_time_s(self, number: int) -> float:
        """Return a hold time between 0.1 and 1.9 times `hold_s`.

        With equal hold times, all slots would free up together and the small team could not get one in between.
        """
        return self.hold_s * (0.1 + 1.8 * (number * GOLDEN % 1))


class Spans(NamedTuple):
    """The time ranges without and with the large team's load, in Unix seconds."""

    alone_from_s: float
    alone_until_s: float
    crowd_from_s: float
    crowd_until_s: float


def fairness_figures(runs: list[Json], spans: Spans, crowd: int) -> Round:
    """Compare the small team's start delays without and with the large team's load."""
    alone = [run for run in runs if spans.alone_from_s <= unix_s(run["release_at"]) < spans.alone_until_s]
    beside = [run for run in runs if spans.crowd_from_s <= unix_s(run["release_at"]) < spans.crowd_until_s]
    delays = {"alone": alone, "beside the crowd": beside}
    figures = {
        f"start delay p99 {where} (s)": percentile([start_delay_s(run) for run in found], 0.99)
        for where, found in delays.items()
    }
    baseline_s = max(figures["start delay p99 alone (s)"], RESOLUTION_S)
    return {
        **figures,
        "beside to alone": figures["start delay p99 beside the crowd (s)"] / baseline_s,
        "runs beside the crowd": len(beside),
        "the crowd's runs per s": crowd / (spans.crowd_until_s - spans.crowd_from_s),
    }
