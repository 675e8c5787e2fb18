"""Log compaction policy."""

from __future__ import annotations

from collections.abc import Callable

from raftlog.base.config import RaftConfig
from raftlog.consensus import guards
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
