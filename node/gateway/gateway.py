"""The gateway: admits workers to this member, routes events to them, and disconnects silent or revoked ones."""

import asyncio
import logging
import re
from collections.abc import Callable, Sequence

from node.base.context import NodeContext, NodePart
from node.base.encryption import SecretCipher
from node.base.isolation import contain
from node.base.tasks import until_next
from node.base.worker_protocol import (
    PROTOCOL_VERSION,
    Channel,
    ChannelClosed,
    Drain,
    Hello,
    Members,
    ProtocolError,
    Rejected,
    Welcome,
    decode_hello,
    decode_worker_frame,
    encode_frame,
)
from node.gateway.claim_feed import ClaimFeed
from node.gateway.connection import Connection
from node.gateway.log_receiver import LogReceiver
from node.gateway.requests import Requests
from node.runlogs.store import RunLogs
from node.runner.assignment import MemberCallbacks
from node.runner.target_secrets import TargetSecrets
from node.session.heartbeats import Heartbeats
from node.session.quorum_probe import QuorumProbe
from raftlog.base.errors import LogError
from statemachine.model.records import Token
from statemachine.model.workers import WorkerSession, team_of, worker_id
from statemachine.protocol.commands import AnyEvent
from statemachine.protocol.events import ClusterPaused, JobDeleted, JobUpdated, SessionEnded
from statemachine.queries.read_view import ReadView

CHECK_EVERY_S = 1.0
"""Interval at which tokens are checked, and so the longest time that a revoked token stays connected."""
SILENCE_S = 10.0
"""Time without a frame after which a connection is closed. Longer than a session's TTL."""
TIME_POLL_S = 0.05
MOVING_WORKERS_MAX = 16
"""Workers that a busy member leaves to look for a less busy one at a time. Their handshakes add load to all members."""
LOCAL_WORKER_ID = re.compile(r"[^/]+-w[0-9]+")
"""The IDs that `serve --local-workers` uses on any present or future member. No team may keep one."""

logger = logging.getLogger(__name__)


class Gateway(NodePart):
    """The workers that are connected to this member."""

    def __init__(
        self,
        context: NodeContext,
        *,
        logs: RunLogs,
        knows_time: Callable[[], bool],
        heartbeats: Heartbeats,
        probe: QuorumProbe,
        has_lease: Callable[[], bool],
        is_behind: Callable[[], bool],
    ) -> None:
        super().__init__(context)
        self._logs = logs
        self._knows_time = knows_time
        self._has_lease = has_lease
        self._is_behind = is_behind
        self._secrets = TargetSecrets(self._reader, SecretCipher(self._config.keys))
        self._requests = Requests(self._context, heartbeats=heartbeats, probe=probe, has_lease=has_lease)
        self._callbacks = MemberCallbacks(self._config, lambda: self._log.status.members)
        self._connections: dict[str, Connection] = {}
        self._members = Members(addresses=())
        self._changed_jobs: set[str] = set()
        self._is_stopped = False

    def __len__(self) -> int:
        """Count the connected workers."""
        return len(self._connections)

    # Connections

    async def serve(self, channel: Channel, token_id: str) -> None:
        """Serve a worker that has authenticated with this token, until it disconnects. Closes the channel."""
        node = "unknown"
        try:
            async with asyncio.timeout(SILENCE_S * self._config.timeout_scale):
                hello = decode_hello(await channel.receive())
                node = hello.node
                admitted = await self._admit(hello, token_id)
                if isinstance(admitted, Rejected):
                    await channel.send(encode_frame(admitted))
                    await channel.receive()  # The worker closes first, so that it reads the reason.
                    return
                node, token = admitted
                await channel.send(encode_frame(self._welcome()))
                first = await channel.receive()
            await self._serve(self._connection(channel, node, token), first)
        except ChannelClosed, TimeoutError, LogError:
            pass
        except ProtocolError as error:
            logger.warning("disconnected worker %s (token %s): %s", node, token_id, error)
        except Exception as error:
            contain("gateway", f"worker {node}", error)
        finally:
            channel.close()

    async def _admit(self, hello: Hello, token_id: str) -> tuple[str, Token] | Rejected:
        """Return the worker's node ID and token, or the reason why it may not connect."""
        if self._is_stopped:
            return Rejected(reason="the member is shutting down")
        if self._is_behind():
            return Rejected(reason="the member lags behind the majority")
        if hello.protocol != PROTOCOL_VERSION:
            versions = f"protocol version {PROTOCOL_VERSION}, not {hello.protocol}"
            return Rejected(reason=f"the member uses {versions}; run the members' release on this worker")
        try:
            await self._log.read_index(timeout_s=self._config.propose_timeout_s)
        except LogError:
            return Rejected(reason="the member cannot reach a majority of the cluster")
        # This member's time goes into the worker's requests, and so into the deadlines of its claims.
        while not self._knows_time():  # noqa: ASYNC110  (`serve` limits the wait)
            await asyncio.sleep(TIME_POLL_S)
        with self._reader.read_view() as view:
            if (token := self._valid_token(view, token_id)) is None:
                return Rejected(reason="the token has been revoked or has expired", final=True)
            node = worker_id(hello.node, token, view.session)
            session = view.session(node)
        if node in (self._config.node, *self._log.status.members):
            return Rejected(reason=f"node-id: {node} is a member of the cluster; choose another", final=True)
        if token.team is not None and LOCAL_WORKER_ID.fullmatch(node):
            reason = f"node-id: {node} ends in -w and a number, which is reserved for local workers"
            return Rejected(reason=f"{reason}; choose another", final=True)
        if (
            session is not None
            and session.live
            and not (isinstance(session, WorkerSession) and session.token_id == token_id)
        ):
            return Rejected(reason=f"node-id: {node} is in use with another token; choose another")
        return node, token

    def _welcome(self) -> Welcome:
        config = self._config
        return Welcome(
            member=config.node,
            wall_ms=self._clock.wall_ms(),
            api_url=config.api_url,
            is_shared=config.callback_url is not None,
            timeout_scale=config.timeout_scale,
        )

    def _valid_token(self, view: ReadView, token_id: str) -> Token | None:
        token = view.token(token_id)
        return token if token is not None and token.admits_workers(self._clock.wall_ms()) else None

    def _connection(self, channel: Channel, node: str, token: Token) -> Connection:
        return Connection(
            self._context,
            channel,
            node=node,
            token=token,
            feed=ClaimFeed(node, token, secrets=self._secrets, callbacks=self._callbacks),
            logs=LogReceiver(node, token, logs=self._logs, reader=self._reader),
            requests=self._requests,
            knows_time=self._knows_time,
        )

    async def _serve(self, connection: Connection, first: bytes) -> None:
        node, messages = connection.node, decode_worker_frame(first)
        if self._is_stopped:
            return
        if (previous := self._connections.get(node)) is not None:
            self._disconnect(previous)
        self._connections[node] = connection
        self._log.subscribe(node, connection.on_events)
        connection.post(self._members)
        sending = asyncio.create_task(self._send(connection))
        try:
            await connection.receive(await connection.catch_up(messages))
        finally:
            sending.cancel()
            self._disconnect(connection)

    async def _send(self, connection: Connection) -> None:
        try:
            await connection.send()
        except Exception as error:
            contain("gateway", f"worker {connection.node}", error)
        finally:
            connection.close()

    def _disconnect(self, connection: Connection) -> None:
        connection.close()
        if self._connections.get(connection.node) is connection:
            del self._connections[connection.node]
            self._log.unsubscribe(connection.node)

    def drain(self, node: str, on: bool, deadline_s: float | None) -> bool:
        """Tell a worker to stop or resume taking claims. Return False if it is not connected to this member."""
        if (connection := self._connections.get(node)) is not None:
            connection.post(Drain(on=on, deadline_s=deadline_s))
        return connection is not None

    # Events

    def on_event(self, event: AnyEvent) -> None:
        """Handle an event that was sent to every node."""
        match event:
            case JobUpdated() | JobDeleted() if self._connections:
                if not self._changed_jobs:  # Scan the claims once for all events of a commit.
                    asyncio.get_running_loop().call_soon(self._refresh_jobs)
                self._changed_jobs.add(event.job_id)
            case SessionEnded() if event.node in self._connections:
                self._connections[event.node].refresh()
            case ClusterPaused():
                for connection in self._connections.values():
                    connection.refresh()
            case _:
                pass

    def _refresh_jobs(self) -> None:
        job_ids, self._changed_jobs = self._changed_jobs, set()
        for connection in self._connections.values():
            connection.feed.mark_jobs(job_ids)
            if connection.feed.has_changes:
                connection.refresh()

    def on_snapshot_installed(self) -> None:
        """Disconnect the workers, because events were skipped. A new connection sends all claims again."""
        self._disconnect_all(list(self._connections.values()))

    # Maintenance

    async def run(self) -> None:
        """Check the connections until cancelled."""
        while True:
            self._check()
            checked_s = self._clock.monotonic()
            await asyncio.sleep(until_next(CHECK_EVERY_S))
            if (stalled_s := self._clock.monotonic() - checked_s - CHECK_EVERY_S) > CHECK_EVERY_S:
                for connection in self._connections.values():  # This member was not listening.
                    connection.heard_s += stalled_s

    def _check(self) -> None:
        connections = list(self._connections.values())
        self._report_backlog()
        silent_s = self._clock.monotonic() - SILENCE_S * self._config.timeout_scale
        with self._reader.read_view() as view:
            revoked = {one for one in {c.token.token_id for c in connections} if self._valid_token(view, one) is None}
            ended = [
                one
                for one in connections
                if one.token.token_id in revoked or one.is_silent_since(silent_s) or _has_lost_id(one, view)
            ]
            members = self._other_members(view)
        self._disconnect_all(connections if self._is_behind() else ended)  # Their claims come from this replica.
        if members != self._members:
            self._members = members
            for connection in self._connections.values():
                connection.post(members)

    def _report_backlog(self) -> None:
        """Keep most of the workers whose frames wait for CPU time from moving."""
        waiting = [one for one in self._connections.values() if one.is_backlogged][MOVING_WORKERS_MAX:]
        if waiting and self._has_lease():
            for connection in waiting:
                connection.report_pending()

    def _other_members(self, view: ReadView) -> Members:
        workers = 2 ** view.worker_totals().known.bit_length()
        return Members(addresses=self._callbacks.other_addresses(view), workers=workers)

    def _disconnect_all(self, connections: Sequence[Connection]) -> None:
        for connection in connections:
            self._disconnect(connection)

    def stop(self) -> None:
        """Disconnect all workers, which then move to other members, and admit no more."""
        self._is_stopped = True
        self._disconnect_all(list(self._connections.values()))
        self._requests.stop()


def _has_lost_id(connection: Connection, view: ReadView) -> bool:
    """Return whether a team's worker has lost the session of its plain ID, and must reconnect to get TEAM/NAME."""
    node, token = connection.node, connection.token
    if token.team is None or team_of(node):
        return False
    return worker_id(node, token, view.session) != node
