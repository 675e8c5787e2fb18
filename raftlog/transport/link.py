"""Per-peer connection state and reconnect backoff."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from raftlog.base.addresses import Address, Target
from raftlog.base.interface import LinkQuality
from raftlog.transport.connection import Connection
from raftlog.transport.link_meter import LinkMeter

PING_PERIOD_S = 1.0
"""Keepalive interval. Connections between followers carry no other regular traffic and would time out."""
BACKOFF_MIN_S = 0.05
BACKOFF_MAX_S = 1.0
PASSIVE_DIAL_DELAY_S = 2 * BACKOFF_MAX_S
"""Extra delay before the node with the larger ID dials. It must dial too, as the peer may not know its address."""


@dataclass(kw_only=True, slots=True)
class Link:
    """The link to one peer. `dials` is true if this node is the side that normally connects."""

    peer: str
    dials: bool
    addresses: tuple[Address, ...] = ()
    """Addresses to try in rotation. Empty for a learner, which is never dialled."""
    connection: Connection | None = None
    """The connection, whether established or still connecting."""
    epoch: int | None = None
    """The Raft node's number for the established connection, or None once its loss has been reported."""
    resolving: bool = False
    attempts: int = 0
    """Dial attempts since the last stable connection."""
    dial_at_s: float = 0.0
    failure: str = ""
    """The reason for the last failure, kept to avoid logging it twice in a row."""
    tried: dict[Address, set[Target]] = field(default_factory=dict)
    """For each DNS name, the targets dialled in the current round."""
    meter: LinkMeter = field(default_factory=LinkMeter)

    @property
    def live(self) -> Connection | None:
        """The connection, if messages can be sent on it."""
        connection = self.connection
        return connection if connection and connection.session and not connection.is_closed else None

    @property
    def address(self) -> Address:
        """The address for the current attempt."""
        return self.addresses[self.attempts % len(self.addresses)]

    def next_target(self, targets: Sequence[Target]) -> Target:
        """Choose among a name's targets, so that each is tried once per round even if the name server reorders them."""
        tried = self.tried.setdefault(self.address, set())
        tried.intersection_update(targets)
        if tried.issuperset(targets):
            tried.clear()
        target = next(target for target in targets if target not in tried)
        tried.add(target)
        return target

    def dial_after(self, earliest_s: float) -> None:
        self.dial_at_s = earliest_s if self.dials else earliest_s + PASSIVE_DIAL_DELAY_S

    def may_dial(self, now_s: float) -> bool:
        return bool(self.addresses) and self.connection is None and not self.resolving and now_s >= self.dial_at_s

    def established(self, connection: Connection, epoch: int) -> None:
        self.connection = connection
        self.epoch = epoch
        self.failure = ""
        self.meter.on_connected()

    def measure(self, now_s: float) -> LinkQuality:
        connection = self.live
        return self.meter.measure(None if connection is None else connection.tcp_counters(), now_s)

    def failed(self, reason: str, now_s: float, jitter: float, *, lasted_s: float = 0.0) -> None:
        """Schedule the next dial with exponential backoff and `jitter` (0 to 1).

        The backoff resets only after a connection that lasted (`lasted_s`), because a peer may authenticate and then
        misbehave immediately.
        """
        if lasted_s > BACKOFF_MAX_S:
            self.attempts = 0
            self.tried.clear()
        self.connection = None
        self.failure = reason
        backoff_s = min(BACKOFF_MAX_S, BACKOFF_MIN_S * 2 ** min(self.attempts, 10))
        self.attempts += 1
        self.dial_after(now_s + backoff_s * (0.5 + jitter / 2))

    def next_turn_s(self, timeout_s: float) -> float:
        """Return the time of the next dial, keepalive or timeout."""
        connection = self.connection
        if connection is None:
            return self.dial_at_s if self.addresses and not self.resolving else float("inf")
        deadline_s = connection.deadline_s(timeout_s)
        return min(deadline_s, connection.sent_s + PING_PERIOD_S) if connection.session else deadline_s
