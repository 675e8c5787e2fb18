"""Find the runs to archive, and group them into files.

The scan runs on the event loop in short slices. In a thread, it would hold the GIL for longer at a time.
"""

import asyncio
import sys
from dataclasses import dataclass, field
from importlib import import_module
from itertools import islice
from typing import Any, NamedTuple

from node.base.config import ArchiveSettings
from node.base.right_of_way import RightOfWay
from statemachine.history.archive import NeededTimes, StoredRun
from statemachine.history.retention import ended_ms, may_fire_again, retention_of
from statemachine.model.history_files import DAY_MS
from statemachine.model.records import FINAL_STATES, Run, Team
from statemachine.protocol.commands import SpareTicks
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader
lazy from node.archive.parquet.columns import table_of

KEEP_HOURS = (1, 6, *(24 * days for days in (1, 2, 3, 7, 14, 30, 45, 60, 90, 120, 180, 270, 365, 400)))
"""The retention classes. A `keep_days` is rounded up to one, so that teams cannot multiply the number of files."""
SLICE_ROWS = 256
"""Rows read without yielding: about 3 ms."""
SLICE_PAUSE_S = 0.002
PASS_RUNS_MAX = 100_000
PASS_BYTES_MAX = 32 * 1024 * 1024
"""Limits on the runs that one pass holds in memory, in number and stored size."""
PASS_KEPT_MAX = 20_000
"""Old runs that must stay, such as unfinished ones, after which a pass stops. The next pass continues there."""
_COLUMNS = "node.archive.parquet.columns"


class Partition(NamedTuple):
    """The partition key shared by all runs of a history file."""

    day: int
    keep_hours: int | None
    late_day: int
    """The day on which the runs ended if that was long after they were due, else 0. Without it, backfills would keep
    extending the retention of the files that they are merged with."""


def partition_of(due_ms: int, ended_at_ms: int, keep_hours: int | None) -> Partition:
    day, ended_day = due_ms // DAY_MS, ended_at_ms // DAY_MS
    return Partition(day, keep_hours, ended_day if ended_day > day + 1 else 0)


type Item = tuple[tuple[str, int], SpareTicks | None]
"""One run's part of ArchiveRuns: its ID and checksum, and the rows that are deleted with it."""


@dataclass(slots=True)
class Batch:
    """The runs for one file, mostly as Arrow tables, which are smaller than records."""

    partition: Partition
    by_job: dict[str, list[Item]] = field(default_factory=dict)
    due_ms: list[int] = field(default_factory=list)
    ended_ms: list[int] = field(default_factory=list)
    _runs: list[Run] = field(default_factory=list)
    _tables: list[Any] = field(default_factory=list)

    def __len__(self) -> int:
        return len(self.due_ms)

    def add(self, run: Run, checksum: int, spare: SpareTicks | None) -> None:
        self.by_job.setdefault(run.job_id, []).append(((run.run_id, checksum), spare))
        self.due_ms.append(run.due_ms)
        self.ended_ms.append(ended_ms(run))
        self._runs.append(run)
        if len(self._runs) == 2 * SLICE_ROWS:
            self.tables()

    def tables(self) -> list[Any]:
        if self._runs:
            self._tables.append(table_of(self._runs))
            self._runs = []
        return self._tables


class ArchiveScan:
    """The position of the scan. It is only a hint: a new leader starts with a new one.

    Each pass reads the runs that have just become old enough. It then continues a sweep of the older ones, for runs
    that ended late and for backfills.
    """

    def __init__(self, reader: StateReader, settings: ArchiveSettings, right_of_way: RightOfWay) -> None:
        self._reader = reader
        self._right_of_way = right_of_way
        self._settings = settings
        self._recent_id: str | None = None
        self._sweep_id = ""
        self._batches: dict[Partition, Batch] = {}
        self._needed: NeededTimes = {}
        self._runs = self._bytes = 0

    @property
    def is_full(self) -> bool:
        """True if the last pass stopped at its limit, so that more runs may be waiting."""
        return self._runs >= PASS_RUNS_MAX or self._bytes >= PASS_BYTES_MAX

    async def next_pass(self, now_ms: int) -> list[Batch]:
        """Return the batches that are worth a file. `now_ms` is the cluster clock."""
        before_ms = now_ms - round(self._settings.after_s * 1000)
        self._runs = self._bytes = 0
        recent_id = min(self._recent_id or "g", f"{max(before_ms, 0):012x}")
        self._recent_id = await self._scan(recent_id, before_ms, before_ms) or f"{max(before_ms, 0):012x}"
        self._sweep_id = await self._scan(self._sweep_id, int(recent_id[:12], 16), before_ms, PASS_KEPT_MAX) or ""
        batches, self._batches, self._needed = self._batches.values(), {}, {}
        return [batch for batch in batches if self._is_ready(batch, before_ms)]

    def _is_ready(self, batch: Batch, before_ms: int) -> bool:
        """Return whether a batch is large, or has waited long enough. Small backfills would make a file per day."""
        has_waited = min(batch.ended_ms) < before_ms - self._settings.wait_s * 1000 and not batch.partition.late_day
        return has_waited or len(batch) >= self._settings.file_runs_min

    async def _scan(self, after_id: str, due_before_ms: int, before_ms: int, kept_max: int | None = None) -> str | None:
        """Collect runs. Return the id at which a limit stopped the scan, or None if it reached `due_before_ms`."""
        kept = 0
        while not self.is_full and (kept_max is None or kept < kept_max):
            with self._reader.read_view() as view:
                rows = list(islice(view.stored_runs(after_id, due_before_ms), SLICE_ROWS))
                kept += len(rows) - self._collect(view, rows, before_ms)
            if self._runs >= SLICE_ROWS and _COLUMNS not in sys.modules:
                await asyncio.to_thread(import_module, _COLUMNS)  # before a batch needs it: it would stall the loop
            if len(rows) < SLICE_ROWS:
                return None
            after_id = rows[-1].run.run_id
            await asyncio.sleep(SLICE_PAUSE_S)
            await self._right_of_way.wait()
        return after_id

    def _collect(self, view: ReadView, rows: list[StoredRun], before_ms: int) -> int:
        """Add the runs that may be archived to their batches, and return their number."""
        before, teams = self._runs, dict[str, Team | None]()
        names_spare_ticks = view.cluster_version() >= 8
        for run, checksum, size_bytes in rows:
            if run.state not in FINAL_STATES or (stored := view.stored_job(run.job_id)) is None:
                continue
            job = stored.job
            if not view.is_archivable(job, run, before_ms) or may_fire_again(job, run, before_ms):
                continue
            if run.team not in teams:
                teams[run.team] = view.team(run.team)
            keep_days, keep_runs = retention_of(job, teams[run.team])
            # Only the database can count a job's runs, and a file is not worth writing for less than an hour.
            if keep_runs is not None or (keep_days is not None and keep_days * 24 < KEEP_HOURS[0]):
                continue
            partition = partition_of(run.due_ms, ended_ms(run), retention_class(keep_days))
            if (batch := self._batches.get(partition)) is None:
                batch = self._batches[partition] = Batch(partition)
            batch.add(run, checksum, view.spare_ticks(stored, run, self._needed) if names_spare_ticks else None)
            self._runs += 1
            self._bytes += size_bytes
        return self._runs - before


def retention_class(keep_days: float | None) -> int | None:
    """Return the `keep_hours` of the files for a job's or team's `keep_days`."""
    return None if keep_days is None else next(hours for hours in KEEP_HOURS if hours >= keep_days * 24)
