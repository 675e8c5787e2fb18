"""Renew the sessions of this member and its workers in memory, and receive the heartbeats of all members."""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from node.base.context import NodeContext, NodePart
from raftlog.base.interface import NOTES, Lease
from statemachine.model.timekeeping import ClockReading

LAGGING_KEPT_S = 15.0
"""Time for which a report of lag holds. A lagging member's heartbeats are irregular."""
HEARD_KEPT_S = 60.0
"""Time for which a node's last heartbeat is remembered. By then its session has ended, which the state records."""


class Pace(msgspec.Struct, frozen=True, array_like=True):
    """A member's measurements of how well it keeps up; see lag.py."""

    delay_s: float = 0.0
    """The longest recent delay of its replica. It is infinite until the replica has been current once."""
    cpu_share: float = 0.0
    """The part of its time that one of its processes waits for a CPU."""
    round_trip_s: float = 0.0
    """The longest time that a recent heartbeat of it spent on the way to a majority and back."""
    is_lagging: bool = False
    """True while it leaves its work to the others."""
    has_backlog: bool = False
    """True if its replica has recently had committed entries to apply."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A member's local conditions (conditions.py)."""

    findings: list[tuple[Any, Any, str | None, str, str | None]] = []
    """The code, severity, node, message and remedy of each. A later release may send codes that this one lacks."""
    settings: dict[str, str] = {}
    losses: dict[str, float] = {}
    """The part of its packets that are lost, for each peer to which its link is lossy."""
    is_starting: bool = False
    """True from its start until its first session, for a limited time."""
    is_empty: bool = False
    finds_no_data: bool = False
    """Both as in LogStatus."""
    members: tuple[str, ...] = ()
    """The members, if it has the cluster's data but no quorum. An empty member knows only those in its settings."""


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
    pace: Pace = Pace()


_decode = msgspec.msgpack.Decoder(Heartbeat).decode


class Heartbeats(NodePart):
    """This member's heartbeats, and what it has learned from those of the others."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self.applied_indexes: dict[str, int] = {}
        """Each member's applied index in its last heartbeat."""
        self._heard_s: OrderedDict[str, float] = OrderedDict()
        """The time of each member's and worker's last heartbeat, oldest first."""
        self.pace = Pace()
        """This member's pace, which every heartbeat carries."""
        self._paces: dict[str, tuple[float, Pace]] = {}
        self.echo_s = 0.0
        """The time that this member's Raft process last took to pass a heartbeat back. No disk or link is involved."""
        self.round_trip_s = 0.0
        self._sent_s: float | None = None

    def subscribe(self, listener: Callable[[Heartbeat], None]) -> None:
        def on_notes(_: int, notes: Sequence[bytes]) -> None:
            for heartbeat in map(_decode, notes):
                self.applied_indexes[heartbeat.sender] = heartbeat.applied_index
                self._hear(heartbeat)
                listener(heartbeat)

        self._log.subscribe(NOTES, on_notes)

    def _hear(self, heartbeat: Heartbeat) -> None:
        now_s = self._clock.boottime()
        self._paces[heartbeat.sender] = now_s, heartbeat.pace
        if heartbeat.sender == self._config.node and self._sent_s is not None:
            self.echo_s, self._sent_s = now_s - self._sent_s, None
        for node in heartbeat.nodes:
            self._heard_s[node] = now_s
            self._heard_s.move_to_end(node)
        while next(iter(self._heard_s.values()), now_s) < now_s - HEARD_KEPT_S:
            self._heard_s.popitem(last=False)

    def heard_ms(self, node: str) -> int | None:
        """Return the cluster time of the node's last heartbeat, or None if there was no recent one."""
        heard_s = self._heard_s.get(node)
        return None if heard_s is None else self._clock.wall_ms() - round((self._clock.boottime() - heard_s) * 1000)

    def paces(self, within_s: float) -> dict[str, Pace]:
        """Return the pace of each member that has sent a heartbeat recently."""
        since_s = self._clock.boottime() - within_s * self._config.timeout_scale
        return {node: pace for node, (heard_s, pace) in self._paces.items() if heard_s >= since_s}

    def lagging(self) -> list[str]:
        """Return the members that leave their work to the others."""
        return [node for node, pace in self.paces(LAGGING_KEPT_S).items() if pace.is_lagging]

    async def send(
        self, leases: Sequence[Lease], applied_index: int, reading: ClockReading | None = None
    ) -> Sequence[bool]:
        """Return for each session whether a majority renewed it."""
        note = self._note(applied_index=applied_index, nodes=tuple(one.holder for one in leases), reading=reading)
        timeout_s = self._config.cluster.suspect_after_s * self._config.timeout_scale
        sent_s = self._clock.boottime()
        renewed = await self._log.poll_leases(leases, note=note, timeout_s=timeout_s)
        self.round_trip_s = max(self._clock.boottime() - sent_s - self.echo_s, 0.0)
        return renewed

    async def send_reports(self, reports: dict[str, Report], timeout_s: float) -> None:
        """Send reports to every connected node. Raises LogError."""
        note = self._note(applied_index=self._log.status.applied_index, nodes=(), reports=reports)
        await self._log.poll_leases([], note=note, timeout_s=timeout_s)

    def _note(self, **fields: Any) -> bytes:
        self._sent_s = self._sent_s or self._clock.boottime()
        return msgspec.msgpack.encode(Heartbeat(sender=self._config.node, pace=self.pace, **fields))
