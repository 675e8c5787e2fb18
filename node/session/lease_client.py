"""Open, renew and end this node's session."""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.proposals import commit
from node.base.tasks import Tasks
from node.base.version_hold import HELD_SUFFIX
from node.session.clock_skew import CLOCK_EVERY_MS, ClockSkews
from node.session.heartbeats import Heartbeats
from node.session.lag import LagMonitor
from node.session.lease import BUSY_WAIT_S, Open, Opened, Renew, Renewed, SessionEvent
from node.session.quorum_probe import QuorumProbe
from raftlog.base.errors import LogError
from raftlog.base.interface import Lane, Lease, Log, Proposer
from raftlog.base.load import BATCHES_MAX
from statemachine.cluster.integrity import REPORTS_PER_CHECKPOINT
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN
from statemachine.model.limits import ROLLUP_MAX
from statemachine.model.records import DISCONNECTED, Session
from statemachine.model.targets import TARGET_TYPES
from statemachine.protocol.commands import AnyReply, Command, ExpireSession, OpenSession, RenewSession, SessionReply
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader

LOG_EVERY_S = 55.0
"""Longest interval between a member's logged renewals. They compare the replicas, and sample the queue every minute."""
READING_EVERY_S = 0.1
"""Interval at which a member sends its clock reading while it waits for the cluster's time."""
_REPORTED = ("draining", "down", "keys", "commands_failed")
"""The fields of a renewal that are stored in the session at once. `running` is only shown, and changes all the time."""

logger = logging.getLogger(__name__)

Notify = Callable[[SessionEvent], None]


def opened(action: Open, command: OpenSession, code: str, sent_s: float) -> Opened:
    """Return the event for the reply to a command that was first proposed at `sent_s`."""
    incarnation, scale = command.incarnation, command.timeout_scale
    return Opened(opening=action.opening, incarnation=incarnation, code=code, sent_s=sent_s, timeout_scale=scale)


@dataclass(kw_only=True, eq=False)
class BaseSessionClient(ABC):
    """Client that executes the session keeper's actions, on a member or on a stateless worker."""

    config: NodeConfig
    log: Proposer
    clock: Clock
    version: str
    running: Callable[[], int]
    """Returns the number of running attempts. It is published to the cluster, as is `version`."""
    kinds: Collection[str]
    """The target types that this node supports."""
    down: Callable[[], Collection[str]]
    """Returns the target types that are currently unavailable."""
    flush_reports: Callable[[], Awaitable[Mapping[int, int]]]
    """Awaited before a session opens, because that revokes the previous session's claims, and their results would
    then be rejected. Returns `OpenSession.started_until_ms` by incarnation.
    """

    def __post_init__(self) -> None:
        self._tasks = Tasks()
        self._draining = asyncio.Event()

    @abstractmethod
    async def _open(self, action: Open, notify: Notify) -> None: ...

    @abstractmethod
    async def _request_renewal(self, action: Renew) -> str | None:
        """Return the code of the reply, or None if the renewal was not acknowledged. Raises LogError."""

    def call(self, action: Open | Renew, notify: Notify) -> None:
        """Start the action in the background and pass its result to the callback."""
        call = self._open(action, notify) if isinstance(action, Open) else self._renew(action, notify)
        self._tasks.spawn(call)

    async def _renew(self, action: Renew, notify: Notify) -> None:
        try:
            code = await self._request_renewal(action)
        except LogError as error:
            logger.warning("failed to renew the session (renewal %d): %s", action.renewal, error)
            code = None
        is_busy = self._is_log_busy()
        notify(Renewed(incarnation=action.incarnation, renewal=action.renewal, code=code, is_log_busy=is_busy))
        if action.draining and code is not None:
            self._draining.set()

    def _is_log_busy(self) -> bool:
        """Return whether a slow command is known to be waiting behind others. A worker cannot tell."""
        return False

    def _timeout_s(self) -> float:
        """Return how long to wait for the log. In a busy log, a repeat would take as long, and add to the backlog."""
        return self.config.propose_timeout_s + (BUSY_WAIT_S if self._is_log_busy() else 0.0)

    async def wait_draining(self, *, timeout_s: float) -> None:
        """Wait up to `timeout_s` for a draining renewal to be acknowledged."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._draining.wait()

    async def leave(self, incarnation: int, renewal: int, *, timeout_s: float) -> None:
        """End this node's session and requeue its claims. On failure, the leader does so after the TTL."""
        command = ExpireSession(
            now_ms=self.clock.wall_ms(), node=self.config.node, incarnation=incarnation, renewal=renewal
        )
        try:
            async with asyncio.timeout(timeout_s):
                reply = await self._propose(command)
                while isinstance(reply, SessionReply) and reply.remaining:
                    reply = await self._propose(command)
        except (LogError, TimeoutError) as error:
            logger.warning("failed to end the session: %s", str(error) or "timed out")

    def stop(self) -> None:
        """Abandon the actions in progress."""
        self._tasks.cancel()

    async def _propose(self, command: Command) -> AnyReply:
        return await commit(self.log, command, self._timeout_s(), lane=Lane.URGENT)

    def _open_command(self, action: Open, incarnation: int, version_min: int, version_max: int) -> OpenSession:
        """Return the command that opens a worker's session. A member fills in further fields."""
        # Offer no slots for unsupported target types, so that such runs wait for another node.
        unsupported = {kind: 0 for kind in TARGET_TYPES if kind not in self.kinds}
        return OpenSession(
            now_ms=self.clock.wall_ms(),
            node=self.config.node,
            incarnation=incarnation,
            http="",
            raft="",
            slots=self.config.slots,
            ahead=self.config.ahead,
            version=self.version,
            version_min=version_min,
            version_max=version_max,
            tzdata="",
            kind_slots=dict(self.config.kind_slots) | unsupported,
            tags=dict(self.config.tags),
            # Only a renewal can report a drain. Until the first one, no available target type means no claims.
            down=TARGET_TYPES if action.draining else self._down_now(),
        )

    def _down_now(self) -> tuple[str, ...]:
        return tuple(sorted(self.down()))


@dataclass(kw_only=True, eq=False)
class SessionClient(BaseSessionClient):
    """The session client of a member."""

    log: Log
    reader: StateReader
    skews: ClockSkews
    """Is given the cluster clock before the session is reported open, and so before any attempt starts."""
    heartbeats: Heartbeats
    lag: LagMonitor
    probe: QuorumProbe
    tzdata: str
    _tokens_logged = False
    _logging: tuple[RenewSession, asyncio.Task[str | None]] | None = None
    """The last renewal that was proposed, and its result."""
    _seen_renewals: tuple[int, ...] = ()
    _seen_ms = 0
    """The time at which this node last noticed a logged renewal of any member."""
    _logged_s = float("-inf")
    _logged_count = 0
    """The renewals that this session has logged. Their numbers have gaps if the log is slow."""

    async def _open(self, action: Open, notify: Notify) -> None:
        level = logging.DEBUG  # The quorum probe logs why a read index fails.
        try:
            await self.probe.barrier(self._timeout_s())  # Readings count only while the probe is current.
            level = logging.WARNING
            await self._learn_time()
            started_until_ms = await self.flush_reports()
            self.lag.on_opening()
            self._logged_count = 0
            sent_s, command = self.clock.boottime(), self._member_open_command(action, started_until_ms)
            reply = await self._propose(command)
        except LogError as error:
            logger.log(level, "failed to open a session: %s", error)
            notify(Opened(opening=action.opening, code=None))
        else:
            self._observe_cluster_clock()
            with self.reader.read_view() as view:
                # A hold that arrived just after the version rose leaves a session that gets no runs, so open another.
                is_outdated = command.version_max < view.cluster_version()
            notify(opened(action, command, "upgrade_required" if is_outdated else reply.code, sent_s))

    def _is_log_busy(self) -> bool:
        return self.lag.is_log_busy() and self.lag.may_renew()

    def _observe_cluster_clock(self) -> None:
        """Record the cluster clock. The replica is current, because it has just answered this node's request."""
        with self.reader.read_view() as view:
            self.skews.observe_cluster_clock(view.clock_ms(), view.timekeeping())

    async def _learn_time(self) -> None:
        """Wait for the leader's time. Claims that are made at a guessed time get wrong deadlines. Raises LogError."""
        self._observe_cluster_clock()
        deadline_s = self.clock.monotonic() + self.config.propose_timeout_s
        while self.skews.awaits_leader():
            if self.clock.monotonic() > deadline_s:
                raise LogError("the leader has not sent the cluster's time")
            await asyncio.sleep(READING_EVERY_S)
            # After an outage, the leader needs the members' readings first. Its own then carries the time.
            await self.heartbeats.send([], self.log.status.applied_index, self.skews.reading())

    def _member_open_command(self, action: Open, started_until_ms: Mapping[int, int]) -> OpenSession:
        with self.reader.read_view() as view:
            previous = view.session(self.config.node)
            version_min = VERSION_MIN if view.cluster_version() else VERSION_MAX  # The first session sets the version.
            current = view.cluster_version() or VERSION_MAX
        version_max = current if self.config.hold_cluster_version else VERSION_MAX
        return replace(
            self._open_command(action, 1 if previous is None else previous.incarnation + 1, version_min, version_max),
            version=self.version + (HELD_SUFFIX if version_max < VERSION_MAX else ""),
            http=self.config.http,
            raft=self.config.raft,
            tzdata=self.tzdata,
            requires_tokens=self.config.requires_tokens,
            first_token=self.config.first_token,
            takes_buckets=self.config.takes_buckets,
            keys=self.config.keys.report(),
            timeout_scale=self.config.timeout_scale,
            started_until_ms=started_until_ms.get(previous.incarnation) if previous else None,
        )

    async def _request_renewal(self, action: Renew) -> str | None:
        """Send a heartbeat, and log the renewal too if it changes the state or the heartbeat fails."""
        with self.reader.read_view() as view:
            command = self._renewal(action, view)
            is_change = self._changes_state(command, view)
            session = view.session(self.config.node)
            if not self._tokens_logged and view.requires_tokens():
                self._tokens_logged = True
                logger.info("the cluster requires tokens; this is permanent and applies to every node")
        if not self.lag.may_renew():
            return None
        logged = self._start_logging(command) if is_change else None
        lease = Lease(command.node, command.incarnation, command.renewal)
        [is_renewed] = await self.heartbeats.send([lease], command.applied_index, self.skews.reading())
        if not is_renewed:
            logged = logged or self._start_logging(command)
            return None if logged is None else await logged
        if logged is not None and session is not None and session.draining != command.draining:
            await logged  # A drain is acknowledged only once it has taken effect.
        return "ok"

    def _changes_state(self, command: RenewSession, view: ReadView) -> bool:
        session, renewals = view.session(command.node), view.renewals()
        return (
            session is None
            or not renewals.check(session, command.incarnation, command.renewal, to_renew=True)
            or any(getattr(session, name) != getattr(command, name) for name in _REPORTED)
            or any(view.claims_of(command.node, DISCONNECTED))
            or (
                not self._defers_maintenance(view)
                and (
                    session.running != command.running
                    or self._is_report_due(command, session, view)
                    or renewals.has_maintenance(command.now_ms)
                )
            )
        )

    def _defers_maintenance(self, view: ReadView) -> bool:
        """Return whether the load calls for fewer steps. The scans for late jobs have a fixed cost per step."""
        wait_s = (BATCHES_MAX - self.log.load.batches()) * self.config.cluster.member_renew_every_s
        return self.clock.monotonic() < self._logged_s + wait_s and view.rollup_backlog() < 2 * ROLLUP_MAX

    def _is_report_due(self, command: RenewSession, session: Session, view: ReadView) -> bool:
        """Return whether to log a renewal for the digest that it reports, or the maintenance that it runs."""
        if self.clock.monotonic() >= self._logged_s + LOG_EVERY_S:
            return True
        # The members take turns to log a renewal just before the leader of an idle cluster would log the time.
        live = [one for one in view.sessions() if one.live]
        # Other commands advance the time too, but run no maintenance.
        if (renewals := tuple(one.renewal for one in live)) != self._seen_renewals:
            self._seen_renewals, self._seen_ms = renewals, command.now_ms
        last_ms = min(view.clock_ms() or 0, self._seen_ms)
        due_ms = last_ms + CLOCK_EVERY_MS - 1000 * self.config.cluster.member_renew_every_s
        if command.now_ms >= due_ms and session == min(live, key=lambda one: one.applied_index):
            return True
        # A replica is compared as soon as it starts: it begins a checkpoint, which the others then report.
        if self._logged_count < REPORTS_PER_CHECKPOINT:
            return True
        has_newcomer = any(one.renewal <= 2 * REPORTS_PER_CHECKPOINT for one in live)
        # So do the members of a busy cluster, because only a majority at one checkpoint proves a divergence.
        is_busy = command.applied_index - session.applied_index > len(live) + 1
        check = view.replica_checks().get(command.node) if has_newcomer or is_busy else None
        return check is not None and check.report.index != view.digest_report().index

    def _start_logging(self, command: RenewSession) -> asyncio.Task[str | None] | None:
        """Propose a renewal unless one like it is in flight, so that a slow log cannot hold up the heartbeats."""
        if self._logging is not None:
            last, task = self._logging
            if not task.done() and (last.incarnation, last.draining) == (command.incarnation, command.draining):
                return None
        self._logging = command, self._tasks.spawn(self._log_renewal(command))
        return self._logging[1]

    async def _log_renewal(self, command: RenewSession) -> str | None:
        self._logged_s = self.clock.monotonic()
        try:
            reply = await self._propose(command)
        except LogError as error:
            logger.warning("failed to log renewal %d of the session: %s", command.renewal, error)
            return None
        self._logged_count += 1
        self._observe_cluster_clock()
        return reply.code

    def _renewal(self, action: Renew, view: ReadView) -> RenewSession:
        return RenewSession(
            now_ms=self.clock.wall_ms(),
            node=self.config.node,
            incarnation=action.incarnation,
            renewal=action.renewal,
            draining=action.draining,
            applied_index=view.applied_index(),
            running=self.running(),
            commands_failed=view.counters().commands_failed,
            digest=view.digest_report(),
            down=self._down_now(),
            keys=self.config.keys.report(),
        )
