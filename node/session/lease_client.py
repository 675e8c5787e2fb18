"""Propose the commands that open, renew and end this node's session."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection

from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.tasks import Tasks
from node.session.clock_skew import ClockSkews
from node.session.lease import Open, Opened, OpenFailed, Renew, Renewed, RenewFailed, SessionEvent
from raftlog.base.errors import LogError
from raftlog.base.interface import Lane, Log
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN
from statemachine.model.targets import TARGET_TYPES
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import AnyReply, Command, ExpireSession, OpenSession, RenewSession, SessionReply
from statemachine.reader import StateReader

logger = logging.getLogger(__name__)

Notify = Callable[[SessionEvent], None]


class BaseSessionClient(ABC):
    """The part of a session client that members and stateless workers share."""

    def __init__(self, config: NodeConfig, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._tasks = Tasks()
        self._draining = asyncio.Event()

    @abstractmethod
    async def _open(self, action: Open, notify: Notify) -> None: ...

    @abstractmethod
    async def _request_renewal(self, action: Renew) -> AnyReply: ...

    @abstractmethod
    async def _propose(self, command: Command) -> AnyReply: ...

    def call(self, action: Open | Renew, notify: Notify) -> None:
        """Start the action in the background and pass its result to the callback."""
        call = self._open(action, notify) if isinstance(action, Open) else self._renew(action, notify)
        self._tasks.spawn(call)

    async def _renew(self, action: Renew, notify: Notify) -> None:
        try:
            reply = await self._request_renewal(action)
        except LogError as error:
            logger.warning("failed to renew the session (renewal %d): %s", action.renewal, error)
            notify(RenewFailed(incarnation=action.incarnation, renewal=action.renewal))
        else:
            notify(Renewed(incarnation=action.incarnation, renewal=action.renewal, code=reply.code))
            if action.draining:
                self._draining.set()

    async def wait_draining(self, *, timeout_s: float) -> bool:
        """Wait for a draining renewal to be acknowledged. Return False on timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._draining.wait()
        except TimeoutError:
            return False
        return True

    async def leave(self, incarnation: int, renewal: int, *, timeout_s: float) -> None:
        """End this node's session and requeue its claims. On failure, the leader does so after the TTL."""
        command = ExpireSession(
            now_ms=self._clock.wall_ms(), node=self._config.node, incarnation=incarnation, renewal=renewal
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


def offered_kind_slots(config: NodeConfig, kinds: Collection[str]) -> dict[str, int]:
    """Offer no slots for unsupported target types, so that such runs wait for another node."""
    return dict(config.kind_slots) | {kind: 0 for kind in TARGET_TYPES if kind not in kinds}


class SessionClient(BaseSessionClient):
    """Client that executes the session keeper's actions.

    `version`, `tzdata` and the number of `running` attempts are published to the cluster. `kinds` are the target types
    that this node supports, and `down` those that are currently unavailable. `skews` is given the cluster clock before
    the session is reported open, and so before any attempt starts. `flush_reports` is awaited before a session opens,
    because that revokes the previous session's claims, and their results would then be rejected.
    """

    def __init__(
        self,
        *,
        config: NodeConfig,
        log: Log,
        reader: StateReader,
        clock: Clock,
        skews: ClockSkews,
        version: str,
        tzdata: str,
        running: Callable[[], int],
        kinds: Collection[str],
        down: Callable[[], Collection[str]],
        flush_reports: Callable[[], Awaitable[object]],
    ) -> None:
        super().__init__(config, clock)
        self._log = log
        self._reader = reader
        self._skews = skews
        self._version = version
        self._tzdata = tzdata
        self._running = running
        self._down = down
        self._flush_reports = flush_reports
        self._kind_slots = offered_kind_slots(config, kinds)
        self._tokens_logged = False

    async def _open(self, action: Open, notify: Notify) -> None:
        try:
            await self._log.read_index(timeout_s=self._config.propose_timeout_s)
            await self._flush_reports()
            incarnation, sent_s = self._last_incarnation() + 1, self._clock.boottime()
            reply = await self._propose(self._open_command(incarnation))
        except LogError as error:
            logger.warning("failed to open a session: %s", error)
            notify(OpenFailed(opening=action.opening))
        else:
            self._observe_cluster_clock()
            notify(Opened(opening=action.opening, incarnation=incarnation, code=reply.code, sent_s=sent_s))

    def _last_incarnation(self) -> int:
        with self._reader.read_view() as view:
            session = view.session(self._config.node)
        return 0 if session is None else session.incarnation

    def _observe_cluster_clock(self) -> None:
        """Record the cluster clock. The replica is current, because it has just applied this node's command."""
        with self._reader.read_view() as view:
            self._skews.observe_cluster_clock(view.clock_ms())

    def _open_command(self, incarnation: int) -> OpenSession:
        with self._reader.read_view() as view:
            is_new_cluster = not view.cluster_version()
        return OpenSession(
            now_ms=self._clock.wall_ms(),
            node=self._config.node,
            incarnation=incarnation,
            http=self._config.http,
            raft=self._config.raft,
            slots=self._config.slots,
            ahead=self._config.ahead,
            version=self._version,
            version_min=VERSION_MAX if is_new_cluster else VERSION_MIN,  # The first session sets the version.
            version_max=VERSION_MAX,
            tzdata=self._tzdata,
            kind_slots=self._kind_slots,
            tags=dict(self._config.tags),
            requires_tokens=self._config.requires_tokens,
            first_token=self._config.first_token,
            takes_buckets=self._config.takes_buckets,
            down=self._down_now(),
            keys=self._config.keys.report(),
        )

    def _down_now(self) -> tuple[str, ...]:
        return tuple(sorted(self._down()))

    async def _request_renewal(self, action: Renew) -> AnyReply:
        with self._reader.read_view() as view:
            applied_index = view.applied_index()
            commands_failed, digest = view.counters().commands_failed, view.digest_report()
            if not self._tokens_logged and view.requires_tokens():
                self._tokens_logged = True
                logger.info("the cluster requires tokens; this is permanent and applies to every node")
        command = RenewSession(
            now_ms=self._clock.wall_ms(),
            node=self._config.node,
            incarnation=action.incarnation,
            renewal=action.renewal,
            draining=action.draining,
            applied_index=applied_index,
            running=self._running(),
            commands_failed=commands_failed,
            digest=digest,
            down=self._down_now(),
            keys=self._config.keys.report(),
        )
        reply = await self._propose(command)
        self._observe_cluster_clock()
        return reply

    async def _propose(self, command: Command) -> AnyReply:
        data, timeout_s = encode_command(command), self._config.propose_timeout_s
        return decode_reply(await self._log.propose(data, lane=Lane.URGENT, timeout_s=timeout_s))
