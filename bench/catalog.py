"""The benchmarks by name, in the order in which they run and are reported."""

from __future__ import annotations

from bench.burst import RATE_TO_BARE, Burst
from bench.creates import Creates
from bench.failover import Failover
from bench.fairness import Fairness
from bench.harness.benchmark import Benchmark
from bench.harness.stats import DELAY_MAX, DELAY_P99
from bench.harness.targets import at_least, at_most
from bench.history.benchmarks import HistoryGrowth, HistoryPages
from bench.large_table.benchmark import LargeTable
from bench.latency import Latency
from bench.many_workers import Workers
from bench.overload import Overload
from bench.sustained import Sustained

BENCHMARKS: dict[str, Benchmark] = {
    "burst": Burst(speed_targets={RATE_TO_BARE: at_least(1.3), DELAY_P99: at_most(2, 0.5, scaled=True)}),
    "burst-skip": Burst(overlap_policy="skip", speed_targets={DELAY_P99: at_most(1.3, 1, relative_to="burst")}),
    "burst-100k": Burst(
        jobs=100_000, speed_targets={RATE_TO_BARE: at_least(2.5), DELAY_MAX: at_most(None, 2, scaled=True)}
    ),
    "sustained": Sustained(),
    "sustained-scaled": Sustained(scale_rate=True),
    "bulk-create": Creates(jobs=100_000),
    "single-create": Creates(jobs=15_000, connections=32),
    "failover": Failover(),
    "large-table": LargeTable(),
    "history": HistoryGrowth(),
    "history-pages": HistoryPages(),
    "overload": Overload(),
    "overload-slow-target": Overload(rate=3_000, hold_s=0.6),
    "workers": Workers(),
    "latency": Latency(),
    "fairness": Fairness(),
}
