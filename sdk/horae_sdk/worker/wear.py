"""Decide when a child process is replaced, so that a task's leak cannot grow for ever."""

import mmap
import sys
from dataclasses import dataclass
from pathlib import Path
lazy import resource  # Windows lacks it, and must get as far as the command's explanation.

from horae_sdk.errors import BadArgument

GROWTH_MIB = 100


def memory_mib() -> int:
    """Return this process's resident memory. Outside Linux, only its peak is available, which macOS gives in bytes."""
    if sys.platform == "linux":
        return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE >> 20
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 20


@dataclass(frozen=True, kw_only=True)
class WearLimits:
    """The use after which a child is replaced. 0 means no limit. The constructor raises BadArgument."""

    growth_mib: int = GROWTH_MIB
    runs: int = 0

    def __post_init__(self) -> None:
        if self.growth_mib < 0 or self.runs < 0:
            raise BadArgument("--max-growth and --max-runs must be 0 or more.")


class Wear:
    """The use of one child. Growth counts from the end of its first run, which may have loaded a model or a cache."""

    def __init__(self, limits: WearLimits) -> None:
        self._limits = limits
        self._runs = 0
        self._first_mib = 0
        self._growth_mib = 0

    def note_run(self, size_mib: int) -> None:
        self._runs += 1
        if self._runs == 1:
            self._first_mib = size_mib
        self._growth_mib = size_mib - self._first_mib

    def reason_to_replace(self) -> str | None:
        if 0 < self._limits.growth_mib < self._growth_mib:
            return f"it has grown by {self._growth_mib} MiB"
        if 0 < self._limits.runs <= self._runs:
            return "it has reached --max-runs"
        return None
