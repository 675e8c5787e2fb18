"""Detect that this node's database was replaced by an older copy ("rolled-back disk" in DESIGN.md).

An older copy is consistent in itself, but it lacks votes and entries that the node has promised to keep. Only the peers
can know. Each node therefore announces its `Position`, and the peers store the last one that they saw. They send it
back in the first message of every connection, and the node verifies that it is part of its own history.

A peer cannot tell if it was not connected since the copy was made, crashed before it saved a later position
(SAVE_PERIOD_S), was itself rolled back or rebuilt, or knows only a position from over STARTS_KEPT_MAX starts ago.
"""

import random
from collections.abc import Callable, Collection
from math import inf
from typing import Final

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.errors import LogCorrupted
from raftlog.base.interface import Damage
from raftlog.base.messages import Hello, Position, PositionReport
from raftlog.consensus.outbox import Outbox, Outgoing
from raftlog.storage.meta import MetaStore

STARTS_KEPT_MAX: Final = 100
PEERS_KEPT_MAX: Final = 300
"""Maximum stored positions of other nodes: every member and learner that can be connected, with some to spare."""
SAVE_PERIOD_S: Final = 1.0
"""Longest wait for a tick that commits anyway, and so writes the peers' positions. A restart is written at once."""


def rolled_back(evidence: str) -> LogCorrupted:
    return LogCorrupted(f"the database was replaced by an older copy: {evidence}")


class RollbackDetector:
    """The exchange of `Hello` and `PositionReport` messages. Every write is part of the tick's transaction."""

    def __init__(
        self,
        *,
        identity: Identity,
        config: RaftConfig,
        meta: MetaStore,
        outbox: Outbox,
        clock: Callable[[], float],
        random: random.Random,
    ) -> None:
        self._identity = identity
        self._config = config
        self._meta = meta
        self._outbox = outbox
        self._clock = clock
        self._random = random
        self._starts = [Position(*start) for start in meta.starts()]
        """The position at each recent start, oldest first."""
        self._position: Position | None = None
        """None until this node has joined: until then it promises nothing."""
        self._promises: object = None
        self._seen = {peer: Position(*position) for peer, position in meta.peer_positions().items()}
        self._save_at = inf
        self._verified: dict[str, tuple[Position | None, float]] = {}
        """For each connected peer whose hello was verified, the last position sent to it and the time."""
        self.incarnation_seen = 0
        """The highest incarnation of this node that a peer has reported."""
        self.damaged_peers: dict[str, Damage] = {}
        """The connected peers that are rebuilding."""

    def start(self, incarnation: int) -> None:
        """Add this start to the history. Called once, as soon as the node has joined."""
        self._position = Position(incarnation, self._random.getrandbits(63), self._meta.writes())
        self._starts = [*self._starts, self._position][-STARTS_KEPT_MAX:]
        self._meta.put_starts(self._starts)

    def has_verified(self, peer: str) -> bool:
        return peer in self._verified

    def connected(self, peer: str) -> None:
        self.disconnected(peer)
        self._outbox.put(peer, Hello(seen=self._seen.get(peer), damage=self._identity.damage))

    def disconnected(self, peer: str) -> None:
        self._verified.pop(peer, None)
        self.damaged_peers.pop(peer, None)

    def on_hello(self, peer: str, message: Hello) -> None:
        """Raise LogCorrupted if the peer has seen this node at a position that its database never reached."""
        if (seen := message.seen) is not None:
            self.incarnation_seen = max(self.incarnation_seen, seen.incarnation)
            if not self._has_reached(seen):
                raise rolled_back(f"node {peer} has seen later writes of this node (incarnation {seen.incarnation})")
        if message.damage is not None:
            self.damaged_peers[peer] = Damage(*message.damage)
        self._verified[peer] = None, -inf

    def _has_reached(self, seen: Position) -> bool:
        if self._position is None or seen.incarnation < self._starts[0].incarnation:
            return True  # from before this database joined, or too long ago to tell
        ends = [*self._starts[1:], self._position]
        return any(
            start[:2] == seen[:2] and seen.writes <= end.writes for start, end in zip(self._starts, ends, strict=True)
        )

    def is_restart(self, peer: str, position: Position) -> bool:
        """Return True if this is the first position that the peer has reported since it started."""
        return peer not in self._seen or self._seen[peer][:2] != position[:2]

    def on_position(self, peer: str, message: PositionReport) -> None:
        has_restarted = self.is_restart(peer, message.position)
        self._seen.pop(peer, None)
        self._seen[peer] = message.position
        if len(self._seen) > PEERS_KEPT_MAX:
            del self._seen[next(iter(self._seen))]
        self._save_at = min(self._save_at, self._clock() + (0.0 if has_restarted else SAVE_PERIOD_S))

    def step(self, promises: object, members: Collection[str], *, has_applied: bool) -> None:
        """Count this tick's commit if it changes `promises`, and tell the `members`. Called last in the tick.

        A position is sent only once it is durable. It precedes the tick's other messages, so a peer that has received
        a vote or an acknowledgement also knows the position that includes it.
        """
        now = self._clock()
        can_share = has_applied or promises != self._promises
        if now >= self._save_at or (can_share and self._save_at < inf):
            self._save_at = inf
            self._meta.put_peer_positions(self._seen)
        if self._position is None:
            return
        is_new_start = self._promises is None
        if not is_new_start:
            self._announce(self._outbox.immediate, members, now, idle_s=inf)
        if is_new_start or (promises != self._promises and self._identity.node in members):
            self._promises = promises
            self._position = Position(*self._position[:2], self._position.writes + 1)
            self._meta.put_writes(self._position.writes)
        self._announce(self._outbox.held, members, now, idle_s=self._config.heartbeat_s)

    def _announce(self, messages: list[Outgoing], members: Collection[str], now: float, *, idle_s: float) -> None:
        """Tell the members that are recipients of `messages` or have not been told for `idle_s`."""
        assert self._position is not None
        recipients = {outgoing.peer for outgoing in messages}
        for peer in members:
            sent, sent_at = self._verified.get(peer, (self._position, now))
            if sent != self._position and (peer in recipients or now - sent_at > idle_s):
                self._verified[peer] = self._position, now
                messages.insert(0, Outgoing(peer, PositionReport(self._position)))
