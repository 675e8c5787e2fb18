"""The persistent state of a Raft node in LMDB: the log, the current term, the vote and the commit index.

All of it is written in the tick's transaction. Recent entries are cached. An attempt to truncate a committed entry, or
to lower the term or the commit index, stops the process.
"""

import struct
from typing import Any

from raftlog.base.errors import LogCorrupted, LogFatalError
from raftlog.storage import entry_codec
from raftlog.storage.disk import Disk, pages_of
from raftlog.storage.entry_codec import Entry
from raftlog.storage.membership_log import MembershipLog
from raftlog.storage.meta import MetaStore

FIRST_COMMIT_INDEX = 1
"""Entry 1 is the same no-op on every node, so it is committed from the start."""

CONTENT_UNKNOWN = b""
"""The placeholder payload at an installed snapshot's index. It is never sent or applied."""
_NOTHING: Entry = (b"", 0, 0)
_KEY = struct.Struct(">Q")


def keeps_log(held_term: int | None, term: int) -> bool:
    """Return True if the log must survive a snapshot installation because it contains the snapshot's last entry.

    Later entries may have been acknowledged ("snapshot discards acknowledged entries" in DESIGN.md). `held_term` is
    the term of the local entry at the snapshot's index, or None if there is none.
    """
    return held_term == term


class LmdbJournal:
    """The `raft/log` database, which maps a big-endian 64-bit index to an entry (see entry_codec.py)."""

    def __init__(self, disk: Disk, meta: MetaStore, *, cache_bytes: int) -> None:
        self._disk = disk
        self._meta = meta
        self._database = disk.database("raft/log")
        self._cache: dict[int, Entry] = {}
        self._cache_bytes = 0
        self._cache_bytes_max = cache_bytes
        self.first_entry, self.last_entry = self._bounds()
        self._cache_first = self.last_entry[1] + 1
        """The first cached index. The cache holds every entry from here to the end."""
        self.current_term, self.voted_for = meta.term_and_vote()
        self.commit_index = self._stored_commit_index()
        self.membership = MembershipLog(meta)

    @property
    def first_index(self) -> int:
        """The oldest retained index. After a compaction or snapshot, use only that entry's term, not its payload."""
        return self.first_entry[1] or 1

    @property
    def last_index(self) -> int:
        return self.last_entry[1]

    def promises(self) -> tuple[object, ...]:
        """Return a value that changes with the term, the vote or the last entry."""
        return self.current_term, self.voted_for, self.last_entry[1], self.last_entry[2]

    def disk_bytes(self) -> int:
        """Return the size of the log on disk, in bytes of whole pages."""
        stat = self._disk.transaction.stat(self._database)
        return int(stat["psize"] * pages_of(stat))

    def entry(self, index: int) -> Entry:
        """Return the entry at `index`, which must be in the log."""
        if index == self.last_entry[1]:
            return self.last_entry
        cached = self._cache.get(index)
        return self._read(index) if cached is None else cached

    def batch(self, start_index: int, bytes_max: int) -> list[Entry]:
        """Return entries from `start_index` until their payloads reach `bytes_max` or the log ends."""
        entries: list[Entry] = []
        size = 0
        for index in range(start_index, self.last_index + 1):
            entries.append(self.entry(index))
            size += len(entries[-1][0])
            if size >= bytes_max:
                break
        return entries

    def checked(self, applied_index: int) -> int:
        """Return `applied_index` if it lies within the log. Raises LogCorrupted if the state and log do not match."""
        if applied_index > self.last_index:
            raise LogCorrupted(f"the state is at index {applied_index}, but the log ends at {self.last_index}")
        if applied_index > self.commit_index:
            raise LogCorrupted(f"the state is at index {applied_index}, but the commit index is {self.commit_index}")
        if applied_index < self.first_index and self.first_index > 1:
            raise LogCorrupted(f"the state is at index {applied_index}, but the log starts at {self.first_index}")
        return applied_index

    def compact(self, first_index: int, entries_max: int) -> None:
        """Delete up to `entries_max` of the oldest entries before `first_index`. They must have been applied."""
        if first_index > self.commit_index:
            raise LogFatalError(f"cannot compact to uncommitted entry {first_index} (commit index {self.commit_index})")
        first_index = min(first_index, self.first_index + entries_max)
        with self._disk.transaction.cursor(db=self._database) as cursor:
            cursor.first()
            for index in range(self.first_index, first_index):
                cursor.delete()
                entry = self._cache.pop(index, None)
                self._cache_bytes -= len(entry[0]) if entry else 0
        self._cache_first = max(self._cache_first, first_index)
        self.first_entry = self.entry(first_index)
        self.membership.compacted(first_index)

    def install(self, index: int, term: int) -> None:
        """Continue the log after a snapshot at (`index`, `term`). The log is kept if it contains that entry."""
        if index <= self.commit_index:
            raise LogFatalError(f"snapshot at index {index} is not newer than commit index {self.commit_index}")
        held_term = self.entry(index)[2] if self.first_index <= index <= self.last_index else None
        if not keeps_log(held_term, term):
            self._disk.transaction.drop(self._database, delete=False)
            self.membership.truncated(index)
            self._cache.clear()
            self._cache_bytes, self._cache_first = 0, index
            self.first_entry = self.last_entry = _NOTHING
            self._append((CONTENT_UNKNOWN, index, term))
        self.commit_to(index)

    def add(self, command: bytes, index: int, term: int) -> None:
        """Append an entry, keep an identical existing one, or replace a conflicting uncommitted tail.

        Only a term mismatch truncates, so a delayed append cannot remove acknowledged entries.
        """
        if index <= self.last_index:
            if self._holds(command, index, term):
                return
            self._truncate_from(index)
        if index != self.last_index + 1:
            raise LogFatalError(f"entry {index} would leave a gap after {self.last_index}")
        self._append((command, index, term))

    def commit_to(self, index: int) -> None:
        if index < self.commit_index:
            raise LogFatalError(f"the commit index cannot decrease from {self.commit_index} to {index}")
        if index != self.commit_index:
            self.commit_index = index
            self._meta.put_commit_index(index)

    def set_term_and_vote(self, term: int, voted_for: str | None) -> None:
        if term < self.current_term:
            raise LogFatalError(f"the term cannot decrease from {self.current_term} to {term}")
        if (term, voted_for) != (self.current_term, self.voted_for):
            self.current_term, self.voted_for = term, voted_for
            self._meta.put_term_and_vote(term, voted_for)

    def __len__(self) -> int:
        return self.last_index - self.first_index + 1

    # Internal helpers.

    def _bounds(self) -> tuple[Entry, Entry]:
        """Return the first and last entries, or two placeholders at index 0 if the log is empty."""
        with self._disk.transaction.cursor(db=self._database) as cursor:
            if not cursor.first():
                return _NOTHING, _NOTHING
            first = _entry_at(cursor)
            cursor.last()
            return first, _entry_at(cursor)

    def _stored_commit_index(self) -> int:
        """Return the stored commit index, capped at the last entry ("commit index past the log" in DESIGN.md)."""
        return max(FIRST_COMMIT_INDEX, min(self._meta.commit_index(), self.last_index))

    def _holds(self, command: bytes, index: int, term: int) -> bool:
        present = self.entry(index)
        if present[2] != term:
            return False
        if present[0] != command:
            raise LogFatalError(f"two different entries at index {index} of term {term}")
        return True

    def _truncate_from(self, index: int) -> None:
        if index <= self.commit_index:
            raise LogFatalError(f"cannot truncate committed entry {index} (commit index {self.commit_index})")
        for cut in range(index, self.last_index + 1):
            self._disk.transaction.delete(_KEY.pack(cut), db=self._database)
            entry = self._cache.pop(cut, None)
            self._cache_bytes -= len(entry[0]) if entry else 0
        self._cache_first = min(self._cache_first, index)
        self.last_entry = self.entry(index - 1)
        self.membership.truncated(index)

    def _append(self, entry: Entry) -> None:
        command, index, _ = entry
        if not self._disk.transaction.put(_KEY.pack(index), entry_codec.stored(entry), append=True, db=self._database):
            raise LogCorrupted(f"cannot append entry {index}: the stored log already has this index or a later one")
        self.last_entry = entry
        self.membership.appended(index, command)
        if self.first_entry is _NOTHING:
            self.first_entry = entry
        self._cache[index] = entry
        self._cache_bytes += len(command)
        while self._cache_bytes > self._cache_bytes_max:
            self._cache_bytes -= len(self._cache.pop(self._cache_first)[0])
            self._cache_first += 1

    def _read(self, index: int) -> Entry:
        if self._disk.is_sealed:  # The entries that are being committed are in the cache.
            with self._disk.environment.begin() as transaction:
                stored: Any = transaction.get(_KEY.pack(index), db=self._database)
        else:
            stored = self._disk.transaction.get(_KEY.pack(index), db=self._database)
        if stored is None:
            error = LogCorrupted if self.first_index <= index <= self.last_index else LogFatalError
            raise error(f"entry {index} is missing from the log ({self.first_index} to {self.last_index})")
        return entry_codec.read(index, stored)


def _entry_at(cursor: Any) -> Entry:
    key = cursor.key()
    if len(key) != _KEY.size:
        raise LogCorrupted(f"a log key has {len(key)} bytes instead of {_KEY.size}")
    return entry_codec.read(_KEY.unpack(key)[0], cursor.value())
