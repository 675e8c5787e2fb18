"""Choose the files that have expired, the runs in them that a raised retention keeps, and the files to merge."""

import asyncio
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import NamedTuple

from node.archive.scan import SLICE_PAUSE_S, SLICE_ROWS, Partition, partition_of, retention_class
from node.archive.store import ArchiveStore
from node.base.s3 import in_store_thread
from statemachine.history.retention import retention_of, retention_rule
from statemachine.model.history_files import DAY_MS, HistoryFile
from statemachine.model.timekeeping import Gaps, age_cutoff_ms
from statemachine.reader import StateReader
lazy from node.archive.parquet.files import job_counts

FILE_RUNS_MAX = 2_000_000
"""Runs per merged file: about 50 MB. At 100 million runs a day, 90 days are at most 9,000 files."""
FILE_BYTES_MAX = 256 * 1024 * 1024
SOURCES_MAX = 32
SETTLED_AFTER_MS = 12 * 3600 * 1000
"""Time without new runs after which a day's remaining small files are merged."""


def expired_files(files: Iterable[HistoryFile], now_ms: int, gaps: Gaps, keep_days: float) -> list[HistoryFile]:
    """Return the files whose retention class has expired. `keep_days` applies to files without a retention class."""

    def keep_ms(file: HistoryFile) -> int:
        return round((keep_days if file.keep_hours is None else file.keep_hours / 24) * DAY_MS)

    return [file for file in files if file.ended_ms < age_cutoff_ms(gaps, now_ms, keep_ms(file))]


class KeptRuns(NamedTuple):
    """The runs of an expired file that move to a new file."""

    mask: bytes
    """One byte per run, in file order: 1 to keep it, else 0."""
    keep_hours: int | None
    """The shortest retention class among them. Runs of a longer class move again when the new file expires."""


async def find_kept_runs(
    store: ArchiveStore, reader: StateReader, file: HistoryFile, now_ms: int, keep_days: float
) -> KeptRuns:
    """Apply the current retention of each job in the file. `keep_days` is the cluster's setting.

    Only the job ids are read, in a thread. Each job is looked up once. Raise Unavailable, OSError or ValueError.
    """
    mask, classes, batches = bytearray(), set[int | None](), _job_counts(store, file)
    while counts := await in_store_thread(lambda: next(batches, None)):
        for start in range(0, len(counts), SLICE_ROWS):
            with reader.read_view() as view:
                gaps = view.clock_gaps()
                for job_id, runs in counts[start : start + SLICE_ROWS]:
                    job = view.job(job_id)
                    team = None if job is None else view.team(job.team)
                    if job is None or file.ended_ms < retention_rule(job, team, keep_days, now_ms, gaps).after_ms:
                        mask += b"\0" * runs
                    else:
                        mask += b"\1" * runs
                        classes.add(retention_class(retention_of(job, team)[0]))
            await asyncio.sleep(SLICE_PAUSE_S)
    return KeptRuns(bytes(mask), min(classes, key=lambda hours: hours or keep_days * 24, default=None))


def _job_counts(store: ArchiveStore, file: HistoryFile) -> Iterator[list[tuple[str, int]]]:
    yield from job_counts(store.source(file))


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
