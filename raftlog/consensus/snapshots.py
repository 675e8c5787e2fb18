"""Log compaction and snapshot transfer.

A follower that needs compacted entries receives a snapshot. Heartbeats and appends continue during the transfer:

    leader                                  follower
    snapshot_offer (repeated)     ─▶
                                  ◀─        snapshot_answer: the chunk to start from, "not ready" or "not needed"
    snapshot_chunk (pipelined)    ─▶
                                  ◀─        snapshot_answer: sent once the chunk is durable
    last snapshot_chunk           ─▶        replaces the state, log and indexes in one commit
                                  ◀─        snapshot_answer: the next log index needed
"""

from __future__ import annotations

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.errors import MessageRejected
from raftlog.base.interface import Applier
from raftlog.base.wire import Message
from raftlog.consensus import guards
from raftlog.consensus.compaction import Compactor
from raftlog.consensus.elections import Elections
from raftlog.consensus.joining import Joining
from raftlog.consensus.outbox import Outbox
from raftlog.consensus.pysyncobj_bindings import LibraryContext, PeerNode
from raftlog.consensus.replication import Progress
from raftlog.consensus.snapshot_receiver import SnapshotReceiver
from raftlog.consensus.snapshot_sender import SnapshotSender
from raftlog.storage.disk import Disk
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import MetaStore


class Snapshots(Elections):
    """The snapshot layer of `Core`. Do not add `@property`: PySyncObj reads every attribute before initialization."""

    _SyncObj__raftCommitIndex: int
    _SyncObj__raftLastApplied: int

    def __init__(
        self,
        *,
        identity: Identity,
        config: RaftConfig,
        context: LibraryContext,
        journal: LmdbJournal,
        meta: MetaStore,
        disk: Disk,
        applier: Applier,
        outbox: Outbox,
    ) -> None:
        self._append_seq = 0
        self._followers = {peer: Progress() for peer in sorted(journal.membership.members) if peer != identity.node}
        self._compactor = Compactor(config, journal, lambda after: applier.unreplayable_index(disk.transaction, after))
        self._catching_up: dict[str, int] = {}
        """For each follower that has installed a snapshot, the index at which it counts as caught up."""
        self.snapshots_out = SnapshotSender(config=config, applier=applier, outbox=outbox, clock=context.clock)
        self._snapshots_in = SnapshotReceiver(disk=disk, meta=meta, applier=applier)
        self.snapshots_received = 0
        self.durable_applied_index = 0
        joining = Joining(meta, context.clock, 0.0 if identity.learner else config.startup_wait_s)
        super().__init__(
            identity=identity, config=config, context=context, journal=journal, joining=joining, outbox=outbox
        )

    # Queries.

    def commit_index(self) -> int:
        return self._SyncObj__raftCommitIndex

    def applied_index(self) -> int:
        return self._SyncObj__raftLastApplied

    def log_bytes(self) -> int:
        return self._compactor.log_bytes

    # Tick.

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Compact the log. No dump is needed, because the state is stored with the log.

        Entries applied in this tick are kept until the next, because a snapshot opened now sees only committed state.
        """
        needs = (self._needed_by_followers, self._needed_for_snapshots) if self.is_leader() else (_no_limit, _no_limit)
        self._compactor.step(self.durable_applied_index, for_followers=needs[0], for_snapshots=needs[1])

    def send_snapshots(self) -> None:
        """Send snapshots to followers that need compacted entries. Called after the appends."""
        if not self.is_leader():
            self.snapshots_out.close()
            self._catching_up.clear()
            return
        behind = [peer.id for peer in self._known.values() if self._needs_snapshot(peer)]
        if not behind and self.snapshots_out.is_idle():
            return
        self.snapshots_out.step(
            term=self.term(),
            behind=behind,
            connected=[peer for peer in self._known if self.is_connected(peer)],
            first_index=self._journal.first_index,
            term_of=lambda index: self._journal.entry(index)[2],
            members_at=self._journal.membership.changed_members_at,
        )

    # Messages.

    def _on_snapshot_offer(self, node: PeerNode, message: Message) -> None:
        if self._is_from_leader(node, message):
            self._snapshots_in.offered(node.id, message, self.commit_index())

    def _on_snapshot_chunk(self, node: PeerNode, message: Message) -> None:
        if not self._is_from_leader(node, message):
            return
        installed = self._snapshots_in.received(node.id, message, self.commit_index())
        if installed is not None:
            self._install(node, message, installed.index, installed.index_term)
            self._journal.membership.installed(installed.index, installed.members)

    def _is_from_leader(self, node: PeerNode, message: Message) -> bool:
        """Return True if the message is from the current leader, and if so, reset the election timer.

        Chunks count as heartbeats because they can delay real ones on a slow link.
        """
        if message["term"] != self.term() or self.leader() != node.id:
            return False
        self._heard_leader_at = self._clock()
        self._SyncObj__raftElectionDeadline = self._clock() + self._SyncObj__generateRaftTimeout()
        return True

    def _install(self, node: PeerNode, message: Message, index: int, term: int) -> None:
        """Update the log and indexes to match the installed snapshot, in the same commit."""
        self._journal.install(index, term)
        self._SyncObj__raftCommitIndex = self._SyncObj__raftLastApplied = index
        self._joining.applied(term, index)
        self.snapshots_received += 1
        next_index = guards.next_index_after_snapshot(index, self._journal.last_index)
        self._snapshots_in.decline(node.id, message, next_index)

    def _on_snapshot_response(self, node: PeerNode, message: Message) -> None:
        if message["term"] > self.term():
            self._step_down(message["term"])
            return
        if not self.is_leader() or not guards.is_current_term(message, self.term()):
            return
        if message["next_index"] > self._journal.last_index + 1:
            raise MessageRejected(f"response from {node.id} refers to entries beyond the leader's log")
        self._SyncObj__lastResponseTime[node] = self._clock()
        next_index = self.snapshots_out.on_response(node.id, message)
        if next_index is not None:
            self._has_snapshot(node, next_index)

    def _has_snapshot(self, node: PeerNode, next_index: int) -> None:
        """Resume replication to a follower that has committed everything before `next_index`."""
        follower = self._followers[node.id]
        follower.rejection_floor = self._append_seq
        follower.clear_in_flight()
        self._SyncObj__raftMatchIndex[node] = max(self._SyncObj__raftMatchIndex[node], next_index - 1)
        self._SyncObj__raftNextIndex[node] = next_index
        self._catching_up[node.id] = self._journal.last_index

    def _needs_snapshot(self, peer: PeerNode) -> bool:
        """Return True if the follower needs compacted entries. The oldest retained entry counts as compacted."""
        return bool(self._SyncObj__raftNextIndex[peer] <= self._journal.first_index)

    def _needed_by_followers(self) -> float:
        """Return the lowest match index among responsive followers that replicate from the log."""
        oldest = self._clock() - self._config.leader_fallback_s
        responsive = [peer for peer in self._known.values() if self._responded_since(peer, oldest)]
        served = [self._SyncObj__raftMatchIndex[peer] for peer in responsive if not self._needs_snapshot(peer)]
        return min(served, default=float("inf"))

    def _needed_for_snapshots(self) -> float:
        """Return the lowest index needed by followers that are receiving a snapshot or catching up after one."""
        oldest = self._clock() - self._config.leader_fallback_s
        needed = self.snapshots_out.needed_index()
        for peer_id, target in list(self._catching_up.items()):
            match_index = self._SyncObj__raftMatchIndex[self._known[peer_id]]
            if match_index >= target or not self._responded_since(self._known[peer_id], oldest):
                del self._catching_up[peer_id]
            else:
                needed = min(needed, match_index)
        return needed


def _no_limit() -> float:
    return float("inf")
