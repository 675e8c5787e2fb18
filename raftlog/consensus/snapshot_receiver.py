"""The follower's side of a snapshot transfer.

Chunks are written to a staging area as part of each tick's commit, together with the progress, so a transfer resumes
after a lost connection or a restart. A different snapshot starts from the beginning, after the staging area has been
cleared incrementally.
"""

import logging
from dataclasses import astuple, dataclass, replace

from raftlog.base.interface import Applier
from raftlog.base.members import Members
from raftlog.base.messages import SnapshotChunk, SnapshotOffer, SnapshotResponse
from raftlog.consensus import guards
from raftlog.storage.disk import Disk
from raftlog.storage.meta import MetaStore

logger = logging.getLogger(__name__)

_Request = SnapshotOffer | SnapshotChunk


@dataclass(frozen=True, slots=True)
class IncomingSnapshot:
    """The snapshot being received."""

    term: int
    snapshot: int
    """The snapshot's number. Together with `term`, it identifies the snapshot."""
    index: int
    index_term: int
    """The term of the last entry that the snapshot includes."""
    chunk: int = 0
    """The number of the next expected chunk."""
    digest: bytes = b""
    """The running digest of the chunks received."""
    members: Members | None = None
    """The membership at `index`, or None for the initial members."""

    def matches(self, message: _Request) -> bool:
        return (self.term, self.snapshot) == (message.term, message.snapshot)


class SnapshotReceiver:
    """The receiver of snapshots. Every write is part of the tick's transaction."""

    def __init__(self, *, disk: Disk, meta: MetaStore, applier: Applier) -> None:
        self._disk = disk
        self._meta = meta
        self._applier = applier
        self._staging_is_empty = False
        """False at startup, because the staging area may still hold the state that the last snapshot replaced."""
        self._offer: tuple[str, IncomingSnapshot] | None = None
        """The offer to accept once the staging area is empty."""
        self._response: tuple[str, SnapshotResponse] | None = None
        stored = meta.receiving()
        self._receiving = None if stored is None else IncomingSnapshot(*stored)
        self._percent: int | None = None

    def progress(self) -> str:
        """Describe the transfer, or return "" if there is none."""
        if self._receiving is None and self._offer is None:
            return ""
        share = "" if self._percent is None else f" ({self._percent}% received)"
        return f"this node is copying the cluster's data from the leader{share}"

    def has_pending_offer(self) -> bool:
        """Return True if a leader is waiting for the staging area to be cleared, so `step` should be called soon."""
        return self._offer is not None

    def offered(self, peer: str, message: SnapshotOffer, commit_index: int) -> None:
        if not guards.is_newer_snapshot(message.index, commit_index):
            self.decline(peer, message, commit_index + 1)
        elif self._receiving is not None and self._receiving.matches(message):
            self._respond(peer, message, chunk=self._receiving.chunk, ready=True)
        else:
            self._drop()
            self._offer = (
                peer,
                IncomingSnapshot(
                    message.term, message.snapshot, message.index, message.index_term, members=message.members
                ),
            )
            self._respond(peer, message, ready=False)

    def received(self, peer: str, message: SnapshotChunk, commit_index: int) -> IncomingSnapshot | None:
        """Handle a snapshot_chunk. Return the snapshot if this chunk completed it and it was installed."""
        receiving = self._receiving
        if receiving is None or not receiving.matches(message):
            # This node dropped the snapshot because the log was sufficient. Respond, or the leader would keep waiting.
            self._respond(peer, message, ready=False)
            return None
        if not guards.is_newer_snapshot(receiving.index, commit_index):
            self.decline(peer, message, commit_index + 1)
            return None
        if message.chunk != receiving.chunk:
            self._respond(peer, message, chunk=receiving.chunk, ready=True)
            return None
        if not self._applier.receive(self._disk.transaction, message.data):
            self._reject(peer, message, "invalid chunk")
            return None
        self._percent = message.percent
        digest = guards.extend_digest(receiving.digest, message.data)
        receiving = replace(receiving, chunk=receiving.chunk + 1, digest=digest)
        if message.digest:
            return self._complete(peer, message, receiving)
        self._put(receiving)
        self._respond(peer, message, chunk=receiving.chunk, ready=True)
        return None

    def _complete(self, peer: str, message: SnapshotChunk, receiving: IncomingSnapshot) -> IncomingSnapshot | None:
        if not guards.digests_match(receiving.digest, message.digest):
            self._reject(peer, message, "digest mismatch")
            return None
        if not self._applier.install(self._disk.transaction, index=receiving.index):
            self._reject(peer, message, f"its content does not match the offered index {receiving.index}")
            return None
        self._put(None)
        self._staging_is_empty = False
        return receiving

    def _reject(self, peer: str, message: SnapshotChunk, reason: str) -> None:
        logger.error("discarded the snapshot from %s and requested it again: %s", peer, reason)
        self._drop()
        self._respond(peer, message, ready=False)

    def decline(self, peer: str, message: _Request, next_index: int) -> None:
        """Respond that no snapshot is needed and request the log from `next_index`."""
        self._drop()
        self._respond(peer, message, ready=False, next_index=next_index)

    def step(self, commit_index: int) -> None:
        """Clear part of the staging area, and accept a pending offer once it is empty. Called once per tick."""
        if self._receiving is not None and not guards.is_newer_snapshot(self._receiving.index, commit_index):
            self._drop()
        if self._receiving is None and not self._staging_is_empty:
            self._staging_is_empty = self._applier.discard(self._disk.transaction)
        if self._offer is not None and self._staging_is_empty:
            (peer, receiving), self._offer = self._offer, None
            self._put(receiving)
            self._respond(peer, receiving, ready=True)

    def take_response(self) -> tuple[str, SnapshotResponse] | None:
        """Return the tick's last response, to be sent after the commit."""
        response, self._response = self._response, None
        return response

    def _respond(
        self, peer: str, to: _Request | IncomingSnapshot, *, ready: bool, chunk: int = 0, next_index: int = 0
    ) -> None:
        self._response = peer, SnapshotResponse(to.term, to.snapshot, ready, chunk, next_index)

    def _drop(self) -> None:
        """Discard the pending offer and any partial snapshot."""
        self._offer = self._percent = None
        if self._receiving is not None:
            self._put(None)
            self._staging_is_empty = False

    def _put(self, receiving: IncomingSnapshot | None) -> None:
        self._receiving = receiving
        self._meta.put_receiving(None if receiving is None else list(astuple(receiving)))
