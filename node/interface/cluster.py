"""The cluster as users of the scheduler see it. They take it from interface.py."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from node.interface.paging import Consistency


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeView:
    node: str
    http: str
    raft: str
    role: str
    live: bool
    buckets: int
    running: int
    slots: int
    applied_index: int | None
    skew_s: float | None
    version: str
    tzdata: str
    draining: bool = False
    """It takes no claims and no buckets: it leaves, or somebody wants it so."""
    disk_low: bool = False
    """Whether its disk is nearly full, as far as the node that answers knows."""
    kind_slots: Mapping[str, int] = field(default_factory=dict)
    """Slots of single kinds of targets, of those that it limits; 0: it cannot run them."""
    tags: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True, slots=True)
class ClusterView:
    cluster_id: str
    node: str
    leader: str | None
    term: int
    applied_index: int
    quorum: bool
    tzdata: str
    nodes: Sequence[NodeView]


class ClusterScheduler(Protocol):
    """The part of a scheduler that knows nodes and who leads them."""

    def backup(self) -> AsyncGenerator[bytes]:
        """The whole state of the cluster as of one moment: everything that was acknowledged before the call is in it.
        See node/service/backup.py for what the bytes are. Raises Overloaded while another one is read from
        this node."""
        ...

    async def cluster(self, *, consistency: Consistency = "linearizable") -> ClusterView: ...

    async def drain(self, *, undo: bool = False) -> NodeView:
        """Let THIS node take no further claims and buckets, and lead no more; what runs here ends by itself. Answers
        when it owns no bucket, or after a few seconds. `undo`: as ever again, as after a restart. Conflict: there is no
        other node that could take its buckets."""
        ...

    async def transfer_leadership(self, *, to: str | None = None) -> str:
        """Hand the leadership from THIS node to `to`, or to the member that has most of the log. Answers who leads
        then; naming the node that leads already changes nothing. Unavailable when another node leads, or when nobody
        could take over: then this node goes on."""
        ...

    async def add_member(self, node: str, *, raft: str) -> Sequence[str]:
        """Give a vote to a node that runs, listens on `raft` and has caught up; answers the members then. Only the
        leader can: Unavailable elsewhere, and while another change is under way. Conflict says what to do first."""
        ...

    async def remove_member(self, node: str) -> Sequence[str]:
        """Take the vote from another node, dead or alive; as `add_member`. NotFound: there never was such a node."""
        ...
