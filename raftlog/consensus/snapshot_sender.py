"""The leader's side of snapshot transfers.

Concurrent transfers share one snapshot, which is one read transaction. It is closed when no follower needs it, when it
expires or when leadership is lost. The position of each chunk is recorded, so that a follower can resume.
"""

import logging
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from raftlog.base.config import RaftConfig
from raftlog.base.errors import MessageRejected
from raftlog.base.interface import Applier, StateSnapshot
from raftlog.base.members import Members
from raftlog.base.messages import SnapshotChunk, SnapshotOffer, SnapshotResponse
from raftlog.consensus import guards
from raftlog.consensus.outbox import Outbox

logger = logging.getLogger(__name__)

STALLED_S = 3.0
"""Time without progress after which the snapshot is offered again, because a follower ignores chunks while it knows no
leader. A follower that is merely slow responds after it has processed the chunks in flight, so none are resent.
"""


@dataclass(kw_only=True, slots=True)
class OpenSnapshot:
    """An open snapshot and the progress of reading it."""

    number: int
    state: StateSnapshot
    index_term: int
    members: Members | None
    """The membership at the snapshot's index, or None for the initial members."""
    chunk_bytes: int
    expires_at: float
    positions: list[bytes] = field(default_factory=lambda: [b""])
    """The start position of each chunk read so far, and of the next one."""
    digest: bytes = b""
    """The running digest of the chunks read."""
    is_read: bool = False
    """True once the last chunk has been read. There is then one position per chunk."""

    def chunk(self, term: int, number: int) -> SnapshotChunk:
        """Return a chunk, which must be the next one or one that was read before."""
        is_new = not self.is_read and number == len(self.positions) - 1
        data, position = self.state.read(self.positions[number], self.chunk_bytes)
        if is_new:
            self.digest = guards.extend_digest(self.digest, data)
            if position is None:
                self.is_read = True
            else:
                self.positions.append(position)
        is_last = self.is_read and number == len(self.positions) - 1
        percent = self.state.percent_before(self.positions[number])
        return SnapshotChunk(term, self.number, number, data, digest=self.digest if is_last else b"", percent=percent)

    def has(self, number: int) -> bool:
        return number < len(self.positions)


@dataclass(kw_only=True, slots=True)
class Transfer:
    """The progress of one follower's transfer."""

    heard_at: float
    offered_at: float = float("-inf")
    is_ready: bool = False
    """True once the follower has reported, on this connection, which chunk it needs next."""
    acknowledged: int = 0
    """The number of chunks that are durable on the follower."""
    progress_at: float = 0.0
    """The time at which `acknowledged` last increased."""
    sent: int = 0

    def is_stalled(self, now: float) -> bool:
        return self.is_ready and self.sent > self.acknowledged and now >= self.progress_at + STALLED_S


class SnapshotSender:
    """The sender of snapshots to all followers."""

    def __init__(self, *, config: RaftConfig, applier: Applier, outbox: Outbox, clock: Callable[[], float]) -> None:
        self._config = config
        self._applier = applier
        self._outbox = outbox
        self._clock = clock
        self._snapshot_count = 0
        self._snapshot: OpenSnapshot | None = None
        self._transfers: dict[str, Transfer] = {}
        self.has_more = False
        """True if the last step ran out of time."""
        self.installed = 0
        """The number of snapshots that followers have installed."""

    def needed_index(self) -> float:
        """Return the open snapshot's index, or infinity if none is open. Later entries must not be compacted."""
        return float("inf") if self._snapshot is None else self._snapshot.state.index

    def connected(self, peer: str) -> None:
        """Repeat the offer on a new connection, to learn the follower's progress."""
        transfer = self._transfers.get(peer)
        if transfer is not None:
            transfer.is_ready, transfer.offered_at = False, float("-inf")

    def is_idle(self) -> bool:
        """Return True if no snapshot is open or needed."""
        return self._snapshot is None and not self._transfers

    def close(self) -> None:
        """End all transfers and close the snapshot."""
        self._transfers.clear()
        self.has_more = False
        if self._snapshot is not None:
            self._snapshot.state.close()
            self._snapshot = None

    def step(
        self,
        *,
        term: int,
        behind: Collection[str],
        connected: Collection[str],
        first_index: int,
        term_of: Callable[[int], int],
        members_at: Callable[[int], Members | None],
    ) -> None:
        """Send the offers and chunks that are due. `behind` lists the followers that need a snapshot."""
        now = self._clock()
        self._expire(now, behind, first_index)
        for peer in behind:
            if peer in connected and peer not in self._transfers:
                self._transfers[peer] = Transfer(heard_at=now)
        if not self._transfers:
            self.close()
            return
        if self._snapshot is None:
            self._snapshot = self._open(now, term_of, members_at)
        self._send(term, self._snapshot, connected, now)

    def on_response(self, peer: str, message: SnapshotResponse) -> int | None:
        """Handle a follower's response. Return the next log index that it needs if the transfer has finished.

        Raises MessageRejected if the response refers to chunks that were not sent.
        """
        transfer, snapshot = self._transfers.get(peer), self._snapshot
        if transfer is None or snapshot is None or message.snapshot != snapshot.number:
            return None
        transfer.heard_at = self._clock()
        if message.next_index:
            self.installed += snapshot.is_read and transfer.sent == len(snapshot.positions)
            del self._transfers[peer]
            return message.next_index
        if not message.ready:
            transfer.is_ready, transfer.offered_at = False, self._clock()
        elif not transfer.is_ready:
            self._start(peer, transfer, snapshot, message.chunk)
        elif message.chunk > transfer.sent:
            raise MessageRejected(f"response from {peer} refers to snapshot chunks that were not sent")
        elif message.chunk > transfer.acknowledged:
            transfer.acknowledged, transfer.progress_at = message.chunk, self._clock()
        return None

    def _start(self, peer: str, transfer: Transfer, snapshot: OpenSnapshot, chunk: int) -> None:
        if not snapshot.has(chunk):
            raise MessageRejected(f"{peer} asked to resume the snapshot at chunk {chunk}, which was never sent")
        transfer.is_ready, transfer.acknowledged, transfer.sent = True, chunk, chunk
        transfer.progress_at = self._clock()

    def _expire(self, now: float, behind: Collection[str], first_index: int) -> None:
        for peer, transfer in list(self._transfers.items()):
            if peer not in behind or now >= transfer.heard_at + self._config.snapshot_idle_s:
                del self._transfers[peer]
        snapshot = self._snapshot
        if snapshot is not None and (now >= snapshot.expires_at or snapshot.state.index < first_index):
            logger.warning("stopped sending the snapshot at index %d: the transfer took too long", snapshot.state.index)
            self.close()

    def _open(
        self, now: float, term_of: Callable[[int], int], members_at: Callable[[int], Members | None]
    ) -> OpenSnapshot:
        self._snapshot_count += 1
        state = self._applier.open_snapshot()
        logger.info("sending a snapshot at index %d to %s", state.index, ", ".join(self._transfers))
        return OpenSnapshot(
            number=self._snapshot_count,
            state=state,
            index_term=term_of(state.index),
            members=members_at(state.index),
            chunk_bytes=self._config.snapshot_chunk_bytes,
            expires_at=now + self._config.snapshot_lifetime_s,
        )

    def _send(self, term: int, snapshot: OpenSnapshot, connected: Collection[str], now: float) -> None:
        """Send offers, then chunks until the time budget is spent, starting with the follower furthest behind."""
        self.has_more = False
        for peer, transfer in sorted(self._transfers.items(), key=lambda item: (item[1].sent, item[0])):
            if peer not in connected:
                continue
            if transfer.is_stalled(now):
                transfer.is_ready = False
            if not transfer.is_ready and now >= transfer.offered_at + self._config.retry_s:
                transfer.offered_at = now
                offer = SnapshotOffer(
                    snapshot.state.index, snapshot.index_term, term, snapshot.number, snapshot.members
                )
                self._outbox.put(peer, offer)
            while transfer.is_ready and self._may_send(transfer, snapshot):
                if self._clock() >= now + self._config.snapshot_slice_s:
                    self.has_more = True
                    return
                self._outbox.put(peer, snapshot.chunk(term, transfer.sent))
                transfer.sent += 1

    def _may_send(self, transfer: Transfer, snapshot: OpenSnapshot) -> bool:
        has_capacity = transfer.sent < transfer.acknowledged + self._config.snapshot_chunks_in_flight_max
        return has_capacity and snapshot.has(transfer.sent)
