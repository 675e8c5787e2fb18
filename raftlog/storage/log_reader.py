"""Read-only access to the log of a running node, for comparing replicas. Each call uses its own transaction."""

import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import lmdb

from raftlog.base.interface import Proposal
from raftlog.storage import entry_codec
from raftlog.storage.disk import DATABASES_MAX, READERS_MAX, map_bytes_for
from raftlog.storage.envelope import proposal_in
from raftlog.storage.meta import decode_value

_KEY = struct.Struct(">Q")


class LogMissing(Exception):
    """The directory does not contain a log yet."""


@dataclass(frozen=True, slots=True)
class LoggedEntry:
    index: int
    term: int
    payload: bytes

    @property
    def has_content(self) -> bool:
        """False for the placeholder at a snapshot's index, of which only the term is known."""
        return self.payload != b""

    @property
    def proposal(self) -> Proposal | None:
        """The entry's proposal, or None for a no-op or a membership change."""
        return proposal_in(self.payload)


class Committed(NamedTuple):
    """A range of committed entries, with the log's oldest retained index and its commit index."""

    first_index: int
    commit_index: int
    entries: list[LoggedEntry]


class LogReader:
    """A reader for the LMDB directory `path`. LMDB allows one open per process, so reuse its `environment`."""

    def __init__(self, path: Path) -> None:
        """Open the log. Raises LogMissing."""
        try:
            self.environment: Any = lmdb.open(
                str(path), map_size=map_bytes_for(path), max_dbs=DATABASES_MAX, max_readers=READERS_MAX, readonly=True
            )
        except lmdb.Error as error:
            raise LogMissing(f"no log in {path}") from error
        try:
            self._log = self.environment.open_db(b"raft/log", create=False)
            self._meta = self.environment.open_db(b"raft/meta", create=False)
        except lmdb.Error as error:
            self.environment.close()
            raise LogMissing(f"no log in {path}") from error

    def committed(self, from_index: int, *, entries_max: int, whole_log: bool = False) -> Committed:
        """Return up to `entries_max` retained, committed entries from `from_index` on. Raises LogCorrupted.

        `whole_log` treats every entry as committed, as a recovery does.
        """
        with self.environment.begin() as transaction:
            stored = transaction.get(b"commit_index", db=self._meta)
            with transaction.cursor(db=self._log) as cursor:
                first = _KEY.unpack(cursor.key())[0] if cursor.first() else 0
                last = _KEY.unpack(cursor.key())[0] if cursor.last() else 0
                commit = (
                    last
                    if whole_log
                    else min(0 if stored is None else int(decode_value(b"commit_index", stored)), last)
                )
                entries: list[LoggedEntry] = []
                found = cursor.set_range(_KEY.pack(from_index))
                while found and len(entries) < entries_max and _KEY.unpack(cursor.key())[0] <= commit:
                    payload, index, term = entry_codec.read(_KEY.unpack(cursor.key())[0], cursor.value())
                    entries.append(LoggedEntry(index, term, payload))
                    found = cursor.next()
        return Committed(first, commit, entries)

    def close(self) -> None:
        self.environment.close()
