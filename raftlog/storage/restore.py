"""A store that begins with a state instead of a log: for a new cluster that is made of a backup of another.

Every member must be made of the same one: a member that votes with a past that the others do not share could undo what
they have acknowledged (trap 13)."""

from __future__ import annotations

from raftlog.storage.disk import Disk
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import MetaStore

INCARNATIONS_SKIPPED = 1000
"""Starts of the members after the backup was taken, as a generous bound: their names for proposals must not come
again."""


def init_from_state(disk: Disk, *, index: int, term: int, incarnation: int) -> None:
    """Give an empty store a log that begins behind the state at `index`, made in `term`. `incarnation`: the newest that
    the state knows of any member. The caller has put the state there, and commits."""
    meta = MetaStore(disk)
    journal = LmdbJournal(disk, meta, cache_bytes=0)
    assert journal.last_index == 0, "only an empty store is founded"
    journal.setCurrentTerm(term, None)
    journal.install(index, term)
    meta.next_incarnation(least=incarnation + INCARNATIONS_SKIPPED)
    meta.put_joined()
