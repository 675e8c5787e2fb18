"""Find the runs of an expired file that must be kept, because the retention of their job has been raised."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import NamedTuple

from node.archive.selection import SLICE_PAUSE_S, SLICE_ROWS, retention_class
from node.archive.store import ArchiveStore
from statemachine.history.retention import retention_of, retention_rule
from statemachine.model.history_files import HistoryFile
from statemachine.reader import StateReader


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
    while counts := await asyncio.to_thread(lambda: next(batches, None)):
        for start in range(0, len(counts), SLICE_ROWS):
            with reader.read_view() as view:
                for job_id, runs in counts[start : start + SLICE_ROWS]:
                    job = view.job(job_id)
                    team = None if job is None else view.team(job.team)
                    if job is None or file.ended_ms < retention_rule(job, team, keep_days, now_ms).after_ms:
                        mask += b"\0" * runs
                    else:
                        mask += b"\1" * runs
                        classes.add(retention_class(retention_of(job, team)[0]))
            await asyncio.sleep(SLICE_PAUSE_S)
    return KeptRuns(bytes(mask), min(classes, key=lambda hours: hours or keep_days * 24, default=None))


def _job_counts(store: ArchiveStore, file: HistoryFile) -> Iterator[list[tuple[str, int]]]:
    from node.history.parquet import job_counts  # pyarrow is large, and a small cluster rarely needs it

    yield from job_counts(store.source(file))
