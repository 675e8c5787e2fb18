"""Renew the sessions of this member and its workers in memory, and receive the heartbeats of all members."""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from node.base.context import NodeContext, NodePart
from raftlog.base.interface import NOTES, Lease
from statemachine.model.timekeeping import ClockReading

STALLED_TTLS = 2
"""Session TTLs for which a replica may apply nothing while others are ahead. A commit on a slow disk takes seconds."""
HEARD_KEPT_S = 60.0
"""Time for which a node's last heartbeat is remembered. By then its session has ended, which the state records."""

logger = logging.getLogger(__name__)


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A member's local conditions (conditions.py)."""

    findings: list[tuple[Any, Any, str | None, str, str | None]] = []
    """The code, severity, node, message and remedy of each. A later release may send codes that this one lacks."""
    settings: dict[str, str] = {}


class Heartbeat(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """The note that every node receives with a renewal. New fields are appended with a default."""

    sender: str
    applied_index: int
    nodes: tuple[str, ...]
    """The sender itself, or some of its workers."""
    reading: ClockReading | None = None
    """The sender's clocks, if it renews its own session."""
    reports: dict[str, Report] = {}
    """Reports by member, including the sender's. Such a heartbeat renews no session."""


_decode = msgspec.msgpack.Decoder(Heartbeat).decode


class Heartbeats(NodePart):
    """This member's heartbeats, and what it has learned from those of the others."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self.applied_indexes: dict[str, int] = {}
        """Each member's applied index in its last heartbeat."""
        self._heard_s: OrderedDict[str, float] = OrderedDict()
        """The time of each member's and worker's last heartbeat, oldest first."""
        self._behind: tuple[int, float] | None = None
        """This replica's applied index while another is ahead, and the time since which it has not moved."""
        self._was_stalled = False

    def subscribe(self, listener: Callable[[Heartbeat], None]) -> None:
        def on_notes(_: int, notes: Sequence[bytes]) -> None:
            for heartbeat in map(_decode, notes):
                self.applied_indexes[heartbeat.sender] = heartbeat.applied_index
                self._hear(heartbeat.nodes)
                listener(heartbeat)

        self._log.subscribe(NOTES, on_notes)

    def _hear(self, nodes: Sequence[str]) -> None:
        now_s = self._clock.boottime()
        for node in nodes:
            self._heard_s[node] = now_s
            self._heard_s.move_to_end(node)
        while next(iter(self._heard_s.values()), now_s) < now_s - HEARD_KEPT_S:
            self._heard_s.popitem(last=False)

    def heard_ms(self, node: str) -> int | None:
        """Return the cluster time of the node's last heartbeat, or None if there was no recent one."""
        heard_s = self._heard_s.get(node)
        return None if heard_s is None else self._clock.wall_ms() - round((self._clock.boottime() - heard_s) * 1000)

    def is_stalled(self, applied_index: int) -> bool:
        """Return whether this replica has stopped applying. It then sees no claims, and so must renew no session."""
        now_s, limit_s = self._clock.monotonic(), STALLED_TTLS * self._config.cluster.session_ttl_s
        if applied_index >= max(self.applied_indexes.values(), default=0):
            self._behind = None
        elif self._behind is None or self._behind[0] != applied_index:
            self._behind = applied_index, now_s
        is_stalled = self._behind is not None and now_s - self._behind[1] >= limit_s
        if is_stalled and not self._was_stalled:
            logger.error("giving up the session: this node has applied nothing for %g s; check its disk", limit_s)
        self._was_stalled = is_stalled
        return is_stalled

    async def send(
        self, leases: Sequence[Lease], applied_index: int, reading: ClockReading | None = None
    ) -> Sequence[bool]:
        """Return for each session whether a majority renewed it."""
        nodes = tuple(lease.holder for lease in leases)
        heartbeat = Heartbeat(sender=self._config.node, applied_index=applied_index, nodes=nodes, reading=reading)
        timeout_s = self._config.cluster.suspect_after_s * self._config.timeout_scale
        return await self._log.poll_leases(leases, note=msgspec.msgpack.encode(heartbeat), timeout_s=timeout_s)

    async def send_reports(self, reports: dict[str, Report], timeout_s: float) -> None:
        """Send reports to every connected node. Raises LogError."""
        index = self._log.status.applied_index
        heartbeat = Heartbeat(sender=self._config.node, applied_index=index, nodes=(), reports=reports)
        await self._log.poll_leases([], note=msgspec.msgpack.encode(heartbeat), timeout_s=timeout_s)
