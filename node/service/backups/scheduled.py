"""The loop that takes scheduled backups. It runs on every node that has a backup store.

The nodes claim each interval's backup through the log, so the cluster takes one, whichever nodes fail.
"""

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from node.archive.manifest import read_manifest
from node.base.clock import rfc3339
from node.base.s3 import StoreError
from node.interface.errors import HoraeError
from node.service.backups.format import Backups, history_folder_of, read_header
from node.service.backups.history import copy_history, delete_unused_history
from node.service.backups.stores import PARTIAL, BackupStore
from node.service.core.base import BaseService, Dependencies
from raftlog.base.interface import Lane, Role
from statemachine.model.clock import is_clock_skewed
from statemachine.model.history_files import HistoryFile
from statemachine.model.limits import BACKUP_MS_MAX, DETAIL_LENGTH_MAX
from statemachine.protocol.commands import ClaimBackup, ReportBackup

CHECK_EVERY_S = 1.0
LEADER_DELAY_S = 2.0
"""Time that the leader waits before it claims a backup, so that a follower normally does the work."""
RETRY_S = 60.0
"""Time after a failure before the same node tries again. Other nodes may try at once."""
REPORT_ATTEMPTS = 10

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class BackupSchedule:
    store: BackupStore
    interval_s: int
    keep: int


class ScheduledBackups(BaseService):
    """One node's part in taking scheduled backups."""

    def __init__(self, deps: Dependencies, schedule: BackupSchedule) -> None:
        super().__init__(deps)
        self._node = deps.identity.node
        self._log = deps.log
        self._schedule = schedule
        self._store = schedule.store
        self._backups = Backups(clock=deps.clock, right_of_way=deps.right_of_way, settings=deps.storage_settings)
        self._bytes = 0

    async def run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            if not await self.step():
                await asyncio.sleep(min(RETRY_S, self._schedule.interval_s))

    async def step(self) -> bool:
        """Take the current interval's backup, unless a node has taken or claimed it. Return False if it failed."""
        now_ms = self._clock.wall_ms()
        due_ms = now_ms - now_ms % (self._schedule.interval_s * 1000)
        if not await self._claim(due_ms):
            return True
        name = f"horae-{self._log.status.cluster_id}-{re.sub('[-:]', '', rfc3339(due_ms)[:19])}Z.backup"
        location, error = None, None
        try:
            async with asyncio.timeout(BACKUP_MS_MAX / 1000):
                await self._delete_partial_files()
                left_out = await self._write(name)
                location = f"{self._store.address}/{name}"[-DETAIL_LENGTH_MAX:]
                logger.info("wrote the backup %s (%d bytes)", location, self._bytes)
                if left_out is None:
                    await self._delete_old_backups(name)
                else:  # The older backups may have the only other copies.
                    error = f"node {self._node} wrote the backup, but {left_out}"
                    logger.error("%s", error)
        except (StoreError, TimeoutError) as failure:
            action = "write a backup to" if location is None else "delete old backups in"
            error = f"node {self._node} cannot {action} {self._store.address}: {str(failure) or 'timed out'}"
            logger.error("%s", error)
        await self._report(due_ms, location, error and error[:DETAIL_LENGTH_MAX])
        return location is not None

    async def _claim(self, due_ms: int) -> bool:
        with self._reads.open_at(0) as (view, _):
            if not self._log.status.quorum or not view.may_claim_backup(self._node, due_ms, self._clock.wall_ms()):
                return False
            if is_clock_skewed(self._clock.wall_ms(), view.clock_ms()):
                return False  # After a recovery or an outage, the backup would be dated at the last write before it.
        if self._log.status.role is Role.LEADER and len(self._log.status.members) > 1:
            await asyncio.sleep(LEADER_DELAY_S)
        try:
            claim = ClaimBackup(now_ms=self._clock.wall_ms(), node=self._node, due_ms=due_ms)
            if (await self._proposer.propose(claim, lane=Lane.WORK)).code != "ok":
                return False
            await self._reads.read_index()
        except HoraeError as error:
            logger.warning("failed to start a scheduled backup: %s", error)
            return False
        return True

    async def _write(self, name: str) -> str | None:
        """Write the history files and then the backup. Return the result of `copy_history`."""
        left_out: str | None = None

        async def counted() -> AsyncIterator[bytes]:
            nonlocal left_out
            async for part in parts:
                if not self._bytes:
                    left_out = await self._copy_history(read_header(part).history)
                self._bytes += len(part)
                yield part

        self._bytes = 0
        # Copy most files first, because the snapshot keeps LMDB from reusing pages while it is open.
        await self._copy_history((await read_manifest(self._reads.reader))[1], best_effort=True)
        async with aclosing(self._backups.stream(self._reads.reader, self._log.status)) as parts:
            await self._store.put(name, counted())
        return left_out

    async def _copy_history(self, files: Sequence[HistoryFile], *, best_effort: bool = False) -> str | None:
        target = self._store.child(history_folder_of(self._log.status.cluster_id))
        return await copy_history(files, target, self._read_history, best_effort=best_effort)

    async def _read_history(self, file: HistoryFile) -> AsyncIterator[bytes]:
        await self._deps.archive.fetch_intact([file])
        async for part in self._deps.archive.stream(file):
            yield part

    async def _own_files(self, suffix: str) -> list[str]:
        """Return this cluster's files, oldest first. Other clusters, including its predecessor, have other IDs."""
        pattern = re.compile(rf"horae-{re.escape(self._log.status.cluster_id)}-\d{{8}}T\d{{6}}Z\.backup{suffix}")
        return sorted(filter(pattern.fullmatch, await self._store.names()))

    async def _delete_partial_files(self) -> None:
        """Delete the files of interrupted backups. No other node is writing, because this one holds the claim."""
        if partial := await self._own_files(rf"\.[0-9a-f]+{re.escape(PARTIAL)}"):
            await self._store.delete(partial)

    async def _delete_old_backups(self, newest: str) -> None:
        """Keep the newest backups. Those with a later date do not count: the clock has gone back since."""
        others = [name for name in await self._own_files("") if name < newest]
        if expired := others[: max(len(others) + 1 - self._schedule.keep, 0)]:
            await self._store.delete(expired)
        await delete_unused_history(self._store, self._log.status.cluster_id)

    async def _report(self, due_ms: int, location: str | None, error: str | None) -> None:
        """Record the outcome. If that fails, the backup is repeated under the same name."""
        for _ in range(REPORT_ATTEMPTS):
            report = ReportBackup(
                now_ms=self._clock.wall_ms(),
                node=self._node,
                due_ms=due_ms,
                location=location,
                size_bytes=self._bytes,
                error=error,
            )
            try:
                await self._proposer.propose(report, lane=Lane.WORK)
                return
            except HoraeError as failure:
                logger.warning("failed to record the outcome of a backup: %s", failure)
            await asyncio.sleep(CHECK_EVERY_S)
