"""The leader's loops: move old runs to new files, merge small files, and remove expired ones.

Every step is safe to interrupt. A run is deleted only after its file is durable and listed, so a crash at worst writes
the run to a second file, and readers and merges drop the duplicate.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from itertools import batched, chain
from pathlib import Path

from node.archive.compaction import expired_files, find_kept_runs, merges
from node.archive.manifest import ArchiveError, Manifest, Overtaken, read_manifest
from node.archive.scan import ArchiveScan, Batch
from node.archive.store import ArchiveStore
from node.base.context import NodeContext, NodePart
from node.base.s3 import in_store_thread
from node.interface.errors import Unavailable
from node.runlogs.store import RunLogs
from raftlog.base.interface import Role
from statemachine.model.history_files import HistoryFile
from statemachine.model.limits import ARCHIVED_RUNS_MAX
from statemachine.model.records import Run
from statemachine.protocol.commands import ArchiveRuns
lazy from node.archive.parquet.files import filter_file, merge_files, read_runs, write_tables

YIELDING_LAG_MAX_S = 300.0
"""Lag from which archiving no longer rests for a busy log, or a lasting overload would fill the database."""

logger = logging.getLogger(__name__)


class Archiver(NodePart):
    """Idle on followers, and in a restored cluster until it is resumed."""

    def __init__(self, context: NodeContext, store: ArchiveStore, run_logs: RunLogs) -> None:
        super().__init__(context)
        self._store = store
        self._run_logs = run_logs
        self._manifest = Manifest(context, store)
        self._scan = ArchiveScan(self._reader, self._config.archive, self._right_of_way)
        self._changing = asyncio.Lock()
        """Held while the manifest changes, and until a new file's runs are deleted, so that no merge replaces it."""
        self._caught_up_s = self._clock.monotonic()
        self.last_error: str | None = None

    @property
    def lag_s(self) -> float:
        """Seconds since archiving last had nothing left to do. Small on a node that is not archiving."""
        return self._clock.monotonic() - self._caught_up_s

    async def archive_forever(self) -> None:
        await self._repeat("archive runs", self.archive)

    async def maintain_forever(self) -> None:
        await self._repeat("compact the archive", self.maintain)

    async def _repeat(self, action: str, step: Callable[[], Awaitable[bool]]) -> None:
        while True:
            await asyncio.sleep(self._config.archive.every_s)
            await self._right_of_way.wait()
            await self._work_off(action, step)

    async def _work_off(self, action: str, step: Callable[[], Awaitable[bool]]) -> None:
        """Repeat a step while it has more to do, and keep its failure for `horae doctor`."""
        try:
            while await step():
                pass
        except Overtaken as reason:  # Nothing is broken. If it keeps happening, `lag_s` shows that.
            logger.info("will %s later: %s", action, reason)
        except (ArchiveError, OSError, Unavailable) as error:
            self.last_error = f"failed to {action}: {error}"
            logger.warning("%s", self.last_error)

    def _now_ms(self) -> int | None:
        """Return the cluster clock, or None if this node must leave the archive alone."""
        if self._log.status.role is not Role.LEADER:
            return None
        with self._reader.read_view() as view:
            return None if view.scheduling().is_restored else view.clock_ms()

    # Archiving

    async def archive(self) -> bool:
        """Run one pass. Return whether more runs are waiting. Raise ArchiveError or OSError."""
        now_ms = self._now_ms()
        batches = [] if now_ms is None else await self._scan.next_pass(now_ms)
        for batch in batches:
            await self._archive(batch)
        if batches and self._scan.is_full:
            return True
        self._caught_up_s, self.last_error = self._clock.monotonic(), None
        return False

    async def _archive(self, batch: Batch) -> None:
        draft = _draft(batch.partition.keep_hours, batch.due_ms, batch.ended_ms, len(batch))
        await self._right_of_way.wait()
        async with self._incoming(0) as incoming:
            await asyncio.to_thread(_write, incoming, batch)
            async with self._changing:
                file = await self._manifest.add(incoming, draft)
                await self._delete_runs(file, batch)
        logger.info("archived %d runs in %s (%d bytes)", file.runs, file.path, file.size_bytes)

    async def _delete_runs(self, file: HistoryFile, batch: Batch) -> None:
        """Delete the runs in batches, one at a time, so that other commands are applied in between."""
        for items in batched(chain.from_iterable(batch.by_job.values()), ARCHIVED_RUNS_MAX, strict=False):
            started_s = self._clock.monotonic()
            runs, spare = zip(*items, strict=True)
            ticks = tuple(filter(None, spare))
            command = ArchiveRuns(now_ms=self._clock.wall_ms(), file=file, runs=runs, spare_ticks=ticks)
            await self._manifest.propose(command)
            if self.lag_s < YIELDING_LAG_MAX_S:
                await self._right_of_way.rest(self._clock.monotonic() - started_s)

    # Expiry and compaction

    async def maintain(self) -> bool:
        """Remove expired files, or else do one merge. Return whether the manifest changed."""
        now_ms = self._now_ms()
        if now_ms is None:
            return False
        with self._reader.read_view() as view:
            gaps = view.clock_gaps()
        _, files = await read_manifest(self._reader)
        if await self._expire_all(expired_files(files, now_ms, gaps, self._config.runs_keep_days), now_ms):
            return True
        if self._log.status.low_disks:
            return False  # A merge needs room for two copies.
        for sources in merges(files, now_ms, self._config.archive.merge_files):
            try:
                await self._merge(sources)
                return True
            except (Unavailable, ValueError) as error:  # One lost or damaged file must not stop all compaction.
                logger.warning("failed to merge history files: %s", error)
        return False

    async def _expire_all(self, files: Sequence[HistoryFile], now_ms: int) -> bool:
        """Return whether any file was removed. A file that cannot be checked or rewritten stays for the next try."""
        has_changed = False
        for file in files:
            try:
                await self._expire(file, now_ms)
                has_changed = True
            except (ArchiveError, OSError, Unavailable, ValueError) as error:
                logger.warning("failed to remove the expired history file %s: %s", file.path, error)
                if self._now_ms() is None:
                    break
        return has_changed

    async def _expire(self, file: HistoryFile, now_ms: int) -> None:
        """Remove a file, or replace it with one that has the runs whose retention has been raised."""
        await self._store.fetch_intact([file])
        kept = await find_kept_runs(self._store, self._reader, file, now_ms, self._config.runs_keep_days)
        if 0 in kept.mask:
            await self._delete_logs(file, kept.mask)
        if 1 in kept.mask:
            async with self._incoming(file.size_bytes) as incoming:
                runs = await in_store_thread(_filter, self._store, file, incoming, kept.mask)
                draft = _draft(kept.keep_hours, [file.from_ms, file.until_ms], [file.ended_ms], runs)
                async with self._changing:
                    await self._manifest.add(incoming, draft, [file])
        else:
            async with self._changing:
                await self._manifest.remove([file])
        logger.info("removed the expired history file %s, keeping %d of its runs", file.path, kept.mask.count(1))

    async def _delete_logs(self, file: HistoryFile, kept: bytes) -> None:
        runs = (run for run, is_kept in zip(_read(self._store, file), kept, strict=True) if not is_kept)
        try:
            await self._run_logs.remove_from_store(runs)
        except (OSError, ValueError, Unavailable) as error:
            logger.warning("failed to delete the run logs of %s from the log store: %s", file.path, error)

    async def _merge(self, sources: Sequence[HistoryFile]) -> None:
        await self._store.fetch_intact(sources)
        async with self._incoming(sum(file.size_bytes for file in sources)) as incoming:
            runs = await in_store_thread(_merge, self._store, sources, incoming)
            due_ms = [at_ms for file in sources for at_ms in (file.from_ms, file.until_ms)]
            draft = _draft(sources[0].keep_hours, due_ms, [file.ended_ms for file in sources], runs)
            async with self._changing:
                file = await self._manifest.add(incoming, draft, sources)
        logger.info("merged %d history files into %s (%d runs)", len(sources), file.path, runs)

    @asynccontextmanager
    async def _incoming(self, size_bytes: int) -> AsyncIterator[Path]:
        path = await asyncio.to_thread(self._store.folder.incoming, size_bytes)
        try:
            yield path
        finally:
            path.unlink(missing_ok=True)


def _write(path: Path, batch: Batch) -> None:
    write_tables(path, batch.tables())


def _read(store: ArchiveStore, file: HistoryFile) -> Iterator[Run]:
    yield from read_runs(store.source(file))


def _merge(store: ArchiveStore, sources: Sequence[HistoryFile], path: Path) -> int:
    return merge_files([store.source(file) for file in sources], path)


def _filter(store: ArchiveStore, file: HistoryFile, path: Path, mask: bytes) -> int:
    return filter_file(store.source(file), path, mask)


def _draft(keep_hours: int | None, due_ms: Sequence[int], ended_ms: Sequence[int], runs: int) -> HistoryFile:
    """Describe a file that is not stored yet."""
    times = {"from_ms": min(due_ms), "until_ms": max(due_ms), "ended_ms": max(ended_ms)}
    return HistoryFile(sequence=0, keep_hours=keep_hours, runs=runs, size_bytes=0, sha256=b"", store=None, **times)
