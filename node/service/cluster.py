"""Members come and go, as the leader's node sees to it. What is safe the log judges; here, whether the node is what
the operator takes it for."""

from __future__ import annotations

from node.interface.errors import Conflict, NotFound, OutcomeUnknown, Unavailable
from node.service.core.reads import Reads
from node.service.jobs import Writes
from raftlog.base.errors import LogError, MembersRefused
from raftlog.base.interface import Log
from statemachine.model.records import Session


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
        except MembersRefused as error:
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
