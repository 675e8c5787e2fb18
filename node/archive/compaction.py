"""Choose the files to merge and the files that have expired."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import accumulate

from node.archive.selection import Partition, partition_of
from statemachine.model.history_files import DAY_MS, HistoryFile

FILE_RUNS_MAX = 2_000_000
"""Runs per merged file: about 50 MB. At 100 million runs a day, 90 days are at most 9,000 files."""
FILE_BYTES_MAX = 256 * 1024 * 1024
SOURCES_MAX = 32
SETTLED_AFTER_MS = 12 * 3600 * 1000
"""Time without new runs after which a day's remaining small files are merged."""


def expired_files(files: Iterable[HistoryFile], now_ms: int, keep_days: float) -> list[HistoryFile]:
    """Return the files whose retention class has expired. `keep_days` applies to files without a retention class."""
    return [
        file
        for file in files
        if file.ended_ms < now_ms - (keep_days if file.keep_hours is None else file.keep_hours / 24) * DAY_MS
    ]


def merges(files: Iterable[HistoryFile], now_ms: int, fan_in: int) -> Iterator[list[HistoryFile]]:
    """Yield lists of files to merge. Only files of similar size are merged, so a run is rewritten only a few times."""
    partitions: defaultdict[Partition, list[HistoryFile]] = defaultdict(list)
    for file in files:
        if file.runs <= FILE_RUNS_MAX // 2 and file.size_bytes <= FILE_BYTES_MAX // 2:
            partitions[partition_of(file.from_ms, file.ended_ms, file.keep_hours)].append(file)
    for partition, small in partitions.items():
        small.sort(key=lambda file: file.from_ms)
        last_ms = max((partition.day + 1) * DAY_MS, *(file.ended_ms for file in small))
        if len(small) > 1 and last_ms < now_ms - SETTLED_AFTER_MS:
            yield _fitting(small)
            continue
        tiers: defaultdict[int, list[HistoryFile]] = defaultdict(list)
        for file in small:
            tiers[int(math.log(max(file.runs, 1), fan_in))].append(file)
        yield from (_fitting(tier) for tier in tiers.values() if len(tier) >= fan_in)


def _fitting(files: list[HistoryFile]) -> list[HistoryFile]:
    """Return the first files that fit in one. Any two do."""
    totals = zip(files, accumulate(f.runs for f in files), accumulate(f.size_bytes for f in files), strict=True)
    return [file for file, runs, size in totals if runs <= FILE_RUNS_MAX and size <= FILE_BYTES_MAX][:SOURCES_MAX]
