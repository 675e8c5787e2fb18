"""Read and compare the committed Raft entries in the data directories of a running cluster."""

import bisect
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftlog.process import database_path
from raftlog.storage.log_reader import LoggedEntry, LogMissing, LogReader
from statemachine.reader import StateMissing, StateReader

ENTRIES_PER_POLL = 2_000
"""Limit per node and poll, so that a poll does not block the harness for long."""


class Replica:
    """A read-only view of a node's data directory, which may be missing or may be wiped and recreated."""

    def __init__(self, node: str, data_dir: Path) -> None:
        self.node = node
        self.next_index = 1
        """The first index that has not been compared."""
        self._path = database_path(data_dir)
        self._inode: int | None = None
        self._damaged_inode: int | None = None
        self._is_suspended = False
        self._log: LogReader | None = None
        self._state: StateReader | None = None

    def poll(self, shared: SharedLog, at_s: float) -> None:
        """Add the entries committed since the last poll to `shared`."""
        if not self._open():
            return
        assert self._log is not None and self._state is not None
        with self._state.read_view() as view:
            applied = view.applied_index()
        committed = self._log.committed(self.next_index, entries_max=ENTRIES_PER_POLL)
        for entry in committed.entries:
            if entry.has_content:
                shared.add(self.node, entry)
            self.next_index = entry.index + 1
        if not committed.entries:
            self.next_index = max(self.next_index, min(committed.first_index, committed.commit_index + 1))
        shared.applied(applied, at_s)

    def record_recovery(self, shared: SharedLog, at_s: float) -> None:
        """Add the rest of a stopped node's log to `shared`, because `horae cluster recover` is about to commit it."""
        assert self._open() and self._log is not None
        log = self._log.committed(self.next_index, entries_max=sys.maxsize, whole_log=True)
        for entry in log.entries:
            if entry.has_content:
                shared.add(self.node, entry)
        shared.applied(log.commit_index, at_s)
        shared.recoveries.append(log.commit_index)

    def state(self) -> StateReader | None:
        """Return a reader for the node's state, or None if it has no state yet."""
        return self._state if self._open() else None

    def close(self) -> None:
        """Close the database. Call it before the directory is wiped or unmounted."""
        if self._log is not None:
            self._log.close()
        self._log = self._state = None
        self._inode = None
        self.next_index = 1

    def wait_for_rebuild(self) -> None:
        """Stop reading until the data file has been replaced. Call it before damaging the file, or LMDB could crash."""
        self.close()
        self._damaged_inode = _inode_of(self._path / "data.mdb")

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Keep the database closed during the block."""
        self.close()
        self._is_suspended = True
        try:
            yield
        finally:
            self._is_suspended = False

    def _open(self) -> bool:
        if self._is_suspended:
            return False
        inode = _inode_of(self._path / "data.mdb")
        if self._damaged_inode is not None and inode in (None, self._damaged_inode):
            return False
        self._damaged_inode = None
        if inode != self._inode:
            self.close()
        if self._log is None and inode is not None:
            try:
                self._log = LogReader(self._path)
                self._state = StateReader(self._log.environment)
            except LogMissing, StateMissing:
                self.close()
                return False
            self._inode = inode
        return self._log is not None


def _inode_of(path: Path) -> int | None:
    try:
        return path.stat().st_ino
    except OSError:
        return None


class SharedLog:
    """The committed entries of all nodes by index, and the time at which each was first seen applied."""

    def __init__(self) -> None:
        self.entries: dict[int, LoggedEntry] = {}
        self.divergences: list[str] = []
        self.recoveries: list[int] = []
        """The indexes after which the cluster was recovered from one survivor."""
        self._applied: list[int] = []
        self._seen_s: list[float] = []

    def add(self, node: str, entry: LoggedEntry) -> None:
        known = self.entries.setdefault(entry.index, entry)
        if known != entry:
            self.divergences.append(f"{node} diverged at index {entry.index}: it committed a different entry")

    def applied(self, index: int, at_s: float) -> None:
        if not self._applied or index > self._applied[-1]:
            self._applied.append(index)
            self._seen_s.append(at_s)

    def applied_s(self, index: int) -> float:
        """Return when an entry was first seen applied. It is late by at most a poll interval plus a harness stall."""
        position = bisect.bisect_left(self._applied, index)
        return self._seen_s[min(position, len(self._seen_s) - 1)] if self._seen_s else 0.0

    def gaps(self) -> list[int]:
        """Return the indexes that every node compacted before they were read."""
        last = max(self.entries, default=0)
        return [index for index in range(1, last + 1) if index not in self.entries]
