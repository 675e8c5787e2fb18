"""Protection against a node that lost its disk and returns under the same ID ("wiped-disk vote" in DESIGN.md)."""

from __future__ import annotations

from raftlog.storage.meta import MetaStore


class Joining:
    """The decision whether this node may vote, campaign and count toward a quorum.

    An empty store started without the bootstrap flag may have lost earlier votes and acknowledgements. It joins,
    durably, once both conditions hold:

    1. A quorum without it has confirmed the leader after this node first heard from that leader. Otherwise the leader
    might have been deposed with the lost store's help.
    2. It has applied everything that the leader's log held at that time, including an entry of the leader's term. That
    covers everything committed with the lost store's help.
    """

    def __init__(self, meta: MetaStore) -> None:
        self._meta = meta
        self._joined = meta.joined()
        self._term: int | None = None
        """The term of the last leader heard from, or None."""
        self._first_seq = self._target_index = 0
        self._is_confirmed = self._has_applied = False

    def has_joined(self) -> bool:
        return self._joined

    def heard(self, term: int, leader_last_index: int, seq: int, confirmed_seq: int) -> None:
        """Record append_entries `seq` from the leader of `term`. A quorum has echoed up to `confirmed_seq`."""
        if self._joined:
            return
        if term != self._term:
            self._term, self._target_index, self._first_seq = term, leader_last_index, seq
            self._is_confirmed = self._has_applied = False
        self._is_confirmed = self._is_confirmed or confirmed_seq >= self._first_seq
        self._maybe_join()

    def applied(self, entry_term: int, index: int) -> None:
        """Record that the entry at `index` was applied. Joining is written in the same transaction."""
        if not self._joined and entry_term == self._term and index >= self._target_index:
            self._has_applied = True
            self._maybe_join()

    def _maybe_join(self) -> None:
        if self._is_confirmed and self._has_applied:
            self._joined = True
            self._meta.put_joined()
