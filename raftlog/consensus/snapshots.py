"""Log compaction and snapshot transfer.

A follower that needs compacted entries receives a snapshot. Heartbeats and appends continue during the transfer:

    leader                                  follower
    SnapshotOffer (repeated)      ─▶
                                  ◀─        SnapshotResponse: the chunk to start from, "not ready" or "not needed"
    SnapshotChunk (pipelined)     ─▶
                                  ◀─        SnapshotResponse: sent once the chunk is durable
    last SnapshotChunk            ─▶        replaces the state, log and indexes in one commit
                                  ◀─        SnapshotResponse: the next log index needed
"""

from collections.abc import Callable

from raftlog.base.config import RaftConfig
from raftlog.base.errors import MessageRejected
from raftlog.base.messages import SnapshotChunk, SnapshotOffer, SnapshotResponse
from raftlog.consensus import guards
from raftlog.consensus.elections import Dependencies, Elections
from raftlog.consensus.replication import Progress
from raftlog.consensus.snapshot_receiver import SnapshotReceiver
from raftlog.consensus.snapshot_sender import SnapshotSender
from raftlog.storage.journal import LmdbJournal


class Compactor:
    """Incremental removal of the oldest entries once the log exceeds its retention limit.

    Only applied entries are removed. The state is in the same LMDB environment, so it already contains their effects.
    """

    def __init__(
        self, config: RaftConfig, journal: LmdbJournal, unreplayable_index: Callable[[int], int | None]
    ) -> None:
        self._unreplayable_index = unreplayable_index
        self._config = config
        self._journal = journal
        self._seen = (0, 0)
        self.log_bytes = 0
        """Size of the log on disk when it was last measured."""

    def step(
        self, applied_index: int, *, for_followers: Callable[[], float], for_snapshots: Callable[[], float]
    ) -> None:
        """Compact a bounded number of entries. Called once per tick.

        `for_followers` returns the lowest index that responsive followers still need, and `for_snapshots` the lowest
        that snapshot recipients need. Each returns infinity if there is no such node.
        """
        if (self._journal.last_index, applied_index) == self._seen:
            return
        self._seen = (self._journal.last_index, applied_index)
        self.log_bytes = self._journal.disk_bytes()
        ratio = max(self.log_bytes / self._config.log_keep_bytes, len(self._journal) / self._config.log_keep_entries)
        if ratio > 1:
            limit: float = applied_index
            excess = len(self._journal) - int(len(self._journal) / ratio)
        elif (unreplayable := self._unreplayable_index(self._journal.first_index)) is not None:
            limit, excess = min(applied_index, unreplayable), len(self._journal)
        else:
            return
        if ratio <= self._config.log_keep_follower_factor:
            limit = guards.compaction_limit(limit, for_followers())
        if ratio <= self._config.log_keep_snapshot_factor:
            limit = guards.compaction_limit(limit, for_snapshots())
        if limit > self._journal.first_index:
            self._journal.compact(int(limit), min(excess, self._config.compaction_entries_max))
            self._seen = (0, 0)


class Snapshots(Elections):
    """The snapshot layer of `Core`."""

    def __init__(self, dependencies: Dependencies) -> None:
        super().__init__(dependencies)
        config, disk, applier = self._config, dependencies.disk, dependencies.applier
        self._append_seq = 0
        self._progress = {peer: Progress() for peer in self._peers}
        """The other voters and the connected learners."""
        self._compactor = Compactor(
            config, self._journal, lambda after: applier.unreplayable_index(disk.transaction, after)
        )
        self._catching_up: dict[str, int] = {}
        """For each follower that has installed a snapshot, the index at which it counts as caught up."""
        self.snapshots_out = SnapshotSender(config=config, applier=applier, outbox=self._outbox, clock=self._clock)
        self._snapshots_in = SnapshotReceiver(disk=disk, meta=dependencies.meta, applier=applier)
        self.snapshots_received = 0
        self.durable_applied_index = 0

    def log_bytes(self) -> int:
        return self._compactor.log_bytes

    def waiting_reason(self) -> str:
        """Return the progress of the snapshot that this node is receiving, or ""."""
        return self._snapshots_in.progress() if self.is_receiving_snapshot() else ""

    def is_receiving_snapshot(self) -> bool:
        """Return True if a transfer is under way. Without a leader it is not, even if a part has been received."""
        return self.leader is not None and not self.is_leader() and bool(self._snapshots_in.progress())

    # Tick.

    def _compact_log(self) -> None:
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
        behind = [peer for peer in self._progress if self._needs_snapshot(peer)]
        if not behind and self.snapshots_out.is_idle():
            return
        self.snapshots_out.step(
            term=self.current_term,
            behind=behind,
            connected=self.connected,
            first_index=self._journal.first_index,
            term_of=lambda index: self._journal.entry(index)[2],
            members_at=self._journal.membership.changed_members_at,
        )

    # Messages.

    def _on_snapshot_offer(self, peer: str, message: SnapshotOffer) -> None:
        if self._is_from_leader(peer, message):
            self._snapshots_in.offered(peer, message, self.commit_index)

    def _on_snapshot_chunk(self, peer: str, message: SnapshotChunk) -> None:
        if not self._is_from_leader(peer, message):
            return
        installed = self._snapshots_in.received(peer, message, self.commit_index)
        if installed is not None:
            self._install(peer, message, installed.index, installed.index_term)
            self._journal.membership.installed(installed.index, installed.members)

    def _is_from_leader(self, peer: str, message: SnapshotOffer | SnapshotChunk) -> bool:
        """Return True if the message is from the current leader, and if so, reset the election timer.

        Chunks count as heartbeats because they can delay real ones on a slow link.
        """
        if message.term != self.current_term or self.leader != peer:
            return False
        self._heard_leader_at = self._clock()
        self._reset_election_timer()
        return True

    def _install(self, peer: str, message: SnapshotChunk, index: int, term: int) -> None:
        """Update the log and indexes to match the installed snapshot, in the same commit."""
        self._journal.install(index, term)
        self.commit_index = self.last_applied = index
        self._joining.applied(term, index)
        self.snapshots_received += 1
        next_index = guards.next_index_after_snapshot(index, self._journal.last_index)
        self._snapshots_in.decline(peer, message, next_index)

    def _on_snapshot_response(self, peer: str, message: SnapshotResponse) -> None:
        if message.term > self.current_term:
            self._become_follower(message.term)
            return
        if not self.is_leader() or not guards.is_current_term(message, self.current_term):
            return
        if message.next_index > self._journal.last_index + 1:
            raise MessageRejected(f"response from {peer} refers to entries beyond the leader's log")
        self.last_response_at[peer] = self._clock()
        next_index = self.snapshots_out.on_response(peer, message)
        if next_index is not None:
            self._has_snapshot(peer, next_index)

    def _has_snapshot(self, peer: str, next_index: int) -> None:
        """Resume replication to a follower that has committed everything before `next_index`."""
        follower = self._progress[peer]
        follower.rejection_floor = self._append_seq
        follower.clear_in_flight()
        self.match_index[peer] = max(self.match_index[peer], next_index - 1)
        self.next_index[peer] = next_index
        self._catching_up[peer] = self._journal.last_index

    def _needs_snapshot(self, peer: str) -> bool:
        """Return True if the follower needs compacted entries. The oldest retained entry counts as compacted."""
        return self.next_index[peer] <= self._journal.first_index

    def _needed_by_followers(self) -> float:
        """Return the lowest match index among responsive followers that replicate from the log."""
        oldest = self._clock() - self._config.leader_fallback_s
        responsive = [peer for peer in self._progress if self._responded_since(peer, oldest)]
        served = [self.match_index[peer] for peer in responsive if not self._needs_snapshot(peer)]
        return min(served, default=float("inf"))

    def _needed_for_snapshots(self) -> float:
        """Return the lowest index needed by followers that are receiving a snapshot or catching up after one."""
        oldest = self._clock() - self._config.leader_fallback_s
        needed = self.snapshots_out.needed_index()
        for peer, target in list(self._catching_up.items()):
            match_index = self.match_index[peer]
            if match_index >= target or not self._responded_since(peer, oldest):
                del self._catching_up[peer]
            else:
                needed = min(needed, match_index)
        return needed


def _no_limit() -> float:
    return float("inf")
