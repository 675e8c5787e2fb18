"""Run the selected benchmarks, each on a new cluster, and build the report."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import ClassVar, Protocol

from bench.burst import Burst
from bench.callbacks import Callbacks
from bench.failover import Failover
from bench.fairness import Fairness
from bench.harness.api import Api
from bench.harness.local_cluster import LocalCluster
from bench.harness.machine import describe_machine
from bench.harness.stats import Figure, Round, collect_figures
from bench.latency import Latency
from bench.report import Report
from bench.sustained import Sustained
from node.base.clock import Clock, SystemClock

NODES = 3
BENCHMARKS = ("burst", "callbacks", "sustained", "failover", "latency", "fairness")


class Benchmark(Protocol):
    """A benchmark: `measure` runs one round, and `limits` gives upper limits for its measurements."""

    limits: ClassVar[Mapping[str, float]]

    async def measure(self, api: Api, clock: Clock, label: str) -> Round: ...


@dataclass(frozen=True, kw_only=True, slots=True)
class BenchSettings:
    """Benchmark selection and parameters. Node data goes in a temporary directory, under `directory` if set."""

    benchmarks: Sequence[str] = BENCHMARKS
    rounds: int = 3
    burst: Burst = field(default_factory=Burst)
    callbacks: Callbacks = field(default_factory=Callbacks)
    sustained: Sustained = field(default_factory=Sustained)
    failover_seconds: int = 40
    writes: int = 200
    fairness: Fairness = field(default_factory=Fairness)
    directory: Path | None = None


async def run_bench(settings: BenchSettings, progress: Callable[[str], None], clock: Clock | None = None) -> Report:
    """Run the benchmarks, passing status messages to `progress`. Raises BenchFailed, NodeDied or TimeoutError."""
    figures: list[Figure] = []
    with tempfile.TemporaryDirectory(prefix="horae-bench-", dir=settings.directory) as root:
        for name in settings.benchmarks:
            figures += await _measure(name, settings, Path(root) / name, progress, clock or SystemClock())
        machine = describe_machine(Path(root))
    return Report(machine=machine, settings=_describe_settings(settings), figures=figures)


async def _measure(
    name: str, settings: BenchSettings, root: Path, progress: Callable[[str], None], clock: Clock
) -> list[Figure]:
    progress(f"{name}: starting {NODES} nodes")
    async with LocalCluster(root, size=NODES) as cluster, Api(cluster.urls) as api:
        benchmark = _create_benchmark(name, settings, cluster, root)
        rounds: list[Round] = []
        for number in range(1, settings.rounds + 1):
            progress(f"{name}: round {number} of {settings.rounds}")
            rounds.append(await benchmark.measure(api, clock, f"{name}-{number}"))
    return collect_figures(name, rounds, benchmark.limits)


def _create_benchmark(name: str, settings: BenchSettings, cluster: LocalCluster, root: Path) -> Benchmark:
    match name:
        case "burst":
            return settings.burst
        case "callbacks":
            return settings.callbacks
        case "sustained":
            return settings.sustained
        case "failover":
            return Failover(cluster=cluster, load=replace(settings.sustained, seconds=settings.failover_seconds))
        case "latency":
            return Latency(directory=root, writes=settings.writes)
        case "fairness":
            return settings.fairness
    raise ValueError(f"unknown benchmark {name!r}")


def _describe_settings(settings: BenchSettings) -> dict[str, str]:
    load, crowd = settings.sustained, settings.fairness
    descriptions = {
        "burst": f"{settings.burst.jobs:,} noop jobs due in the same second",
        "callbacks": f"{settings.callbacks.jobs:,} HTTP jobs due in the same second, calling a local sink",
        "sustained": f"{load.rate:,} runs/s for {load.seconds} s from noop jobs @every {load.every_s}s",
        "failover": f"{load.rate:,} runs/s for {settings.failover_seconds} s from noop jobs @every {load.every_s}s",
        "latency": f"{settings.writes:,} sequential creates each at the leader and at a follower",
        "fairness": f"one team with {crowd.jobs:,} callbacks of {crowd.hold_s:g} s due at once, another with 1 run/s",
    }
    selected = {name: text for name, text in descriptions.items() if name in settings.benchmarks}
    return {"nodes": f"{NODES} on this machine", "rounds": str(settings.rounds), **selected}
