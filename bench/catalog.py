"""The benchmarks by name, in the order in which they run and are reported."""

from bench.burst import Burst
from bench.creates import Creates, OneOffs
from bench.failover import Failover
from bench.files import Files
from bench.harness.benchmark import Benchmark
from bench.history.benchmarks import HistoryGrowth, HistoryPages
from bench.large_table.benchmark import LargeTable
from bench.many_workers import Workers
from bench.mission.benchmark import Mission
from bench.overload import Overload
from bench.replay.benchmark import Replay
from bench.sustained import Sustained

HEADLINE = "realistic"
MAIN: dict[str, Benchmark] = {
    HEADLINE: Burst(realistic=True),
    "realistic-teams": Burst(realistic=True, teams=100),
    "burst-100k": Burst(jobs=100_000),
    "sustained": Sustained(),
    "failover": Failover(),
    "bulk-create": Creates(jobs=100_000),
    "single-create": Creates(jobs=10_000, connections=32),
    "one-offs": OneOffs(),
    "replay": Replay(),
}
"""The benchmarks that take at most three minutes each."""
BENCHMARKS: dict[str, Benchmark] = {
    **MAIN,
    "mission-one-node": Mission(members=1),
    "mission": Mission(),
    "mission-stop": Mission(per_minute=34_722, stop_minutes=5),
    "ceiling": Sustained(rate=10_000, seconds=300, members=1),
    "overload": Overload(),
    "large-table": LargeTable(),
    "history": HistoryGrowth(),
    "history-pages": HistoryPages(),
    "workers": Workers(),
    "files-1k": Files(jobs=1_000),
    "files-10k": Files(jobs=10_000),
}
GROUPS = {"main": MAIN, "all": BENCHMARKS}
