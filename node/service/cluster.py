"""Members come and go, as the leader's node sees to it. What is safe the log judges; here, whether the node is what
the operator takes it for."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from node.interface.cluster import NodeView
from node.interface.errors import Conflict, NotFound, OutcomeUnknown, Unavailable
from node.service.core.reads import Reads
from node.service.jobs import Writes
from raftlog.base.errors import LogError, MembershipChangeRejected
from raftlog.base.interface import Log, LogStatus
from statemachine.model.records import Session
from statemachine.queries.read_view import ReadView


class Membership:
    """See `ClusterScheduler.add_member` and `remove_member`."""

    def __init__(self, *, reads: Reads, writes: Writes, log: Log) -> None:
        self._reads = reads
        self._writes = writes
        self._log = log

    async def add(self, node: str, *, raft: str) -> tuple[str, ...]:
        session = await self._session_of(node)
        if node not in self._log.status.members:
            _check_newcomer(node, raft, session)
        await self._writes.note("add_member", node)
        return await self._change(node, raft)

    async def remove(self, node: str) -> tuple[str, ...]:
        session, members = await self._session_of(node), self._log.status.members
        if session is None and node not in members:
            raise NotFound(f"There is no node {node!r}; the members are {', '.join(members)}.")
        await self._writes.note("remove_member", node)
        return await self._change(node, None)

    async def _session_of(self, node: str) -> Session | None:
        with self._reads.open_at(await self._reads.stand_at()) as (snapshot, _):
            return next((session for session in snapshot.sessions() if session.node == node), None)

    async def _change(self, node: str, raft: str | None) -> tuple[str, ...]:
        try:
            await self._log.change_member(node, raft)
        except MembershipChangeRejected as error:
            raise Conflict(f"The members were not changed: {error}.") from error
        except LogError as error:
            if error.definite:
                raise Unavailable(f"The members were not changed: {error}. Ask again.") from error
            raise OutcomeUnknown("No majority has confirmed it in time, and may yet; asking again is safe.") from error
        return self._log.status.members


def _check_newcomer(node: str, raft: str, session: Session | None) -> None:
    """A member that is not there, or not where it is said to be, would be a vote that is missing. Raises Conflict."""
    if session is None or not session.live:
        raise Conflict(
            f"Node {node!r} does not run. Start it first: horae serve, with the members and itself as --peers, and "
            "without --bootstrap."
        )
    if not session.raft:
        raise Conflict(f"Node {node} is a worker, and listens for no other node; start one without --worker.")
    if session.raft != raft:
        raise Conflict(f"Node {node} listens on {session.raft}; give that as raft.")


TOLD_S = 5.0
"""How long the cluster may take to hear of it: some renewals."""
HANDED_OVER_S = 5.0
"""How long the leader may take to give its buckets to others."""
POLL_S = 0.05


class Draining:
    """Of one node. What it was told is forgotten with a restart."""

    def __init__(self, *, node: str, reads: Reads, log: Log, rest: Callable[[bool], None]) -> None:
        self._node = node
        self._reads = reads
        self._log = log
        self._rest = rest

    async def turn(self, *, on: bool) -> None:
        """Raises Conflict when nobody is left to take over, OutcomeUnknown when the cluster does not hear of it in
        time."""
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            if on and not self._has_others(snapshot):
                raise Conflict(f"Node {self._node} is the only one that takes buckets; nothing was changed.")
        self._rest(on)
        if not await self._wait(TOLD_S, lambda snapshot: self._is_draining(snapshot) == on):
            raise OutcomeUnknown("The cluster has not heard of it in time, and may yet; look at the cluster's nodes.")
        if on:
            if self._log.status.leader == self._node:
                with contextlib.suppress(LogError):  # it goes on leading, which costs nothing but the wish
                    await self._log.transfer_leadership()
            await self._wait(HANDED_OVER_S, lambda snapshot: self._node not in {one.node for one in snapshot.buckets()})

    def _has_others(self, snapshot: ReadView) -> bool:
        """Whether another node could take its buckets."""
        takers = (one for one in snapshot.sessions() if one.live and one.takes_buckets and not one.draining)
        return any(one.node != self._node for one in takers)

    def _is_draining(self, snapshot: ReadView) -> bool:
        session = snapshot.session(self._node)
        return session is not None and session.live and session.draining

    async def _wait(self, seconds: float, is_so: Callable[[ReadView], bool]) -> bool:
        """Whether it is so, by this node's own copy, in time."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + seconds
        while loop.time() < until_s:
            with self._reads.open_at(0) as (snapshot, _):
                if is_so(snapshot):
                    return True
            await asyncio.sleep(POLL_S)
        return False


def role_of(node: str, status: LogStatus, *, listens: bool) -> str:
    """`listens`: for other nodes, so it could be a member."""
    if node not in status.members:
        return "learner" if listens else "worker"
    return "leader" if node == status.leader else "follower"


def node_view(session: Session, *, role: str, buckets: int, disk_low: bool, skew_s: float | None) -> NodeView:
    return NodeView(
        node=session.node,
        http=session.http,
        raft=session.raft,
        role=role,
        live=session.live,
        buckets=buckets,
        running=session.running,
        slots=session.slots,
        kind_slots=session.kind_slots,
        tags=session.tags,
        applied_index=session.applied_index or None,
        draining=session.live and session.draining,
        disk_low=disk_low,
        skew_s=skew_s,
        version=session.version,
        tzdata=session.tzdata,
    )


def never_seen(node: str, raft: str) -> Session:
    """What stands for the session of a member that has not opened one yet."""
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
