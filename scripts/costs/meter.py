"""Count the work that a simulated cluster does: function calls, LMDB rows, commits and log entries."""

import cProfile
import mmap
import re
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import CodeType
from typing import Any
from unittest.mock import patch

from bench.replay.cluster import Cluster
from chaos.sim.environment.disk import SimulatedDisk
from scripts.costs.rows import READS, WRITES, row_counts
from tests.support.paths import ROOT

CALLS, PAGES = "function calls", "pages written"
LMDB_WRAPPERS = f"{ROOT}/scripts/costs/rows.py"
HARNESS = (f"{ROOT}/bench/", f"{ROOT}/chaos/", f"{ROOT}/scripts/", f"{ROOT}/tests/")


@dataclass
class Cost:
    """The cost of one unit of work, added up over all nodes."""

    counts: dict[str, float] = field(default_factory=dict)
    functions: dict[str, float] = field(default_factory=dict)
    """The calls of each Python function, plus the calls of C functions that it makes."""
    minutes: float = 0.0
    """Virtual time."""

    def subtract_idle(self, minute: Cost) -> None:
        """Subtract the calls and LMDB operations of an idle cluster, which would dilute a rise.

        Commits and log entries keep their idle share: they are batched, so the remainder would be small and erratic.
        """
        for name in (CALLS, READS, WRITES):
            self.counts[name] -= minute.counts[name] * self.minutes
        for name in self.functions:
            self.functions[name] -= minute.functions.get(name, 0.0) * self.minutes

    def most_called(self, count: int) -> dict[str, float]:
        return dict(sorted(self.functions.items(), key=lambda item: (-item[1], item[0]))[:count])


@contextmanager
def metered(cluster: Cluster, units: int) -> Iterator[Cost]:
    """Yield a Cost that is filled in at the end of the block, in which the cluster does `units` units of work."""
    cost, profile, before, modules = Cost(), cProfile.Profile(), cluster.totals.copy(), set(sys.modules)
    started_s, rows_before = cluster.loop.time(), row_counts.copy()
    with _counting_commits() as disk, profile:
        yield cost
    imported = sorted(set(sys.modules) - modules)
    assert not imported, f"the calls of an import depend on cached bytecode; preload {imported} in workloads.py"
    functions, rows = _calls(profile.getstats()), row_counts - rows_before
    applied = cluster.totals - before
    counts = {
        CALLS: functions.total(),
        READS: rows[READS],
        WRITES: rows[WRITES],
        "synced commits": disk["commits"],
        PAGES: disk["bytes"] / mmap.PAGESIZE,
        "log entries": applied["entries"] / len(cluster.nodes),
        "log bytes": applied["bytes"] / len(cluster.nodes),
    }
    cost.counts = {name: count / units for name, count in counts.items()}
    cost.functions = {name: count / units for name, count in functions.items()}
    cost.minutes = (cluster.loop.time() - started_s) / 60 / units


@contextmanager
def _counting_commits() -> Iterator[Counter[str]]:
    """Count the `commits` that a real disk would sync, and the `bytes` that LMDB writes in them."""
    counts, commit = Counter[str](), SimulatedDisk.commit
    with Path("/proc/self/io").open("rb", buffering=0) as io:

        def written() -> int:
            io.seek(0)
            return int(io.read(4096).split()[3])  # wchar

        def counted(disk: SimulatedDisk) -> bool:
            if not disk.has_writes():
                return commit(disk)
            before, is_synced = written(), commit(disk)
            counts["commits"] += is_synced
            counts["bytes"] += written() - before
            return is_synced

        with patch.object(SimulatedDisk, "commit", counted):
            yield counts


def _calls(entries: list[Any]) -> Counter[str]:
    """Return the calls by Python function, without the harness and the C functions that it calls."""
    functions = Counter[str]()
    for entry in entries:
        if isinstance(entry.code, CodeType) and not entry.code.co_filename.startswith(HARNESS):
            in_c = sum(callee.callcount for callee in entry.calls or () if _is_library_call(callee.code))
            functions[_name(entry.code)] += entry.callcount + in_c
    return functions


def _is_library_call(code: CodeType | str) -> bool:
    return isinstance(code, str) or code.co_filename == LMDB_WRAPPERS


def _name(code: CodeType) -> str:
    path = re.sub(r".*/(site-packages|python3\.\d+)/", "", code.co_filename).removeprefix(f"{ROOT}/")
    return f"{path}:{code.co_qualname}"
