"""The life cycle of a node's run logs: capture, storage, upload and deletion.

Storing a log is asynchronous, so reads use the live log until the stored copy is complete.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

from executor.base.output_limits import ATTEMPT_LOG_MIB_DEFAULT, OutputLimits
from node.base.s3 import S3Store, StoreError, in_store_thread
from node.base.tasks import Tasks
from node.interface.errors import HoraeError, LogStoreUnavailable, NotFound
from node.interface.runs import LogPiece
from node.runlogs.batcher import OVERHEAD_BYTES, SMALL_BYTES_MAX, LogBatcher
from node.runlogs.live_log import LiveLog
from node.runlogs.local import FOLDER_SHIFT, LogFolder, is_run_id
from node.runlogs.remote import LogStore, UploadStats
from node.runlogs.replay import replay
from node.runlogs.threads import in_order, in_thread
from node.runlogs.truncated import CorruptLog, TruncatedLog
from statemachine.model.records import Run

DISCARD_WAIT_S = 1.0
"""Time allowed for a log to be stored before it is deleted again."""
REMOVE_RUNS_MAX = 500
QUEUED_FILE_BYTES_MAX = 512 * 1024 * 1024
"""Limit on the memory of the large logs that wait for a stalled disk. Further logs are dropped."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class RunLogStats:
    """Run log statistics for /metrics. `uploads` is None if no log store is configured."""

    disk_bytes: int
    lost: int = 0
    """Logs that could not be written to disk since process start."""
    uploads: UploadStats | None = None


class RunLogs:
    """The run logs of one node. Use it only from the event loop thread; slow disk I/O runs in other threads."""

    def __init__(
        self,
        folder: LogFolder,
        *,
        node: str,
        store: S3Store | None = None,
        attempt_log_mib: int = ATTEMPT_LOG_MIB_DEFAULT,
    ) -> None:
        self._limits = OutputLimits(attempt_log_mib)
        self._folder = folder
        self._remote = None if store is None else LogStore(store, folder)
        self._node = node
        self._retention_cutoff_ms = 0
        self._live: dict[tuple[str, int], LiveLog] = {}
        self._tasks = Tasks()
        self._is_evicting = False
        self._is_stopped = False
        self._batcher = LogBatcher(self._write_small, self._tasks)
        self._lost = self._queued_file_bytes = 0
        self._receiving: dict[asyncio.Event, Collection[str]] = {}
        with contextlib.suppress(OSError):
            folder.prepare_recovery()

    # --- writing

    def open(self, run_id: str, attempt: int, team: str = "") -> LiveLog:
        """Create the live log that receives an attempt's output."""
        live = LiveLog(run_id, attempt, self._folder.live_files(run_id, attempt), self._limits, team)
        self._live[run_id, attempt] = live
        return live

    @contextlib.contextmanager
    def receiving(self, run_ids: Collection[str]) -> Iterator[None]:
        """Make reads of these runs' logs wait, while a block commits their results and then stores their output."""
        self._receiving[stored := asyncio.Event()] = run_ids
        try:
            yield
        finally:
            del self._receiving[stored]
            stored.set()

    def close(self, live: LiveLog, *, upload: bool = True) -> int | None:
        """Finish a live log and store it in the background. Without `upload`, it is not copied to the log store.

        Returns the retained size in bytes, or None if the log is empty. Disk errors are logged and not
        raised, so that a full disk cannot lose the run's result.
        """
        live.end()
        if not live.total_bytes or live.is_discarded:
            self._discard_live(live)
            return None
        is_small = upload and live.is_in_memory and live.retained_bytes <= SMALL_BYTES_MAX
        if self._is_stopped:
            self._save(live)
        elif not (self._batcher.add(live) if is_small else self._queue_file(live, upload)):
            self._discard_live(live)
            self._on_lost([live.run_id], "the write queue is full")
        return live.retained_bytes

    def discard(self, run_id: str, attempt: int) -> None:
        """Delete the incomplete log of a remote attempt, which the node that takes it over writes again."""
        if (live := self._live.pop((run_id, attempt), None)) is not None:
            live.discard()
        in_order(run_id, self._folder.remove_file, run_id, attempt)

    async def discard_unfinished(self, run_id: str, attempt: int) -> None:
        """Delete a log that was closed without `upload`, because it is about to be written again from the start."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DISCARD_WAIT_S):
                while (run_id, attempt) in self._live:  # noqa: ASYNC110  (too rare to need an event per log)
                    await asyncio.sleep(DISCARD_WAIT_S / 50)
        in_order(run_id, self._folder.remove_file, run_id, attempt)

    def _save(self, live: LiveLog) -> None:
        try:
            live.save()
        except OSError as error:
            self._on_lost([live.run_id], error)

    def _queue_file(self, live: LiveLog, upload: bool) -> bool:
        """Store a log in its own file, in the background. Return False if too many are waiting for the disk."""
        size = live.memory_bytes + OVERHEAD_BYTES
        if self._queued_file_bytes + size > QUEUED_FILE_BYTES_MAX:
            live.discard()
            return False

        def release(_: object) -> None:
            self._queued_file_bytes -= size

        self._queued_file_bytes += size
        self._tasks.spawn(self._write_file(live, upload)).add_done_callback(release)
        return True

    async def _write_file(self, live: LiveLog, upload: bool) -> None:
        try:
            await in_order(live.run_id, self._store_file, live, await live.loader())
        except OSError as error:
            self._on_lost([live.run_id], error)
        else:
            await self._on_stored([(live.run_id, live.attempt, live.team)], upload)
        self._discard_live(live)

    def _store_file(self, live: LiveLog, load: Callable[[], TruncatedLog]) -> None:
        """Load the log only now, so that the logs that wait for this thread are not in memory."""
        self._folder.write(live.run_id, live.attempt, load(), live.team)
        live.files.remove()

    async def _write_small(self, batch: Sequence[LiveLog]) -> None:
        """Store a batch of small logs, skipping those that were deleted or replaced while queued."""
        lives = [live for live in batch if self._live.get((live.run_id, live.attempt)) is live]
        logs = [(live.run_id, live.attempt, live.contents_in_memory()) for live in lives]
        try:
            await in_thread(self._folder.write_batch, logs)
        except OSError as error:
            self._on_lost([live.run_id for live in lives], error)
        else:
            await self._on_stored([(live.run_id, live.attempt, live.team) for live in lives])
        for live in lives:
            self._discard_live(live)

    def _on_lost(self, run_ids: Sequence[str], reason: object) -> None:
        self._lost += len(run_ids)
        others = f" and {len(run_ids) - 1} more" if len(run_ids) > 1 else ""
        fields = {"run_id": run_ids[0]}
        logger.error("failed to store the log of run %s%s: %s", run_ids[0], others, reason, extra=fields)

    def _discard_live(self, live: LiveLog) -> None:
        if self._live.get((live.run_id, live.attempt)) is live:
            del self._live[live.run_id, live.attempt]

    async def _on_stored(self, attempts: Sequence[tuple[str, int, str]], upload: bool = True) -> None:
        if upload and self._remote is not None:
            await self._remote.add(attempts)
        self._maybe_evict()

    # --- reading

    def is_live(self, run_id: str, attempt: int) -> bool:
        """Return whether the log is still being written."""
        live = self._live.get((run_id, attempt))
        return live is not None and not live.ended

    async def read(self, run_id: str, attempt: int) -> TruncatedLog | None:
        """Return an attempt's log so far, or None if it is empty, deleted or on another node.

        Raises NotFound if the run ID is malformed or the log is unreadable.
        """
        if not is_run_id(run_id):
            raise NotFound(f"Run {run_id!r} not found.")
        for stored in [stored for stored, run_ids in self._receiving.items() if run_id in run_ids]:
            await stored.wait()
        live = self._live.get((run_id, attempt))
        try:
            with contextlib.suppress(FileNotFoundError):
                if live is not None:
                    return await live.contents()
            return await in_order(run_id, self._folder.read, run_id, attempt)
        except (CorruptLog, OSError) as error:
            raise self._read_error(run_id, attempt, "the disk", error) from None

    async def read_archived(self, run_id: str, attempt: int) -> TruncatedLog | None:
        """Return a log from the log store, or None if there is no such log or no store.

        Raises NotFound if the log is corrupt, and LogStoreUnavailable if the store fails.
        """
        if self._remote is None:
            return None
        try:
            return await self._remote.read(run_id, attempt)
        except (CorruptLog, StoreError) as error:
            raise self._read_error(run_id, attempt, "the log store", error) from None

    def _read_error(self, run_id: str, attempt: int, source: str, error: Exception) -> HoraeError:
        """Log a failed read and return the caller's error, which omits the cause: that can name a path or a bucket."""
        subject = f"the log of attempt {attempt} of run {run_id} from {source}"
        logger.warning("failed to read %s: %s", subject, error, extra={"run_id": run_id})
        failed = f"Node {self._node} cannot read {subject}"
        if isinstance(error, StoreError):
            return LogStoreUnavailable(f"{failed}: the store is unavailable. Retry later. The node's log has details.")
        reason = "corrupt" if isinstance(error, CorruptLog) else "unreadable"
        return NotFound(f"{failed}: the file is {reason}. The node's log has details.")

    async def follow(self, run_id: str, attempt: int, offset: int) -> AsyncIterator[LogPiece]:
        """Yield the log from `offset` and stream new output until the attempt finishes."""
        live = self._live.get((run_id, attempt))
        if live is not None:
            try:
                async for piece in live.follow(offset):
                    offset = piece.offset + len(piece.data)
                    yield piece
                return
            except OSError:
                pass  # `read` continues from the stored log, or reports the disk's error.
        async for piece in replay(lambda: self.read(run_id, attempt), offset):
            yield piece

    def check_not_expired(self, run_id: str, ended_ms: int | None) -> None:
        """Raise NotFound if the run's logs are past the retention period."""
        if max(int(run_id[:12], 16), ended_ms or 0) >> FOLDER_SHIFT < self._retention_cutoff_ms >> FOLDER_SHIFT:
            raise NotFound(f"The logs of run {run_id} have expired on node {self._node}.")

    # --- maintenance

    async def start(self, is_replayed: Callable[[str, int], bool] = lambda run_id, attempt: False) -> None:
        """Recover the live logs of the previous process and measure the disk usage.

        `is_replayed` tells, by run ID and attempt, whether an executor writes the whole output again. It may block.
        """
        try:
            if recovered := await in_thread(self._recover, is_replayed):
                await self._on_stored([(run_id, attempt, "") for run_id, attempt in recovered])
        except OSError as error:
            logger.error("failed to read the run log folder: %s", error)

    def _recover(self, is_replayed: Callable[[str, int], bool]) -> list[tuple[str, int]]:
        recovered = []
        for run_id, attempt, files in self._folder.recoverable():
            try:
                log = files.recover()
                if log.total_bytes and not is_replayed(run_id, attempt):
                    self._folder.write(run_id, attempt, log)
                    recovered.append((run_id, attempt))
                files.remove()
            except OSError as error:
                logger.error("failed to recover the log of run %s: %s", run_id, error, extra={"run_id": run_id})
        self._folder.measure()
        return recovered

    async def upload(self) -> None:
        """Upload logs until cancelled. Return immediately if no log store is configured."""
        if self._remote is not None:
            await self._remote.run()

    async def prune(self, before_ms: int) -> None:
        """Delete a batch of logs whose runs were due and finished before `before_ms`."""
        self._retention_cutoff_ms = max(before_ms, 0)
        await in_thread(self._folder.prune, before_ms)

    async def remove(self, run_id: str, attempts: int, *, in_store: bool = True) -> None:
        """Delete a run's local logs and queued uploads, and its archived logs if `in_store`. Raises StoreError."""
        for attempt in range(1, attempts + 1):
            live = self._live.get((run_id, attempt))
            if live is not None and live.ended:
                self._discard_live(live)
        await in_thread(self._folder.remove, run_id, attempts)
        if self._remote is not None and in_store:
            await self._remote.remove([(run_id, attempts)])

    async def remove_from_store(self, runs: Iterator[Run]) -> None:
        """Delete runs' logs from the log store, if there is one. `runs` may block. Raises StoreError."""
        while self._remote is not None and (
            batch := await in_store_thread(lambda: list(islice(runs, REMOVE_RUNS_MAX)))
        ):
            with_output = [run for run in batch if any(attempt.log_bytes != 0 for attempt in run.attempts)]
            if with_output:
                await self._remote.remove([(run.run_id, run.attempt) for run in with_output])

    def remove_in_background(self, runs: Sequence[tuple[str, int]], *, in_store: bool) -> None:
        """Delete the logs of deleted runs, given as (run ID, attempt count) pairs.

        The log store is shared, so only one node passes `in_store=True`. Failed store deletions are not retried.
        """
        self._tasks.spawn(self._remove_all(runs, in_store))

    async def _remove_all(self, runs: Sequence[tuple[str, int]], in_store: bool) -> None:
        for run_id, attempts in runs:
            with contextlib.suppress(StoreError):
                await self.remove(run_id, attempts, in_store=in_store)

    @property
    def stats(self) -> RunLogStats:
        uploads = None if self._remote is None else self._remote.stats
        return RunLogStats(disk_bytes=self._folder.disk_bytes, lost=self._lost, uploads=uploads)

    async def flush(self) -> None:
        """Wait for all background writes and deletions to finish."""
        self._batcher.skip_delay()
        await self._tasks.wait_idle()

    async def shutdown(self, timeout_s: float) -> None:
        """Flush, then wait up to `timeout_s` for queued uploads, since this node may never restart."""
        await self.flush()
        if self._remote is not None and not await self._remote.wait_drained(timeout_s):
            logger.warning("%d run log uploads are pending and will resume after a restart", self._remote.stats.waiting)

    async def stop(self) -> None:
        """Finish all writes, and save the unfinished logs for the next start. Call on every exit.

        Attempts can still write and finish while the event loop closes, when no thread or task can be started.
        """
        for live in list(self._live.values()):
            await live.suspend()
        self._is_stopped = True
        for live in self._live.values():
            if not live.ended:
                self._save(live)
        await self.flush()

    def _maybe_evict(self) -> None:
        if self._folder.is_too_large and not self._is_evicting:
            self._is_evicting = True
            self._tasks.spawn(self._evict())

    async def _evict(self) -> None:
        try:
            freed = await in_thread(self._folder.evict)
            logger.info("run logs exceeded the size limit; evicted %d KiB", freed // 1024)
        except OSError as error:
            logger.error("failed to evict run logs: %s", error)
        finally:
            self._is_evicting = False
