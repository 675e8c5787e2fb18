"""The leader's loop: the coordinator, the repair scan, timed resumes, walks, group timers and the version check."""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable
from itertools import filterfalse, islice

from node.base.context import NodeContext, NodePart
from node.base.proposals import commit
from node.base.tasks import Tasks, Wakeup, until_next
from node.base.wording import plural
from node.leader.coordinator import Action, Coordinator, LeaderCommand
from node.leader.pause_ends import PauseEnds
from node.leader.repair import STEP_EVERY_S as REPAIR_EVERY_S
from node.leader.repair import Repairer
from raftlog.base.errors import LogError
from raftlog.base.interface import Lane, Lease, LogStatus, Role
from statemachine.cluster.upgrades import newest_versions
from statemachine.model import cluster_version
from statemachine.model.limits import WALKED_JOBS_MAX
from statemachine.model.records import Session
from statemachine.protocol.commands import (
    HEALTHY,
    AnyReply,
    AssignBuckets,
    Command,
    ExpireLeases,
    ExpireSession,
    ForgetWorkers,
    RaiseVersion,
    Repair,
    RepairReply,
    RetireMember,
    SessionReply,
    SuspectSession,
    WakeGroups,
    WalkRuns,
)
from statemachine.queries.read_view import ReadView
from statemachine.repair.defects import subject_of
from statemachine.runs.lifecycle import RUN_ID_AT

VERSION_CHECK_EVERY_S = 1.0
FOLLOWER_EVERY_S = 1.0
REVOKING_SPEEDUP = 3
"""Factor by which steps are more frequent while sessions of workers expire, as each step revokes only a few claims."""
WAKE_GROUPS_EVERY_S = 0.05
"""Minimum time between two WakeGroups, however many groups there are."""
DELAYS_PER_RENEWAL = 3
"""Delays of the leader's replica that a logged renewal may wait for: two appends and the apply."""
PATIENCE_S_MAX = 30.0
"""Longest time by which a slow log delays the failover of a member whose node process hangs."""
UPGRADE_WAIT_S = 15 * 60
"""Time for which workers of an older release delay a new cluster version. After that, they are disconnected."""

logger = logging.getLogger(__name__)


class LeaderLoop(NodePart):
    """Loop that steps the coordinator and the repair scan and proposes their commands. Idle on followers."""

    def __init__(
        self,
        context: NodeContext,
        lagging: Callable[[], Collection[str]] = tuple,
        is_time_guessed: Callable[[], bool] = bool,
        busy_delay_s: Callable[[], float] = float,
    ) -> None:
        super().__init__(context)
        self._lagging = lagging
        self._is_time_guessed = is_time_guessed
        self._busy_delay_s = busy_delay_s
        self._coordinator = Coordinator(self._config.cluster)
        self._repairer = Repairer()
        self._repaired_index = 0
        self._pause_ends = PauseEnds(self._reader, self._clock, self._commit)
        self._term: int | None = None
        self._version_check_s = float("-inf")
        self._raise_by_s: float | None = None
        self._is_waking_groups = self._is_walking = self._is_revoking = False
        self._tasks = Tasks()
        self._wakeup = Wakeup()

    def on_status(self, status: LogStatus) -> None:
        """Wake the loop, so that a new leader starts work at once."""
        self._wakeup.wake()

    def on_renewed(self, session: Session) -> None:
        """Note the time of a renewal, so that failure detection does not start over if this node is elected."""
        self._coordinator.observe(self._clock.boottime(), session)

    def on_heartbeat(self, nodes: Iterable[str]) -> bool:
        """Note the time of a heartbeat. Return False if `on_renewed` has not been given one of these sessions."""
        now_s = self._clock.boottime()
        return False not in [self._coordinator.hear(now_s, node) for node in nodes]

    def on_buckets_moved(self) -> None:
        """Recheck the bucket distribution at the next regular step."""
        self._coordinator.buckets_moved()

    async def run(self) -> None:
        while True:
            self.step()
            is_leader = self._log.status.role is Role.LEADER  # An election wakes a follower's loop.
            every_s = self._config.coordinator_every_s / (REVOKING_SPEEDUP if self._is_revoking else 1)
            await self._wakeup.sleep(until_next(every_s if is_leader else FOLLOWER_EVERY_S))

    def step(self) -> None:
        status = self._log.status
        if status.role is not Role.LEADER or status.term != self._term:
            self._coordinator.step_down()
            self._repairer.step_down()
        self._term = status.term
        if status.role is not Role.LEADER:
            return
        with self._reader.read_view() as view:
            # After opening the view, so that no renewal in it counts from before it was sent.
            now_s, now_ms = self._clock.boottime(), self._clock.wall_ms()
            lagging = self._lagging()
            patience_s = self._patience_s(status, lagging)
            actions = self._coordinator.step(now_s, now_ms, view, status.disconnected, lagging, patience_s)
            if view.scheduling().pause is not None:
                self._repairer.step_down()  # ticks are overdue on purpose, and need time to recover after the resume
            elif not self._is_waking_groups and self._group_wait_s(view) is not None:
                self._is_waking_groups = True
                self._tasks.spawn(self._wake_groups())
            repair = self._scan_for_repairs(now_s, now_ms, view)
            if self._pause_ends.is_due(view, now_ms):
                self._tasks.spawn(self._pause_ends.resume_all())
            if not self._is_walking and any(view.walked_jobs()):
                self._is_walking = True
                self._tasks.spawn(self._walk_runs())
            if now_s >= self._version_check_s:
                self._version_check_s = now_s + VERSION_CHECK_EVERY_S
                self._check_version(now_s, now_ms, view, status.members)
                self._retire_removed(now_ms, view, status.members)
        self._is_revoking = any(isinstance(one.command, ExpireSession) and not one.is_urgent for one in actions)
        for action in actions:
            self._tasks.spawn(self._confirm(action))
        if repair is not None:
            self._tasks.spawn(self._repair(repair))

    def _scan_for_repairs(self, now_s: float, now_ms: int, view: ReadView) -> Repair | None:
        # An idle cluster applies an entry every few seconds, and scans no more often than that.
        if view.applied_index() == self._repaired_index or self._right_of_way.is_held:
            return None
        self._repaired_index = view.applied_index()
        return self._repairer.step(now_s, now_ms, view, self._right_of_way.rest_s(REPAIR_EVERY_S))

    def _patience_s(self, status: LogStatus, lagging: Collection[str]) -> dict[str, float]:
        """Return the further silence that each member is allowed. A lagging member is silent on purpose."""
        patience_s = min(DELAYS_PER_RENEWAL * self._busy_delay_s(), PATIENCE_S_MAX)
        failing = {*status.disconnected, *status.unresponsive, *lagging}
        return {node: patience_s for node in status.members if node not in failing}

    def _group_wait_s(self, view: ReadView) -> float | None:
        """Return the seconds until a group needs a dispatch, or None if the next step is early enough."""
        at_ms = view.next_group_timer_ms()
        if at_ms is None or view.scheduling().pause is not None or self._log.status.role is not Role.LEADER:
            return None
        has_member = any(session.is_available for session in view.sessions())
        if not has_member and not any(pool.totals.available for pool in view.worker_pools()):
            return None
        wait_s = (at_ms - self._clock.wall_ms()) / 1000
        return wait_s if wait_s < self._config.coordinator_every_s else None

    async def _wake_groups(self) -> None:
        """Propose a command whenever a group's timer is due, unless another command has served it."""
        while True:
            with self._reader.read_view() as view:
                wait_s = self._group_wait_s(view)
            if wait_s is None:
                break
            if wait_s <= 0 and not await self._commit(WakeGroups(now_ms=self._clock.wall_ms()), "wake the groups"):
                break
            await asyncio.sleep(wait_s if wait_s > 0 else WAKE_GROUPS_EVERY_S)
        self._is_waking_groups = False

    async def _walk_runs(self) -> None:
        """Propose one step after another until every walk has ended. The changed jobs take turns."""
        after = ""
        while self._log.status.role is Role.LEADER:
            with self._reader.read_view() as view:
                job_ids = tuple(islice(view.walked_jobs(after), WALKED_JOBS_MAX))
            if job_ids:
                command = WalkRuns(now_ms=self._clock.wall_ms(), job_ids=job_ids)
                reply = await self._commit(command, "visit the runs of changed jobs")
                if reply is None or reply.code != "ok":
                    break
            elif not after:
                break
            after = job_ids[-1] if job_ids else ""
        self._is_walking = False

    def _check_version(self, now_s: float, now_ms: int, view: ReadView, members: tuple[str, ...]) -> None:
        """Raise the cluster version if all replicas support a newer one. Stateless workers can only delay that."""
        # This node's own session may still be the one from before a rollback or a hold.
        version = min([cluster_version.VERSION_MAX, *newest_versions(view.sessions(), members).values()])
        if version <= view.cluster_version() or self._config.hold_cluster_version:
            self._raise_by_s = None
            return
        outdated = [worker.node for worker in view.workers() if worker.live and worker.version_max < version]
        if outdated and self._raise_by_s is None:
            self._raise_by_s = now_s + UPGRADE_WAIT_S
            message = "%d workers, such as %s, do not support cluster version %d; upgrade them within %d minutes"
            logger.warning(message, len(outdated), outdated[0], version, UPGRADE_WAIT_S // 60)
        if not outdated or now_s >= (self._raise_by_s or 0):
            self._tasks.spawn(self._raise_version(RaiseVersion(now_ms=now_ms, version=version, members=members)))

    def _retire_removed(self, now_ms: int, view: ReadView, members: tuple[str, ...]) -> None:
        """Keep `all_nodes` jobs from expecting a removed member, whose last session stays in the state."""
        for session in view.sessions():
            if session.raft and session.slots and not session.live and session.node not in members:
                command = RetireMember(now_ms=now_ms, node=session.node, incarnation=session.incarnation)
                self._tasks.spawn(self._commit(command, f"retire the removed member {session.node}"))

    async def _raise_version(self, command: RaiseVersion) -> None:
        reply = await self._commit(command, f"raise the cluster version to {command.version}")
        if reply is not None and reply.code == "ok":
            logger.info("raised the cluster version to %d", command.version)

    async def _repair(self, repair: Repair) -> None:
        reply = await self._commit(repair, "propose repairs for stuck records")
        codes = reply.codes if isinstance(reply, RepairReply) else ()
        for item, code in zip(repair.items, codes, strict=False):
            if code != HEALTHY:
                subject = subject_of(item.table, item.key)
                fields = {"run_id": subject} if item.table in RUN_ID_AT else {}
                logger.warning("repaired %s in %s: %s", subject, item.table, code, extra=fields)
        self._repairer.on_result()

    async def _confirm(self, action: Action) -> None:
        """Propose an action, but an expiry only if a majority confirms that the lease has run out."""
        command = action.command
        if action.silent_s is not None and isinstance(command, ExpireSession | ExpireLeases):
            lease = Lease(command.node, command.incarnation, command.renewal)
            if not all(await self._log.poll_leases([lease], silent_s=action.silent_s)):
                self._coordinator.on_result(action)
                return
        await self._propose(action)

    async def _propose(self, action: Action) -> None:
        purpose, lane = _describe(action.command), Lane.URGENT if action.is_urgent else Lane.WORK
        reply = await self._commit(action.command, purpose, lane)
        while isinstance(reply, SessionReply) and reply.remaining:
            # Repeat without delay: a dead node may hold tens of thousands of claims.
            self._coordinator.on_progress(action)
            reply = await self._commit(action.command, purpose, lane)
        if reply is not None:
            _log_result(action.command, reply.code, self._is_remote)
        self._coordinator.on_result(action)

    def _is_remote(self, run_id: str) -> bool:
        with self._reader.read_view() as view:
            run = view.run(run_id)
        return run is not None and run.is_remote

    async def _commit(self, command: Command, purpose: str, lane: Lane = Lane.WORK) -> AnyReply | None:
        """Return the command's reply. If there is none, log "failed to `purpose`" and return None."""
        if self._is_time_guessed():
            # The command would move the cluster clock into the outage that has just ended, and so hide its start.
            logger.debug("failed to %s: the cluster's time is not known yet", purpose)
            return None
        try:
            return await commit(self._log, command, self._config.propose_timeout_s, lane=lane)
        except LogError as error:
            logger.warning("failed to %s: %s", purpose, error)
            return None


def _describe(command: LeaderCommand) -> str:
    if isinstance(command, AssignBuckets):
        return f"reassign {plural(len(command.moves), 'bucket')}"
    if isinstance(command, ForgetWorkers):
        return f"forget {plural(len(command.sessions), 'worker')}"
    if isinstance(command, SuspectSession):
        return f"mark node {command.node} as suspect"
    if isinstance(command, ExpireLeases):
        return f"expire {len(command.run_ids)} attempt leases of node {command.node}"
    return f"expire session {command.incarnation} of node {command.node}"


def _log_result(command: LeaderCommand, code: str, is_remote: Callable[[str], bool]) -> None:
    if code != "ok":
        logger.info("request to %s was rejected: %s", _describe(command), code)
    elif isinstance(command, AssignBuckets):
        nodes = ", ".join(sorted({str(move.node) for move in command.moves}))
        logger.info("reassigned %d buckets to %s", len(command.moves), nodes)
    elif isinstance(command, ForgetWorkers):
        logger.info("forgot %d workers that have stopped", len(command.sessions))
    elif isinstance(command, SuspectSession):
        logger.info("marked node %s as suspect: its session renewal is overdue", command.node)
    elif isinstance(command, ExpireLeases):
        for run_id in filterfalse(is_remote, command.run_ids):  # A remote attempt is taken over instead.
            message = "the attempt of run %s is lost: node %s did not return within lease_s"
            logger.warning(message, run_id, command.node, extra={"run_id": run_id})
    else:
        logger.info("expired session %d of node %s", command.incarnation, command.node)
