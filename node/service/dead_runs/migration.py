"""Add the runs that died before cluster version 4 to the dead list, newest first. Active on the leader only."""

from __future__ import annotations

import asyncio
import logging

from node.archive.selection import Selection
from node.interface.errors import HoraeError
from node.service.core.base import BaseService, Dependencies
from node.service.search.dead_list import DEAD
from node.service.search.history import RunHistory
from raftlog.base.interface import Lane, Role
from statemachine.dead.causes import dead_run_of, is_summary
from statemachine.model.limits import INDEXED_DEAD_RUNS_MAX
from statemachine.protocol.commands import IndexDeadRuns

IDLE_S = 2.0
RETRY_S = 30.0

logger = logging.getLogger(__name__)


class DeadListMigration(BaseService):
    """The loop that proposes IndexDeadRuns. It sleeps for as long as it works."""

    def __init__(self, deps: Dependencies, *, history: RunHistory) -> None:
        super().__init__(deps)
        self._history = history

    async def run(self) -> None:
        sleep_s = IDLE_S
        while True:
            await asyncio.sleep(sleep_s)
            started_s = self._clock.monotonic()
            try:
                is_busy = self._deps.log.status.role is Role.LEADER and await self.step()
                sleep_s = self._clock.monotonic() - started_s if is_busy else IDLE_S
            except HoraeError as error:
                logger.warning("failed to index the dead runs from before the upgrade: %s", error)
                sleep_s = RETRY_S

    async def step(self) -> bool:
        """Index one page of runs. Return False if there was nothing to do."""
        with self._reads.open_at(0) as (view, _):
            before_id = view.dead_list.status().indexed_from
            if not before_id or view.cluster_version() < 4:
                return False
        selection, index = Selection(states=DEAD, before_id=before_id), await self._reads.read_index()
        (found, cut_at), _ = await self._history.newest(selection, INDEXED_DEAD_RUNS_MAX, index)
        runs = tuple(dead_run_of(run) for run in found if run.death is None and not is_summary(run))
        command = IndexDeadRuns(now_ms=self._clock.wall_ms(), from_id=cut_at or "", before_id=before_id, runs=runs)
        reply = await self._proposer.propose(command, lane=Lane.WORK)
        if reply.code == "ok" and cut_at is None:
            logger.info("indexed the dead runs from before the upgrade")
        return reply.code == "ok"
