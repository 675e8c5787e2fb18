"""The benchmarks by name, in the order in which they run and are reported."""

from __future__ import annotations

from bench.burst import Burst
from bench.creates import Creates, OneOffs
from bench.failover import Failover
from bench.fairness import Fairness
from bench.harness.benchmark import Benchmark
from bench.harness.cpu import CPU_PER_RUN
from bench.harness.stats import DELAY_P99
from bench.harness.targets import at_least, at_most
from bench.history.benchmarks import HistoryGrowth, HistoryPages
from bench.large_table.benchmark import LargeTable
from bench.latency import Latency
from bench.many_workers import Workers
from bench.overload import Overload
from bench.sustained import ARCHIVED, RATE, Sustained

HEADLINE = "realistic"
# The absolute targets come from Horae 0.4.0 and a job queue on PostgreSQL, on two cores; see docs/performance.md.
MAIN: dict[str, Benchmark] = {
    HEADLINE: Burst(realistic=True, speed_targets={DELAY_P99: at_most(4.26, 2)}),
    "realistic-no-retries": Burst(
        realistic=True, retries=False, speed_targets={DELAY_P99: at_most(1.2, 1, relative_to=HEADLINE)}
    ),
    "realistic-slots": Burst(realistic=True, slots=4_096, speed_targets={DELAY_P99: at_most(1, relative_to=HEADLINE)}),
    "realistic-hosts": Burst(realistic=True, many_hosts=True, speed_targets={DELAY_P99: at_most(None)}),
    "burst": Burst(speed_targets={DELAY_P99: at_most(1.4, 0.5)}),
    "burst-100k": Burst(jobs=100_000, speed_targets={DELAY_P99: at_most(8.4, 2)}),
    "sustained": Sustained(speed_targets={DELAY_P99: at_most(1), CPU_PER_RUN: at_most(1_030, 412)}),
    "one-offs": OneOffs(),
    "bulk-create": Creates(jobs=100_000),
}
BENCHMARKS: dict[str, Benchmark] = {
    **MAIN,
    "burst-skip": Burst(overlap_policy="skip", speed_targets={DELAY_P99: at_most(1.3, 1, relative_to="burst")}),
    "sustained-3k": Sustained(
        rate=3_000,
        seconds=240,  # Archiving starts after 180 s, so the last minute includes its cost.
        every_s=1,
        speed_targets={RATE: at_least(3_000, 10_000), DELAY_P99: at_most(0.5), ARCHIVED: at_least(1)},
    ),
    "single-create": Creates(jobs=15_000, connections=32),
    "failover": Failover(),
    "large-table": LargeTable(),
    "history": HistoryGrowth(),
    "history-pages": HistoryPages(),
    "overload": Overload(),
    "overload-slow-target": Overload(rate=3_000, seconds=120, hold_s=4.8),  # Needs 14,400 slots; a team gets 5,376.
    "workers": Workers(),
    "latency": Latency(),
    "fairness": Fairness(),
}
GROUPS = {"main": MAIN, "all": BENCHMARKS}
