"""The cluster service: status, draining, purging, leadership transfer, membership and backups."""

import asyncio
import math
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import (
    aclosing,
    suppress,
)
from itertools import islice
from operator import attrgetter
from typing import Unpack

from msgspec.structs import asdict, replace

from node.base.clock import rfc3339, rfc3339_or_none
from node.base.version_hold import HELD_SUFFIX, holders
from node.cron.zones import updated_tzdata_version
from node.interface.cluster import ClusterView
from node.interface.errors import Conflict, FieldError, Invalid, NotFound, OutcomeUnknown, Unavailable
from node.interface.paging import Consistency, Page, PageOptions
from node.interface.responses import KeyUseResponse, NodeKeysResponse, NodeResponse, UnrunnableJobsResponse
from node.service.backups.format import Backups
from node.service.cluster.archive import Archive
from node.service.cluster.unrunnable import find_unreachable, find_unrunnable
from node.service.core.base import BaseService, Dependencies
from node.service.core.proposer import expect_ok
from node.session.alarms import current_alarms
from node.session.clock_skew import ClockSkews
from node.session.heartbeats import Heartbeats
from node.session.quorum_probe import QUORUM_LOST_S
from raftlog.base.errors import LogError, MembershipChangeRejected
from raftlog.base.interface import Lane, LogStatus
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN
from statemachine.model.records import (
    DISCONNECTED,
    Session,
)
from statemachine.model.timekeeping import ClockJump
from statemachine.model.workers import WorkerSession
from statemachine.protocol.commands import REAP_SLICE_MAX, AcceptClock, ClearAlarm, ExpireLeases
from statemachine.queries.read_view import ReadView

ANNOUNCE_TIMEOUT_S = 5.0
"""Time for a drain to reach the replicated state: several session renewals."""
REBALANCE_TIMEOUT_S = 5.0
"""Time for the leader to move a draining node's buckets."""
POLL_S = 0.05


class Cluster(BaseService):
    """Cluster status and administration, and this node's health."""

    def __init__(
        self,
        deps: Dependencies,
        *,
        skews: ClockSkews,
        heartbeats: Heartbeats,
        archive: Archive,
        set_draining: Callable[[bool, float | None], None],
        drain_worker: Callable[[str, bool, float | None], bool],
        not_ready: Callable[[], str | None],
        metrics_text: Callable[[], tuple[bytes, str]],
    ) -> None:
        super().__init__(deps)
        self._node = deps.identity.node
        self._log = deps.log
        self._skews = skews
        self._heartbeats = heartbeats
        self._archive = archive
        self._set_draining = set_draining
        self._drain_worker = drain_worker
        self._backups = Backups(clock=deps.clock, right_of_way=deps.right_of_way, settings=deps.storage_settings)
        self.ready = not_ready
        """Return None if this node reaches a quorum and is scheduling, otherwise the reason why not."""
        self.metrics_text = metrics_text
        """Return the Prometheus exposition and its content type."""

    @property
    def cluster_id(self) -> str:
        """The ID of this node's cluster, or "" until a new node has found it."""
        return self._log.status.cluster_id

    async def status(self, *, consistency: Consistency = "linearizable") -> ClusterView:
        """Return the cluster and its nodes."""
        with await self._reads.open(consistency) as (view, read):
            status = self._log.status
            quorum = status.quorum or consistency == "linearizable"
            nodes = self._node_views(
                status, view, is_current=quorum and read.stale_s <= QUORUM_LOST_S + status.extra_delay_s
            )
            stale_s, requires_tokens = self._stale_s(read.stale_s, view), view.requires_tokens()
            cluster_version, held_by = view.cluster_version(), holders(view.sessions(), status.members)
            tzdata_by_node = {session.node: session.tzdata for session in view.sessions()}
            by_key = view.secrets_by_key()
            pause, alarms = view.scheduling().pause, current_alarms(view.alarms(), status)
            backups, workers, clock_jump = view.backup_status(), view.worker_totals(), view.clock_jump()
            unreachable = list(find_unreachable(view, self._clock.wall_ms()))
        return ClusterView(
            keys=KeyUseResponse(
                checked_at=rfc3339(self._clock.wall_ms()),
                secrets_by_key=by_key,
                secrets_without_key=sum(self._deps.keys.missing(by_key).values()),
            ),
            cluster_id=status.cluster_id,
            node=self._node,
            leader=status.leader if quorum else None,
            term=status.term,
            applied_index=read.applied_index,
            quorum=quorum,
            stale_s=stale_s,
            requires_tokens=requires_tokens,
            disk_free_bytes=status.disk_free_bytes,
            pause=pause,
            workers=workers,
            alarms=alarms,
            clock_jump=clock_jump,
            unreachable=unreachable,
            database=self._reads.reader.space(),
            backups=backups,
            archive=self._archive.status(),
            backup_interval_s=self._deps.backup_interval_s,
            cluster_version=cluster_version,
            cluster_version_held_by=held_by,
            tzdata=self._deps.identity.tzdata,
            tzdata_after_restart=updated_tzdata_version(),
            tzdata_by_node=tzdata_by_node,
            nodes=[
                replace(member, applied_index=read.applied_index) if member.node == self._node else member
                for member in nodes
            ],
        )

    async def workers(self, *, prefix: str = "", **page: Unpack[PageOptions]) -> Page[WorkerSession]:
        """List the stateless workers by node id, including those that have stopped recently."""
        return await self._reads.page(
            "workers", lambda view, after: map(self._seen, view.workers(after or "", prefix)), attrgetter("node"), page
        )

    def _seen(self, worker: WorkerSession) -> WorkerSession:
        """Return the session with the time of its last heartbeat, because an idle worker logs no renewals."""
        return replace(worker, renewed_ms=max(worker.renewed_ms, self._heartbeats.heard_ms(worker.node) or 0))

    def _stale_s(self, probed_s: float, view: ReadView) -> float | None:
        """Return the age of the data. Until the node first reaches a quorum, use the time of the last command."""
        if math.isfinite(probed_s):
            return round(probed_s, 3)
        clock_ms = view.clock_ms()
        return None if clock_ms is None else max(self._clock.wall_ms() - clock_ms, 0) / 1000

    async def unrunnable_jobs(self, *, cursor: str | None = None) -> UnrunnableJobsResponse:
        """Check a bounded number of jobs for those that no live node can run. Raise Malformed or Unavailable."""
        return await find_unrunnable(self._reads, cursor)

    async def clear_alarm(self, node: str) -> None:
        """Clear a node's corruption alarm. Raise NotFound, or Conflict while the node is rebuilding."""
        alarms = {alarm.node: alarm for alarm in (await self.status()).alarms}
        if node not in alarms:
            raise NotFound(f"Node {node!r} has no alarm. See `horae cluster alarm list`.")
        if not alarms[node].rebuilt and node in self._log.status.damaged_peers:
            raise Conflict(f"Node {node} is still rebuilding. Clear its alarm when it has finished.")
        expect_ok(await self._proposer.propose(ClearAlarm(now_ms=self._clock.wall_ms(), node=node), lane=Lane.WORK))

    async def accept_time(self) -> ClockJump:
        """Follow the jump of the members' wall clocks, and return it. Raise Conflict if there is none."""
        with await self._reads.open() as (view, _):
            jump = view.clock_jump()
        if jump is not None:
            reply = await self._proposer.propose(AcceptClock(now_ms=self._clock.wall_ms()), lane=Lane.WORK)
            if reply.code != "no_clock_jump":
                expect_ok(reply)
                return jump
        raise Conflict("There is no clock jump to accept: the cluster time follows the members' clocks.")

    def node_addresses(self) -> Mapping[str, str]:
        """Return the HTTP address of each node with a live session."""
        with self._reads.open_at(0) as (view, _):
            return {session.node: session.http for session in view.sessions() if session.live}

    async def backup(self) -> AsyncGenerator[bytes]:
        """Stream a backup with every write acknowledged so far. Raise Overloaded if this node is streaming another."""
        async with self._proposer.audited("backup"):
            await self._reads.read_index()
            async with aclosing(self._backups.stream(self._reads.reader, self._log.status)) as chunks:
                async for chunk in chunks:
                    yield chunk

    async def drain(self, *, undo: bool = False, deadline_s: float | None = None) -> NodeResponse:
        """Drain this node, or with `undo` return it to service. Wait a few seconds for its buckets to move.

        After `deadline_s` seconds, the node stops its remaining attempts and they are redelivered.
        Raise Conflict if no other node can take the buckets. A restart ends the drain.
        """
        async with self._proposer.audited("undrain" if undo else "drain", self._node):
            return await self._drain(undo, deadline_s)

    async def _drain(self, undo: bool, deadline_s: float | None) -> NodeResponse:
        with await self._reads.open() as (view, _):
            eligible = {
                session.node
                for session in view.sessions()
                if session.live and session.takes_buckets and not session.draining
            }
        if not undo and not eligible - {self._node}:
            raise Conflict(f"Node {self._node} cannot be drained: no other node can take its buckets.")
        self._set_draining(not undo, deadline_s)
        if not await self._wait(ANNOUNCE_TIMEOUT_S, lambda view: _is_draining(view.session(self._node)) != undo):
            raise OutcomeUnknown("The change was not recorded in time and may still apply. Check the cluster status.")
        if not undo:
            if self._log.status.leader == self._node:
                with suppress(LogError):  # best effort: a draining node can safely remain the leader
                    await self._log.transfer_leadership()
            await self._wait(
                REBALANCE_TIMEOUT_S, lambda view: all(owner.node != self._node for owner in view.buckets())
            )
        return next(member for member in (await self.status()).nodes if member.node == self._node)

    async def drain_worker(self, node: str, *, undo: bool = False, deadline_s: float | None = None) -> NodeResponse:
        """Like `drain`, for a worker that is connected to this node. Raise Unavailable if it is not."""
        async with self._proposer.audited("undrain" if undo else "drain", node):
            return await self._drain_connected(node, undo, deadline_s)

    async def _drain_connected(self, node: str, undo: bool, deadline_s: float | None) -> NodeResponse:
        if not self._drain_worker(node, not undo, deadline_s):
            raise Unavailable(f"Worker {node} is not connected to node {self._node}; it may be moving. Retry shortly.")
        if not await self._wait(ANNOUNCE_TIMEOUT_S, lambda view: _is_draining(view.session(node)) != undo):
            raise OutcomeUnknown("The change was not recorded in time and may still apply. Check the cluster status.")
        with await self._reads.open() as (view, _):
            views = self._describe_nodes(
                {node: view.session(node) or _placeholder_session(node, "")}, self._log.status, view, is_current=True
            )
        return views[0]

    def worker_gateway(self, node: str) -> str | None:
        """Return the API address of the member that a worker is connected to, or None if it is not a live worker."""
        with self._reads.open_at(0) as (view, _):
            session = view.session(node)
        return session.http if isinstance(session, WorkerSession) and session.live else None

    async def purge(self, node: str) -> int:
        """Revoke the claims of a node whose machine is off, without waiting for their leases. Return their number.

        Raise NotFound for an unknown node, and Conflict if the node has a live session.
        """
        session = await self._session_of(node)
        if session is None:
            raise NotFound(f"There is no node {node!r}. See `horae cluster status` and `horae cluster workers`.")
        if session.live:
            raise Conflict(
                f"Node {node} has a live session. If it is running, use `horae cluster drain {node}`. If it has just "
                "stopped, retry in a few seconds."
            )
        async with self._proposer.audited("purge", node):
            return await self._revoke_claims(node, session)

    async def _revoke_claims(self, node: str, session: Session) -> int:
        # The leader files an ended session's claims as disconnected in batches.
        if not await self._wait(ANNOUNCE_TIMEOUT_S, lambda view: node not in dict(view.ended_sessions())):
            raise Unavailable(f"The session of node {node} is still being expired. Retry the request.")
        revoked = 0
        while True:
            with await self._reads.open() as (view, _):
                runs = (view.run(run_id) for run_id, _ in view.claims_of(node, DISCONNECTED))
                # A Kubernetes Job keeps running, and its claim stays here until a node can take it over.
                run_ids = tuple(islice((run.run_id for run in runs if run and not run.is_remote), REAP_SLICE_MAX))
            command = ExpireLeases(
                now_ms=self._clock.wall_ms(),
                node=node,
                incarnation=session.incarnation,
                renewal=session.renewal,
                run_ids=run_ids,
            )
            reply = await self._proposer.propose(command, lane=Lane.WORK)
            if reply.code == "renewed":
                raise Conflict(f"Node {node} has reconnected, so its machine is not off. It keeps its remaining runs.")
            expect_ok(reply)
            revoked += len(run_ids)
            if len(run_ids) < REAP_SLICE_MAX:
                return revoked

    async def transfer_leadership(self, *, to: str | None = None) -> str:
        """Transfer leadership to `to`, or to the most up-to-date member, and return the new leader.

        Raise Unavailable if this node is not the leader, or if no member takes over in time.
        """
        members, leader = self._log.status.members, self._log.status.leader
        if to is not None and to not in members:
            message = f"is not a member of this cluster; the members are {', '.join(members)}"
            raise Invalid(f"Node {to!r} {message}.", errors=[FieldError(path="to", message=message)])
        if leader != self._node:
            raise Unavailable(f"This node is not the leader ({leader} is); nothing was changed. Retry the request.")
        if to is None and members == (self._node,):
            raise Conflict(f"Cannot transfer leadership: node {self._node} is the only member.")
        async with self._proposer.audited("transfer_leadership", to or ""):
            try:
                transferred = to == self._node or await self._log.transfer_leadership(to)
            except LogError as error:
                raise Unavailable from error
            if not transferred:
                raise Unavailable("No other node took over in time, so this node is still the leader.")
            return self._log.status.leader or ""

    async def add_member(self, node: str, *, raft: str) -> Sequence[str]:
        """Promote the learner that listens on `raft` to a voter, or record that a member has moved. Return the members.

        Raise Conflict if the node is not ready, and Unavailable on a follower or during another membership change.
        """
        session = await self._session_of(node)
        is_repeat = node in self._log.status.members and session is not None and session.raft == raft
        if not is_repeat:
            _check_learner(node, raft, session)
        async with self._proposer.audited("add_member", node):
            return await self._change_member(node, raft)

    async def remove_member(self, node: str) -> Sequence[str]:
        """Remove another voter and return the members. Raise NotFound for an unknown node or a worker.

        Other errors are those of `add_member`.
        """
        session, members = await self._session_of(node), self._log.status.members
        if session is None and node not in members:
            raise NotFound(f"There is no node {node!r}; the members are {', '.join(members)}.")
        if isinstance(session, WorkerSession) and node not in members:
            raise NotFound(
                f"Node {node} is a worker, not a member. To remove it, stop it or run "
                f"`horae token revoke {session.token_id}`, which disconnects all workers with that token."
            )
        if node in members:
            await self._archive.check_removal(node)
        async with self._proposer.audited("remove_member", node):
            return await self._change_member(node, None)

    async def _session_of(self, node: str) -> Session | None:
        with await self._reads.open() as (view, _):
            return view.session(node)

    async def _change_member(self, node: str, raft: str | None) -> Sequence[str]:
        """Add a voter, or remove it if `raft` is None. The Raft log checks that the change is safe."""
        try:
            await self._log.change_member(node, raft)
        except MembershipChangeRejected as error:
            raise Conflict(f"The members were not changed: {error}.") from error
        except LogError as error:
            if error.definite:
                raise Unavailable(f"The members were not changed: {error}. Retry the request.") from error
            raise OutcomeUnknown(
                "The change was not confirmed in time and may still apply. Retrying is safe."
            ) from error
        return self._log.status.members

    async def _wait(self, seconds: float, condition: Callable[[ReadView], bool]) -> bool:
        """Poll the local replica until `condition` holds. Return False on timeout."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + seconds
        while loop.time() < deadline_s:
            with self._reads.open_at(0) as (view, _):
                if condition(view):
                    return True
            await asyncio.sleep(POLL_S)
        return False

    def _node_views(self, status: LogStatus, view: ReadView, *, is_current: bool) -> list[NodeResponse]:
        """Describe every member, the live learners, and any node with claims.

        Without a quorum, sessions cannot expire. So unless the state `is_current`, a session alone proves nothing.
        """
        sessions = {
            session.node: session
            for session in view.sessions()
            if session.node in status.members or session.live or view.disconnected_claims(session.node)
        }
        for node in set(status.members) - set(sessions):
            sessions[node] = _placeholder_session(node, self._deps.identity.raft_addresses.get(node, ""))
        return self._describe_nodes(sessions, status, view, is_current=is_current)

    def _describe_nodes(
        self, sessions: Mapping[str, Session], status: LogStatus, view: ReadView, *, is_current: bool
    ) -> list[NodeResponse]:
        buckets = Counter(owner.node for owner in view.buckets())
        checks = view.replica_checks()
        skews_s = self._skews.skews_s([node for node, session in sessions.items() if session.live and is_current])
        reachable = {node: _is_reachable(node, status) for node in sessions}
        heard = self._heartbeats.applied_indexes
        # A session outlives its node's data, so the heartbeats of a connected node overrule it.
        applied = {
            node: heard[node] if reachable[node] and node in heard else max(session.applied_index, heard.get(node, 0))
            for node, session in sessions.items()
        }
        present = {node for node, one in sessions.items() if reachable[node] and applied[node] >= one.applied_index}
        return [
            NodeResponse(
                node=node,
                http=session.http,
                raft=session.raft,
                role=_role_of(session, status),
                live=session.live if is_current else (session.live and node in present) or None,
                reachable=reachable[node],
                connection_error=status.peer_errors.get(node),
                buckets=buckets[node],
                running=session.running,
                claims=session.held_due + session.held_ahead + view.disconnected_claims(node),
                slots=session.slots,
                kind_slots=session.kind_slots,
                tags=session.tags,
                keys=None if session.keys is None else NodeKeysResponse(**asdict(session.keys)),
                applied_index=applied[node] or None,
                draining=_is_draining(session),
                disk_low=node in status.low_disks or node in status.left_with_low_disks,
                slow_commit_s=status.slow_disks.get(node),
                timeout_scale=view.timeout_scale(node),
                skew_s=skews_s.get(node),
                digest_matches=checks[node].matches if node in checks else None,
                digest_index=checks[node].report.index if node in checks else None,
                scrubbed_at=rfc3339_or_none(checks[node].report.scrubbed_ms) if node in checks else None,
                version=session.version.removesuffix(HELD_SUFFIX),
                cluster_version_min=_version_min(session) if session.incarnation else None,
                cluster_version_max=session.version_max if session.incarnation else None,
            )
            for node, session in sorted(sessions.items())
        ]


def _version_min(session: Session) -> int:
    """Return the oldest cluster version that a node supports. A founder's session has the first version instead."""
    return VERSION_MIN if session.version_min == session.version_max == VERSION_MAX else session.version_min


def _check_learner(node: str, raft: str, session: Session | None) -> None:
    """Raise Conflict unless the node is running at that address. An unreachable voter would weaken the quorum."""
    if session is None or not session.live:
        raise Conflict(
            f"Node {node!r} is not running, or is not connected to the cluster. If it is running, see its log and "
            "/readyz. Otherwise, start it with `horae serve`, and list the current members and the new node in --peers."
        )
    if not session.raft:
        raise Conflict(f"Node {node} is a worker and cannot vote. Start a node with `horae serve`.")
    if session.raft != raft:
        raise Conflict(f"Node {node} has the Raft address {session.raft}, not {raft}. Retry with its address.")


def _is_reachable(node: str, status: LogStatus) -> bool | None:
    if node == status.node or status.peer_errors.get(node, "") is None:
        return True
    return False if node in status.members or status.node in status.members else None


def _is_draining(session: Session | None) -> bool:
    return session is not None and session.live and session.draining


def _role_of(session: Session, status: LogStatus) -> str:
    if session.node not in status.members:
        return "learner" if session.raft else "worker"
    return "leader" if session.node == status.leader and status.quorum else "follower"


def _placeholder_session(node: str, raft: str) -> Session:
    """Return an empty session for a member that has never opened one."""
    return Session(
        node=node,
        incarnation=0,
        live=False,
        http="",
        raft=raft,
        slots=0,
        ahead=0,
        wall_ms=0,
        opened_ms=0,
        version="",
        tzdata="",
    )
