"""Keep this node's files equal to the manifest: fetch missing ones, verify the rest, and delete unlisted ones."""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

from node.archive.folder import sequence_of
from node.archive.manifest import read_manifest
from node.archive.store import ArchiveStore, s3_key
from node.base.context import NodeContext, NodePart
from node.base.s3 import in_store_thread
from node.base.tasks import until_next
from node.interface.cluster import ArchiveStatus
from node.interface.errors import Unavailable
from raftlog.base.interface import Role
from statemachine.model.history_files import HistoryFile

POLL_S = 2.0
SCRUB_BYTES_PER_S = 2 * 1024 * 1024
"""The rate at which local files are verified: 170 GB a day."""
SCRUB_EVERY_S = 3600.0
"""Minimum time for one round, so that a small archive is not read all the time."""
FETCH_FAILURES_MAX = 8
"""Failures after which a step gives up. The next step starts with the other files."""
LIST_BUCKET_EVERY_S = 600.0

logger = logging.getLogger(__name__)


class Replica(NodePart):
    """The loop that runs on every node with a copy of the state."""

    def __init__(self, context: NodeContext, store: ArchiveStore) -> None:
        super().__init__(context)
        self._settings = self._config.archive
        self._store = store
        self._unlisted_since_s: dict[str, dict[str, float]] = {}
        self._failed: dict[str, float] = {}
        self._unverified: list[HistoryFile] = []
        self._scrub_round_s = self._scrub_at_s = self._list_bucket_at_s = 0.0
        self._lost_by_bucket: set[str] = set()
        """Paths of files that should be in S3 but are not, for example after a restore. The members keep those."""
        self.status = ArchiveStatus()
        """As of the last step."""
        self._missing_since_s = 0.0

    @property
    def missing_s(self) -> float:
        """Seconds since this node last had all of its files."""
        return self._clock.monotonic() - self._missing_since_s if self.status.files_missing else 0.0

    async def run(self) -> None:
        await asyncio.to_thread(self._store.folder.clear_incoming)
        seen, due_s = 0, 0.0
        while True:
            await asyncio.sleep(until_next(POLL_S))
            with self._reader.read_view() as view:
                sequence = view.history_status().sequence
            if sequence != seen or (sequence and self._clock.monotonic() >= due_s):
                try:
                    await self.step()
                except OSError as error:
                    logger.warning("failed to check the history files: %s", error)
                seen, due_s = sequence, self._clock.monotonic() + self._settings.every_s

    async def step(self) -> None:
        """Compare the files with the manifest once. Raise OSError."""
        sequence, files = await read_manifest(self._reader)
        await self._check_bucket(sequence, files)
        local = [
            file
            for file in files
            if file.store is None or self._store.bucket is None or file.path in self._lost_by_bucket
        ]
        await self._scrub(local)
        sizes = await self._store.inventory()
        paths = await asyncio.to_thread(self._store.folder.sizes)
        await asyncio.to_thread(self._store.folder.delete, self._obsolete("", paths, sequence, files))
        missing = [file for file in local if sizes.get(file.path) != file.size_bytes]
        self._report(files, len(missing))
        await self._fetch(missing)
        if self._store.bucket is not None:
            await self._update_cache(files)

    async def _update_cache(self, files: Sequence[HistoryFile]) -> None:
        has_room = self._log.status.node not in self._log.status.low_disks
        readable = (file for file in files if file.path not in self._lost_by_bucket or self._store.cache.path_of(file))
        in_s3 = [file for file in readable if has_room and file.store]
        with suppress(Unavailable):  # S3 is down.
            await in_store_thread(self._store.cache.update, in_s3, self._store.parts)

    def _report(self, files: Sequence[HistoryFile], missing: int) -> None:
        if not self.status.files_missing:
            self._missing_since_s = self._clock.monotonic()
        self.status = ArchiveStatus(
            files=len(files),
            runs=sum(file.runs for file in files),
            size_bytes=sum(file.size_bytes for file in files),
            files_missing=missing,
        )

    async def _fetch(self, missing: list[HistoryFile]) -> None:
        """Fetch files, newest first. That takes hours on a new member, so each file updates the status."""
        self._failed = {file.path: self._failed[file.path] for file in missing if file.path in self._failed}
        failures = 0
        for file in sorted(missing, key=lambda file: self._failed.get(file.path, 0.0)):
            if failures == FETCH_FAILURES_MAX or self._log.status.node in self._log.status.low_disks:
                break
            try:
                await self._store.fetch([file])
                self.status = replace(self.status, files_missing=self.status.files_missing - 1)
            except Unavailable:
                self._failed[file.path] = self._clock.monotonic()
                failures += 1

    async def _scrub(self, files: Sequence[HistoryFile]) -> None:
        now_s = self._clock.monotonic()
        if not self._unverified and now_s >= self._scrub_round_s:
            self._unverified, self._scrub_round_s = list(files), now_s + SCRUB_EVERY_S
        self._scrub_at_s = max(self._scrub_at_s, now_s - self._settings.every_s)
        while self._unverified and self._scrub_at_s <= now_s:
            file = self._unverified.pop()
            await self._store.verify(file)
            self._scrub_at_s += file.size_bytes / SCRUB_BYTES_PER_S

    async def _check_bucket(self, sequence: int, files: Sequence[HistoryFile]) -> None:
        """Find the files that S3 lacks. On the leader, also delete the obsolete ones in this cluster's folder."""
        bucket, status = self._store.bucket, self._log.status
        if bucket is None or self._clock.monotonic() < self._list_bucket_at_s:
            return
        self._list_bucket_at_s = self._clock.monotonic() + min(LIST_BUCKET_EVERY_S, self._settings.grace_s)
        try:
            present = await self._store.in_bucket(files)
            self._lost_by_bucket = {file.path for file in files if file.store is not None} - present
            if status.role is Role.LEADER:
                paths = await in_store_thread(bucket.sizes, status.cluster_id)
                if obsolete := self._obsolete(status.cluster_id, paths, sequence, files):
                    await bucket.delete([s3_key(status.cluster_id, path) for path in obsolete])
        except (OSError, Unavailable) as error:
            logger.warning("failed to check the history files in S3: %s", error)

    def _obsolete(self, store: str, paths: Iterable[str], sequence: int, files: Sequence[HistoryFile]) -> list[str]:
        """Return the paths that the manifest can never list, once queries in progress have had time to finish."""
        now_s, listed, since_s = self._clock.monotonic(), {file.path for file in files}, self._unlisted_since_s
        numbered = ((path, sequence_of(path)) for path in paths if path not in listed)
        unlisted = [path for path, number in numbered if number is not None and number < sequence]
        since_s[store] = {path: since_s.get(store, {}).get(path, now_s) for path in unlisted}
        return [path for path in unlisted if now_s - since_s[store][path] >= self._settings.grace_s]
