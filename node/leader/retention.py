"""Retention: the way through all jobs, asking of each what of its history may be forgotten. Pure but for its view."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.isolation import contain
from node.base.views import RetentionView, StateSource
from raftlog.base.errors import LogError
from raftlog.base.interface import Lane, Log, Role
from statemachine.history.retention import ExpiredRecords, RetentionRule
from statemachine.model.limits import DAY_S, PRUNED_RUNS_MAX
from statemachine.model.records import Job
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import PruneItem, PruneRuns

STEP_COST_MAX = 2_000
"""Of a step, in rows of the history; a job counts as JOB_COST of them. Some ten milliseconds."""
JOB_COST = 20
JOBS_READ = 50


class RetentionScan:
    """One way through all jobs, live ones first, then deleted ones. `step(view, days) → items`."""

    def __init__(self, *, keep_days: float) -> None:
        self._keep_days = keep_days
        self._among_deleted = False
        self._after_id = ""
        self.is_over = False

    def step(self, view: RetentionView) -> list[PruneItem]:
        """The next items: as many as one command takes, or fewer if they are hard to find."""
        now_ms = view.clock_ms()
        if now_ms is None:
            return []
        items: list[PruneItem] = []
        room, cost = PRUNED_RUNS_MAX, 0
        while not self.is_over and room > 0 and cost < STEP_COST_MAX:
            for job in self._next_jobs(view):
                found = self._prunable(view, job, now_ms, room)
                cost += JOB_COST + found.looked_at
                if found.item is not None:
                    items.append(found.item)
                    room -= len(found.item.run_ids)
                if room == 0:
                    break  # the job may have more
                self._after_id = job.job_id
                if cost >= STEP_COST_MAX:
                    break
        return items

    def _prunable(self, view: RetentionView, job: Job, now_ms: int, room: int) -> ExpiredRecords:
        try:
            return view.find_expired(job, self._keep_of(view, job, now_ms), now_ms, room)
        except Exception as error:
            contain("retention", f"job {job.job_id}", error)
            return ExpiredRecords(None, 0)

    def _next_jobs(self, view: RetentionView) -> Sequence[Job]:
        read = view.deleted_jobs if self._among_deleted else view.live_jobs
        jobs = read(self._after_id, JOBS_READ)
        if not jobs:
            self.is_over, self._among_deleted, self._after_id = self._among_deleted, True, ""
        return jobs

    def _keep_of(self, view: RetentionView, job: Job, now_ms: int) -> RetentionRule:
        """The job's own word, else its team's, else the cluster's."""
        team = view.team(job.team)
        days, runs = job.keep_days, job.keep_runs
        if team is not None:
            days = team.keep_days if days is None else days
            runs = team.keep_runs if runs is None else runs
        days = self._keep_days if days is None else days
        return RetentionRule(after_ms=now_ms - round(days * DAY_S * 1000), runs=runs)


# Retention, beside the log's leader: asks for what is old enough to be forgotten.  It reads a part at a time and
# rests in between for many times what that took, so a history of any size costs the node a small and even share of
# its time. What may go is judged again by the state machine.

SWEEP_EVERY_S = 60.0
"""From the end of one way through all jobs to the beginning of the next."""
REST = 20
"""A step that took t seconds is followed by so many times t of rest: five percent of the loop's time at most."""
REST_S_MIN = 0.05

logger = logging.getLogger(__name__)


class RetentionLoop:
    """Runs on every node, works beside the leader."""

    def __init__(self, *, config: NodeConfig, log: Log, source: StateSource, clock: Clock) -> None:
        self._config = config
        self._log = log
        self._source = source
        self._clock = clock
        self._sweep: RetentionScan | None = None

    async def run(self) -> None:
        """Until cancelled."""
        rest_s = SWEEP_EVERY_S
        while True:
            await asyncio.sleep(rest_s)
            began_s = self._clock.monotonic()
            goes_on = await self.step()
            took_s = self._clock.monotonic() - began_s
            rest_s = max(REST_S_MIN, REST * took_s) if goes_on else SWEEP_EVERY_S

    async def step(self) -> bool:
        """Prune a part; whether the way through the jobs goes on."""
        if self._log.status.role is not Role.LEADER:
            self._sweep = None
            return False
        sweep = self._sweep or RetentionScan(keep_days=self._config.runs_keep_days)
        with self._source.view() as view:
            items = sweep.step(view)
        if items:
            await self._prune(items)
        self._sweep = None if sweep.is_over else sweep
        return not sweep.is_over

    async def _prune(self, items: Sequence[PruneItem]) -> None:
        command = PruneRuns(now_ms=self._clock.wall_ms(), items=tuple(items))
        try:
            data, timeout_s = encode_command(command), self._config.propose_timeout_s
            reply = decode_reply(await self._log.propose(data, lane=Lane.WORK, timeout_s=timeout_s))
        except LogError as error:
            logger.warning("history was not pruned: %s", error)
        else:
            logger.info("pruned %d runs of %d jobs: %s", _count(items), len(items), reply.code)


def _count(items: Sequence[PruneItem]) -> int:
    return sum(len(item.run_ids) for item in items)
