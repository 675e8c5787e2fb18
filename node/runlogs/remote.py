"""Run logs in the log store (S3): background upload with at-least-once delivery, reads and deletion.

The queue is a directory of hard links, so a queued log survives a crash and local eviction. Teams take turns. If the
queue overflows, the oldest log of the team with the most is dropped and counted.
"""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass

from executor.base.fair_queue import FairQueue
from node.base.s3 import S3Store, StoreError, in_store_thread
from node.runlogs.local import FOLDER_DIGITS, SUFFIX, LogFolder
from node.runlogs.threads import in_thread
from node.runlogs.truncated import TruncatedLog, decode_log

UPLOAD_CONCURRENCY = 4
"""Maximum number of concurrent uploads."""
DOWNLOADS_MAX = 8
"""Maximum number of concurrent downloads, each of which holds a whole log."""
QUEUE_LENGTH_MAX = 100_000
"""Maximum queue length. At 100 logs per second, it covers a store outage of about 15 minutes."""
RETRY_AFTER_S, RETRY_AFTER_MAX_S = 1.0, 60.0
REQUEST_S = 20
"""A compressed log rarely has more than a few MiB, so a slower request indicates a failure."""

logger = logging.getLogger(__name__)


def open_log_store(address: str, endpoint: str | None) -> S3Store:
    """Return the client for `--log-store`, without connecting. Raises ConfigError."""
    return S3Store(address, endpoint, "log-store", REQUEST_S)


@dataclass(frozen=True, kw_only=True, slots=True)
class UploadStats:
    """Upload counters since process start. `waiting` is the number of queued and in-progress uploads."""

    uploaded: int = 0
    failed: int = 0
    dropped: int = 0
    waiting: int = 0


class LogStore:
    """The upload queue and client for the log store. Use it only from the event loop thread."""

    def __init__(self, store: S3Store, folder: LogFolder, *, queue_length_max: int = QUEUE_LENGTH_MAX) -> None:
        self._store = store
        self._folder = folder
        self._queue_length_max = queue_length_max
        self._queue: FairQueue[str, str] = FairQueue()
        """Names by team. The logs of a previous process have no team."""
        self._pending: set[str] = set()
        """Names of queued and uploading logs. Prevents a duplicate if the start-up scan finds a log being added."""
        self._changed = asyncio.Event()
        self._downloads = asyncio.Semaphore(DOWNLOADS_MAX)
        self._uploaded = self._failed = self._dropped = 0
        self._idle = asyncio.Event()
        self._idle.set()

    async def add(self, attempts: Sequence[tuple[str, int, str]]) -> None:
        """Queue stored logs for upload, given as (run ID, attempt, team)."""
        names = await in_thread(lambda: [self._link(run_id, attempt) for run_id, attempt, _ in attempts])
        for name, (_, _, team) in zip(names, attempts, strict=True):
            if name is None:
                self._dropped += 1
            else:
                await self._push(name, team)

    def _link(self, run_id: str, attempt: int) -> str | None:
        try:
            return self._folder.enqueue_upload(run_id, attempt)
        except OSError as error:
            logger.error("failed to queue the log of run %s for upload: %s", run_id, error, extra={"run_id": run_id})
            return None

    async def run(self) -> None:
        """Upload queued logs until cancelled, including those that a previous process queued."""
        for name in await in_thread(self._folder.queued_uploads):
            await self._push(name, "")
        async with asyncio.TaskGroup() as group:
            for _ in range(UPLOAD_CONCURRENCY):
                group.create_task(self._upload_loop())

    async def wait_drained(self, timeout_s: float) -> bool:
        """Wait for the queue to drain. Return False on timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._idle.wait()
        except TimeoutError:
            return False
        return True

    async def read(self, run_id: str, attempt: int) -> TruncatedLog | None:
        """Download a log, or return None if the store does not have it. Raises CorruptLog or StoreError."""
        async with self._downloads:
            data = await self._store.get(_key(f"{run_id}.{attempt}{SUFFIX}"))
            return None if data is None else await in_store_thread(lambda: decode_log(data))

    async def remove(self, runs: Sequence[tuple[str, int]]) -> None:
        """Delete the logs of runs, given as (run ID, attempt count) pairs, from the store. Raises StoreError."""
        names = (f"{run_id}.{attempt}{SUFFIX}" for run_id, attempts in runs for attempt in range(1, attempts + 1))
        await self._store.delete(list(map(_key, names)))

    @property
    def stats(self) -> UploadStats:
        waiting = len(self._pending)
        return UploadStats(uploaded=self._uploaded, failed=self._failed, dropped=self._dropped, waiting=waiting)

    async def _push(self, name: str, team: str) -> None:
        if name in self._pending:
            return
        self._pending.add(name)
        self._queue.push(team, name)
        self._idle.clear()
        self._changed.set()
        if len(self._queue) > self._queue_length_max:
            self._dropped += 1
            largest, names = max(self._queue.flows.items(), key=lambda flow: len(flow[1]))
            self._queue.discard(largest, oldest := names[0])
            self._pending.remove(oldest)
            await in_thread(self._folder.dequeue_upload, oldest)

    async def _upload_loop(self) -> None:
        retry_after_s = RETRY_AFTER_S
        while True:
            while not self._queue:
                self._changed.clear()
                await self._changed.wait()
            team, _ = self._queue.peek()
            name = self._queue.pop()
            if await self._upload(name):
                self._pending.remove(name)
                retry_after_s = RETRY_AFTER_S
                if not self._pending:
                    self._idle.set()
            else:
                self._queue.push(team, name)
                self._queue.flows[team].rotate()  # It is still the oldest.
                await asyncio.sleep(retry_after_s)
                retry_after_s = min(retry_after_s * 2, RETRY_AFTER_MAX_S)

    async def _upload(self, name: str) -> bool:
        try:
            data = await in_thread(self._folder.read_upload, name)
            if data is not None:
                await self._store.put(_key(name), data, "application/gzip")
                self._uploaded += 1
            await in_thread(self._folder.dequeue_upload, name)
        except OSError as error:
            self._failed += 1
            self._store.is_upload_failing = isinstance(error, StoreError)
            fields = {"run_id": name.partition(".")[0]}
            logger.warning("failed to upload run log %s, will retry: %s", name, error, extra=fields)
            return False
        self._store.is_upload_failing = False
        return True


def _key(name: str) -> str:
    return f"{name[:FOLDER_DIGITS]}/{name}"
