"""The retention scan: deletes expired run history. Active on the leader only.

The scan works in small steps and sleeps in proportion to their duration, so it takes a bounded share of the event loop
however large the history is. The state machine rechecks every deletion.
"""

import asyncio
import logging
from collections.abc import Sequence

from node.base.context import NodeContext, NodePart
from node.base.isolation import contain
from node.base.proposals import commit
from raftlog.base.errors import LogError
from raftlog.base.interface import Role
from statemachine.history.retention import ExpiredRecords, RetentionRule, retention_rule
from statemachine.model.limits import PRUNE_AFTER_MS, PRUNED_RUNS_MAX
from statemachine.model.records import Job
from statemachine.model.tasks import is_call
from statemachine.protocol.commands import PruneItem, PruneRuns
from statemachine.queries.read_view import ReadView

STEP_COST_MAX = 2_000
"""Cost limit of one step, in history rows (about 10 ms). Checking a job costs JOB_COST rows, and skipping one 1."""
JOB_COST = 20
SCAN_EVERY_S = 60.0
"""Pause between two complete scans."""
SLEEP_RATIO = 20
"""Ratio of sleep to work between steps, which limits the scan to 5% of the event loop."""
SLEEP_S_MIN = 0.05

logger = logging.getLogger(__name__)


class RetentionScan:
    """One pass over the live and deleted jobs that have history."""

    def __init__(self, *, keep_days: float, disk_low: bool = False, only_deleted: bool = False) -> None:
        self._disk_low = disk_low
        self._keep_days = keep_days
        self._only_deleted = only_deleted
        self._place = ""
        self.is_finished = False

    def step(self, view: ReadView) -> list[PruneItem]:
        """Return the next items to prune: at most one command's worth, and fewer if the cost limit is reached."""
        now_ms = view.clock_ms()
        if now_ms is None:
            return []
        items: list[PruneItem] = []
        capacity, cost = PRUNED_RUNS_MAX, 0
        for place, job in view.jobs_to_check(self._place, only_deleted=self._only_deleted):
            if job is None:
                cost += 1
            else:
                found = self._find_expired(view, job, now_ms, capacity)
                cost += JOB_COST + found.scanned
                if found.item is not None:
                    items.append(found.item)
                    capacity -= len(found.item.run_ids)
                if capacity == 0:
                    return items  # The job may have more expired runs, so stay on it.
            self._place = place
            if cost >= STEP_COST_MAX:
                return items
        self.is_finished = True
        return items

    def _find_expired(self, view: ReadView, job: Job, now_ms: int, capacity: int) -> ExpiredRecords:
        try:
            return view.find_expired(job, self._rule_of(view, job, now_ms), now_ms, capacity)
        except Exception as error:
            contain("retention", f"job {job.job_id}", error)
            return ExpiredRecords(None, 0)

    def _rule_of(self, view: ReadView, job: Job, now_ms: int) -> RetentionRule:
        """Return the retention limits of the job, falling back to its team's and then the cluster's."""
        if self._disk_low and job.deleted_ms is not None:
            return RetentionRule(after_ms=now_ms, runs=None)  # Otherwise deleting jobs would free nothing for days.
        rule = retention_rule(job, view.team(job.team), self._keep_days, now_ms, view.clock_gaps())
        if job.deleted_ms is not None and is_call(job):  # Each keeps its last version in the database.
            crowded_ms = view.crowded_out_before_ms(job.team) - PRUNE_AFTER_MS  # A run ends before its job does.
            return rule._replace(after_ms=max(rule.after_ms, crowded_ms))
        return rule


class RetentionLoop(NodePart):
    """Loop that runs the retention scan and proposes its deletions. Idle on followers."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._scan: RetentionScan | None = None
        self._purge: RetentionScan | None = None

    async def run(self) -> None:
        sleep_s = SCAN_EVERY_S
        while True:
            await asyncio.sleep(sleep_s)
            await self._right_of_way.wait()
            started_s = self._clock.monotonic()
            has_more = await self.step()
            took_s = self._clock.monotonic() - started_s
            sleep_s = max(SLEEP_S_MIN, SLEEP_RATIO * took_s) if has_more else SCAN_EVERY_S

    async def step(self) -> bool:
        """Run one step of the scan. Return whether the scan has more to do."""
        if self._log.status.role is not Role.LEADER:
            self._scan = self._purge = None
            return False
        if self._scan is not None and self._log.status.rejects_clients:
            await self._purge_deleted()
        scan = self._scan or RetentionScan(
            keep_days=self._config.runs_keep_days, disk_low=self._log.status.rejects_clients
        )
        with self._reader.read_view() as view:
            if view.scheduling().is_restored:
                return False
            items = scan.step(view)
        if items:
            await self._prune(items)
        self._scan = None if scan.is_finished else scan
        return not scan.is_finished

    async def _purge_deleted(self) -> None:
        """Free the space of deleted jobs beside the scan, which can take long to reach them."""
        if self._purge is None or self._purge.is_finished:
            self._purge = RetentionScan(keep_days=self._config.runs_keep_days, disk_low=True, only_deleted=True)
        with self._reader.read_view() as view:
            items = [] if view.scheduling().is_restored else self._purge.step(view)
        if items:
            await self._prune(items)

    async def _prune(self, items: Sequence[PruneItem]) -> None:
        command = PruneRuns(now_ms=self._clock.wall_ms(), items=tuple(items))
        runs = sum(len(item.run_ids) for item in items)
        try:
            reply = await commit(self._log, command, self._config.propose_timeout_s)
        except LogError as error:
            logger.warning("failed to prune run history: %s", error)
        else:
            if reply.code == "ok":
                logger.info("pruned %d expired runs of %d jobs", runs, len(items))
            else:
                logger.info("request to prune %d runs was rejected: %s", runs, reply.code)
