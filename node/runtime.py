"""The node runtime: starts the background loops, routes Raft events to them, and shuts them down in order."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence

from executor.base.interface import Executor
from node.base.context import NodeContext, NodePart
from node.base.encryption import SecretCipher
from node.base.isolation import Component, run_with_cleanup, supervise
from node.explain.member import check_lag
from node.gateway.gateway import Gateway
from node.leader.delivery import Delivery
from node.leader.loop import LeaderLoop
from node.leader.notifier import Notifier
from node.leader.reencryption import ReencryptionLoop
from node.leader.retention import RetentionLoop
from node.leader.sealing import SealingLoop
from node.leader.tick_check import TickCheckLoop
from node.leader.timekeeper import TimekeeperLoop
from node.policy.plans import PlanCache
from node.runlogs.store import RunLogs
from node.runner.assignment import MemberCallbacks
from node.runner.orphans import Reaper
from node.runner.runner import Runner
from node.runner.target_secrets import TargetSecrets
from node.runner.timers import ClaimKey
from node.scheduling.backfill_steps import BackfillSteps
from node.scheduling.tick_loop import TickLoop
from node.scheduling.ticker import BucketsReassigned, DueAdded, Ticker
from node.session.clock_skew import ClockSkews, ReportedClock
from node.session.conditions import Conditions
from node.session.divergence import watch_replica
from node.session.heartbeats import Heartbeat, Heartbeats
from node.session.key_check import KeyCheck
from node.session.lag import CpuWaits, LagMonitor
from node.session.lease_client import SessionClient
from node.session.quorum_probe import QuorumProbe
from node.telemetry.metrics import LoopLag, Metrics
from raftlog.base.config import MIB
from raftlog.base.errors import LogError
from raftlog.base.interface import EVERY_NODE, LogStatus
from statemachine.model.history_files import DAY_MS
from statemachine.model.limits import INT_MAX
from statemachine.model.records import Session
from statemachine.model.targets import REMOTE_TYPES, TARGET_TYPES
from statemachine.model.timekeeping import age_cutoff_ms
from statemachine.protocol.codec import Undecodable, decode_event
from statemachine.protocol.commands import AnyEvent
from statemachine.protocol.events import (
    BucketsMoved,
    ClockSet,
    ClusterPaused,
    DueChanged,
    JobDeleted,
    JobUpdated,
    RunClaimed,
    RunsPruned,
    SessionEnded,
    SessionRenewed,
    StopRequested,
    WithdrawRequested,
)
from statemachine.store.keys import kind_of_lane
lazy from node.runner.tracing import AttemptTracer

PRUNE_EVERY_S = 600.0
UPLOAD_GRACE_S = 0.5
"""Time allowed for pending run log uploads at shutdown. The remaining logs are uploaded after the next start."""
STALLED_S = 2.0
"""Time without a tick loop step after which the node is not ready: four times the longest interval."""
STARTING_S = 30.0
"""Time for which its start explains why a node has no session. An election and the session take a few seconds."""
LEADERSHIP_TRANSFER_S = 1.0
"""Time allowed for leadership transfer at shutdown. It normally takes one round trip and two commits."""

logger = logging.getLogger(__name__)


class Runtime(NodePart):
    """All parts of a node except its API. The caller owns the log and the reader."""

    def __init__(
        self,
        context: NodeContext,
        *,
        executors: Mapping[str, Executor],
        delivery: Delivery,
        logs: RunLogs,
        skews: ClockSkews,
        random: Callable[[], float],
        random_bytes: Callable[[int], bytes],
        cpu_waits: CpuWaits,
        metrics: Metrics,
        version: str,
        tzdata: str,
        tracer: AttemptTracer | None = None,
    ) -> None:
        super().__init__(context)
        config, log, reader, clock, right_of_way = context
        self._logs = logs
        self._tzdata = tzdata
        self._other_tzdata: dict[str, str] = {}
        self._skews = skews
        self._starting_until_s = float("-inf")
        self.reaper = Reaper(executors)
        self._key_check = KeyCheck(config.keys, reader)
        self.loop_lag = LoopLag(clock.monotonic)
        self.probe = QuorumProbe(log, clock, every_s=config.quorum_probe_every_s)
        self.heartbeats = Heartbeats(context)
        self.conditions = Conditions(context, self.heartbeats, self._is_starting)
        self._lag = LagMonitor(context, self.heartbeats, self.probe, cpu_waits)
        self.conditions.add(lambda: check_lag(config.node, self._lag))
        session_client = SessionClient(
            config=config,
            log=log,
            reader=reader,
            clock=ReportedClock(clock, skews),
            skews=skews,
            heartbeats=self.heartbeats,
            lag=self._lag,
            probe=self.probe,
            version=version,
            tzdata=tzdata,
            running=lambda: len(self.runner.attempts),
            kinds=executors.keys(),
            down=lambda: (
                TARGET_TYPES
                if self._lag.refuses_claims or self._key_check.outdated()
                else self.reaper.unavailable.keys()
            ),
            flush_reports=lambda: self.runner.flush_reports(),
        )
        self.runner = Runner(
            config=config,
            log=log,
            source=reader,
            executors=executors,
            logs=logs,
            clock=clock,
            random=random,
            metrics=metrics,
            session_client=session_client,
            secrets=TargetSecrets(reader, SecretCipher(config.keys)),
            callbacks=MemberCallbacks(config, lambda: log.status.members),
            tracer=tracer,
            right_of_way=right_of_way,
        )
        self.gateway = Gateway(
            context,
            logs=logs,
            knows_time=skews.knows_time,
            heartbeats=self.heartbeats,
            probe=self.probe,
            has_lease=self.runner.may_start,
            is_behind=lambda: self._lag.is_behind,
        )
        plans = PlanCache()
        self._ticks = TickLoop(
            config=config,
            log=log,
            reader=reader,
            clock=clock,
            ticker=Ticker(config, plans, monotonic=clock.monotonic, on_deferred=metrics.count_deferred_tick),
            backfills=BackfillSteps(node=config.node, monotonic=clock.monotonic),
            session=lambda: self.runner.session,
            is_yielding=lambda: right_of_way.is_held or self.runner.is_reporting_burst,
        )
        self._leader = LeaderLoop(context, self.heartbeats.lagging, skews.awaits_leader, self._lag.busy_delay_s)
        self._timekeeper = TimekeeperLoop(context, skews=skews, probe=self.probe)
        self._retention = RetentionLoop(context)
        self._tick_check = TickCheckLoop(context, tzdata=tzdata)
        self._reencryption = ReencryptionLoop(context, random_bytes=random_bytes)
        self._sealing = SealingLoop(context, random_bytes=random_bytes)
        self._notifier = Notifier(context, delivery=delivery)
        self._snapshots_received = log.status.snapshots_received
        self._stopping = asyncio.Event()
        self._shutdown_steps: list[Callable[[], Awaitable[None]]] = [self.runner.drain]
        self._added_loops: list[tuple[Component, Callable[[], Awaitable[None]]]] = []

    def add_loop(self, component: Component, loop: Callable[[], Awaitable[None]]) -> None:
        """Add an auxiliary loop that needs the services. Call this before `run`."""
        self._added_loops.append((component, loop))

    def add_shutdown_step(self, step: Callable[[], Awaitable[None]]) -> None:
        """Add a step that runs while the node drains, and so can still use the cluster."""
        self._shutdown_steps.append(step)

    def set_draining(self, on: bool, deadline_s: float | None) -> None:
        """Drain this node and its local workers, or return them to service."""
        self.runner.set_draining(on, deadline_s)
        for node in self._config.local_workers:
            self.gateway.drain(node, on, deadline_s)

    def stop(self) -> None:
        """Ask `run` to drain and return. Idempotent."""
        self._stopping.set()

    async def run(self) -> None:
        """Run until `stop` is called, then drain. An exception from any loop propagates and must stop the node."""
        await run_with_cleanup(self._run, self._exit)

    async def _exit(self) -> None:
        self.gateway.stop()
        await self.runner.leave_attempts()
        await self._logs.stop()

    async def _run(self) -> None:
        self._starting_until_s = self._clock.monotonic() + STARTING_S
        self._log.subscribe(self._config.node, self._on_events)
        self._log.subscribe(EVERY_NODE, self._on_events)
        self.heartbeats.subscribe(self._on_heartbeat)
        self._log.on_status(self._on_status)
        await self.runner.leases.find_survivors()
        await self.reaper.reap()
        async with asyncio.TaskGroup() as group:
            loops = [
                group.create_task(loop)
                for loop in (
                    watch_replica(self._reader, self._config.node, lambda: self._log.status.members),
                    self.runner.run(),
                    self.runner.reconciliation.run(),
                    self._ticks.run(),
                    self._leader.run(),
                    self._timekeeper.run(),
                    supervise("notification", self._notifier.run),
                    supervise("retention", self._retention.run),
                    supervise("schedule", self._tick_check.run),
                    supervise("keys", self._reencryption.run),
                    supervise("keys", self._sealing.run),
                    supervise("keys", lambda: self._key_check.run(lambda: self.probe.is_current)),
                    supervise("gateway", self.gateway.run),
                    supervise("diagnosis", self.conditions.run),
                    self.probe.run(),
                    self._lag.run(),
                    self.loop_lag.run(),
                    supervise("reaper", self.reaper.run),
                    self._prune_forever(),
                    supervise("run_logs", self._logs.upload),
                    *(supervise(*added) for added in self._added_loops),
                )
            ]
            await self._stopping.wait()
            logger.info("shutting down: draining the node")
            await asyncio.gather(*(step() for step in self._shutdown_steps))
            await self._transfer_leadership()
            self.gateway.stop()
            await self._logs.shutdown(UPLOAD_GRACE_S)
            for loop in loops:
                loop.cancel()
        self.runner.stop()

    async def _transfer_leadership(self) -> None:
        """Transfer leadership so that the other nodes need not wait for an election timeout.

        This comes last, because this node's coordinator has to move its buckets first. On failure the others elect a
        leader as usual.
        """
        try:
            if await self._log.transfer_leadership(timeout_s=LEADERSHIP_TRANSFER_S):
                return
            logger.info("leadership was not transferred: no other member took over")
        except LogError as error:
            logger.warning("failed to transfer leadership: %s", error)

    def not_ready(self) -> str | None:
        """Return the reason why this node should not receive traffic, or None if it is ready."""
        if self._stopping.is_set():
            return "this node is shutting down"
        status = self._log.status
        if status.node in status.low_disks:
            free_mib = (status.disk_free_bytes or 0) / MIB
            return f"this node has too little disk space ({free_mib:.0f} MiB free)"
        if status.waiting_reason:
            return status.waiting_reason + _connection_errors(status)
        if not self.probe.is_current:
            return self.probe.local_cause or self.probe.failure + _connection_errors(status)
        if self._lag.is_behind:
            return "this node lags behind the majority"
        if not self.runner.may_start():
            return "this node is opening its first session" if self._is_starting() else "this node has no valid session"
        if self._clock.monotonic() - self._ticks.last_step_s > STALLED_S:
            return "scheduling on this node has stalled"
        return self._key_check.outdated()

    def _is_starting(self) -> bool:
        """Return whether this node has only just started. A node that waits for its data has another problem."""
        is_recent = self._clock.monotonic() < self._starting_until_s
        return is_recent and not self.runner.has_had_session and not self._log.status.waiting_reason

    def _on_status(self, status: LogStatus) -> None:
        self._leader.on_status(status)
        self._timekeeper.on_status(status)
        if status.snapshots_received != self._snapshots_received:
            self._snapshots_received = status.snapshots_received
            self._on_snapshot_installed()

    def _on_snapshot_installed(self) -> None:
        """Rebuild in-memory state after a snapshot install, which delivers no events for the entries it covers."""
        logger.info("installed a snapshot from the leader; reloading buckets and claims")
        self._timekeeper.on_clock_set()
        self._ticks.on_event(BucketsReassigned())
        self._leader.on_buckets_moved()
        self.runner.on_snapshot_installed()
        self.gateway.on_snapshot_installed()

    def _on_events(self, index: int, bodies: Sequence[bytes]) -> None:
        claims: list[RunClaimed] = []
        for body in bodies:
            try:
                event = decode_event(body)
            except Undecodable as error:
                # A newer version may emit unknown events. Events are only hints, so skipping one is safe.
                logger.warning("ignored an event that this version cannot decode: %s", error)
                continue
            if isinstance(event, RunClaimed):
                claims.append(event)
            else:
                self._on_event(event)
        if claims:
            self.runner.on_claimed(index, claims)

    def _on_event(self, event: AnyEvent) -> None:
        self.gateway.on_event(event)
        match event:
            case StopRequested():
                self.runner.on_stop_requested(ClaimKey(event.run_id, event.token))
            case WithdrawRequested():
                self.runner.on_withdraw_requested(ClaimKey(event.run_id, event.token))
            case JobDeleted():
                self.runner.on_superseded(event.job_id, INT_MAX)
            case JobUpdated():
                self.runner.on_superseded(event.job_id, event.version)
            case SessionEnded() if event.node == self._config.node:
                self.runner.on_session_ended(event.incarnation)
            case SessionRenewed():
                self._observe_session(event.node)
            case ClockSet():
                self._timekeeper.on_clock_set()
            case ClusterPaused():
                self.runner.on_paused()
            case BucketsMoved():
                self._ticks.on_event(BucketsReassigned())
                self._leader.on_buckets_moved()
            case RunsPruned():
                self._logs.remove_in_background(event.runs, in_store=event.by == self._config.node)
            case DueChanged():
                self._ticks.on_event(DueAdded(at_ms=event.at_ms))
            case _:
                pass

    def _on_heartbeat(self, heartbeat: Heartbeat) -> None:
        self.conditions.on_heartbeat(heartbeat)
        if not self._leader.on_heartbeat(heartbeat.nodes) and heartbeat.sender in heartbeat.nodes:
            self._observe_session(heartbeat.sender)
        if heartbeat.reading is not None and self.probe.is_current:  # Otherwise it may be old.
            self._skews.observe(heartbeat.sender, heartbeat.reading)

    def _observe_session(self, node: str) -> None:
        with self._reader.read_view() as view:
            session = view.session(node)
        if session is not None:
            self._leader.on_renewed(session)
            self._check_tzdata(session)

    def _check_tzdata(self, session: Session) -> None:
        """Warn once if a node uses a different tzdata version.

        Replicas cannot diverge, because only proposers compute ticks. But a job's firing time could depend on which
        node owns its bucket.
        """
        if session.tzdata == self._tzdata:
            self._other_tzdata.pop(session.node, None)
        elif self._other_tzdata.get(session.node) != session.tzdata:
            self._other_tzdata[session.node] = session.tzdata
            logger.warning(
                "tzdata mismatch: node %s uses %s and this node uses %s; install the same version on all nodes",
                *(session.node, session.tzdata, self._tzdata),
            )

    async def _prune_forever(self) -> None:
        attached = await self.runner.leases.wait_attached()
        await self._logs.start(lambda *attempt: attempt in attached or self._is_taken_over(*attempt))
        while True:
            await supervise("run_logs", self._prune)
            await asyncio.sleep(PRUNE_EVERY_S)

    def _is_taken_over(self, run_id: str, attempt: int) -> bool:
        """Return whether a remote attempt went on after this node stopped. A partial log must not replace its log."""
        with self._reader.read_view() as view:
            run = view.run(run_id)
        if run is None or not run.lane or kind_of_lane(run.lane) not in REMOTE_TYPES:
            return False
        return not any((ended.attempt, ended.node) == (attempt, self._config.node) for ended in run.attempts)

    async def _prune(self) -> None:
        """Delete expired run logs. Use the cluster clock, because a local clock far ahead would expire every log."""
        with self._reader.read_view() as view:
            clock_ms, gaps = view.clock_ms(), view.clock_gaps()
        if clock_ms is not None:
            await self._logs.prune(age_cutoff_ms(gaps, clock_ms, self._config.logs_keep_days * DAY_MS))


def _connection_errors(status: LogStatus) -> str:
    """Return a suffix for a one-line message, with each distinct reason why a peer is not connected."""
    peers: dict[str, list[str]] = {}
    for peer, error in sorted(status.peer_errors.items()):
        if error is not None:
            peers.setdefault(" ".join(error.split()), []).append(peer)
    return "".join(f"; cannot connect to {', '.join(names)}: {error}" for error, names in peers.items())
