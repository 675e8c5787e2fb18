"""Protection against a node that lost its disk and returns under the same ID ("wiped-disk vote" in DESIGN.md)."""

from collections.abc import Callable

from raftlog.storage.meta import MetaStore


class Joining:
    """A gate that keeps a node with an empty data directory from voting or counting toward a quorum too early.

    Unless it founded the cluster, the node may have lost a disk that held votes and acknowledged entries. It joins, and
    records that on disk, once both conditions hold:

    1. A quorum of other nodes has confirmed the leader since this node first heard from that leader. Otherwise the
    leader might already have been deposed by a vote that this node no longer remembers.
    2. This node has applied everything that the leader's log held at that time, including an entry of the leader's
    term. That covers every committed entry that this node acknowledged before it lost the disk.

    It starts checking only after `wait_s`, by which time any candidate that holds its lost vote has won or given up.
    """

    def __init__(self, meta: MetaStore, clock: Callable[[], float], wait_s: float) -> None:
        self._meta = meta
        self._clock = clock
        self._joined = meta.joined()
        self._wait_until = clock() + wait_s
        self._term: int | None = None
        """The term of the last leader heard from, or None."""
        self._first_seq = self._target_index = 0
        self._is_confirmed = False
        self._applied = (0, 0)
        self.has_caught_up = False
        """True once both conditions have held since this start, whether or not the node had already joined."""

    def has_joined(self) -> bool:
        return self._joined

    def found(self) -> None:
        """Join at once, because the cluster is new and this store has never voted in it (see `Founding`)."""
        self._joined = True
        self._meta.put_joined()

    def heard(self, term: int, leader_last_index: int, seq: int, confirmed_seq: int) -> None:
        """Record an append_entries from the leader. `confirmed_seq` is the latest that a quorum has responded to."""
        if self.has_caught_up or (not self._joined and self._clock() < self._wait_until):
            return
        if term != self._term:
            self._term, self._target_index, self._first_seq = term, leader_last_index, seq
            self._is_confirmed = False
        self._is_confirmed = self._is_confirmed or confirmed_seq >= self._first_seq
        self._maybe_join()

    def applied(self, entry_term: int, index: int) -> None:
        """Record that the entry at `index` was applied, and join the cluster if this node has now caught up."""
        if not self.has_caught_up:
            self._applied = entry_term, index
            self._maybe_join()

    def _maybe_join(self) -> None:
        if self._is_confirmed and self._applied[0] == self._term and self._applied[1] >= self._target_index:
            self.has_caught_up = True
            if not self._joined:
                self._joined = True
                self._meta.put_joined()
