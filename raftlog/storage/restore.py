"""Initialization of a new cluster's store from a backup.

A restored store belongs to no cluster. It founds a new one with stores that were restored from the same backup, and
never follows another leader ("partial restore" in DESIGN.md).
"""

from raftlog.storage.disk import Disk
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import INCARNATIONS_SKIPPED, MetaStore


def init_from_state(disk: Disk, *, index: int, term: int, incarnation: int, origin: str) -> None:
    """Start an empty store's log after the restored state at (`index`, `term`).

    `incarnation` is the highest one that the state records for any member, and `origin` identifies the backup. The
    caller writes the state and commits.
    """
    meta = MetaStore(disk)
    journal = LmdbJournal(disk, meta, cache_bytes=0)
    assert journal.last_index == 0, "the store must be empty"
    journal.set_term_and_vote(term, None)
    journal.install(index, term)
    meta.next_incarnation(least=incarnation + INCARNATIONS_SKIPPED)
    meta.put_origin(origin)
