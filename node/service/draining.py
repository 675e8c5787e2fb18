"""A node that is to rest while its machine is worked on: no claims, no buckets, not the leadership."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from node.interface import Conflict, OutcomeUnknown
from node.service.core.reads import Reads
from raftlog.base.errors import LogError
from raftlog.base.interface import Log
from statemachine.queries.read_view import Snapshot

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

    def _has_others(self, snapshot: Snapshot) -> bool:
        """Whether another node could take its buckets."""
        takers = (one for one in snapshot.sessions() if one.live and one.takes_buckets and not one.draining)
        return any(one.node != self._node for one in takers)

    def _is_draining(self, snapshot: Snapshot) -> bool:
        session = snapshot.session(self._node)
        return session is not None and session.live and session.draining

    async def _wait(self, seconds: float, is_so: Callable[[Snapshot], bool]) -> bool:
        """Whether it is so, by this node's own copy, in time."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + seconds
        while loop.time() < until_s:
            with self._reads.open_at(0) as (snapshot, _):
                if is_so(snapshot):
                    return True
            await asyncio.sleep(POLL_S)
        return False
