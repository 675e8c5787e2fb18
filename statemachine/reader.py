"""Read-only access to the state, from another process or from the writer's own.

A read view sees the state as committed when it was opened. It pins LMDB pages, so keep it short-lived.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import lmdb

from statemachine.model.records import DiskUsage
from statemachine.queries.read_view import ReadView
from statemachine.recovery.scrub import verify_tables
from statemachine.recovery.snapshot import StateCopy
from statemachine.store.tables import MAP_SIZE_BYTES, State, open_environment
from statemachine.store.version_history import check_state


class StateMissing(Exception):
    """The directory has no state yet: the Raft process must be started first."""


class StateReader:
    """A source of read views and snapshots."""

    def __init__(self, source: Any, *, map_bytes: int = MAP_SIZE_BYTES) -> None:
        """Open the state at a path or in an `lmdb.Environment`. Raise StateMissing if there is none.

        Pass the environment if this process already has it open, but not inside a write transaction.
        """
        self._owned = not isinstance(source, lmdb.Environment)
        self.closed = False
        self._databases: dict[bytes, Any] = {}
        try:
            self._environment = open_environment(source, readonly=True, map_bytes=map_bytes) if self._owned else source
            self._state = State(self._environment)
        except lmdb.Error as error:
            raise StateMissing(f"no Horae state found in {source}; start the node first") from error

    @contextmanager
    def read_view(self) -> Iterator[ReadView]:
        """Open a view of the committed state.

        The active generation is read in the same transaction, because a snapshot install can change it at any time.
        Raise CorruptState if this reader has ever found damage.
        """
        with self._state.recording_damage(), self._environment.begin() as raw:
            transaction = self._state.active(raw)
            try:
                yield ReadView(transaction, transaction.tables)
            finally:
                # An ended transaction keeps its reader slot until it is freed, and waiting coroutines keep their views.
                transaction.raw = None

    def commit_id(self) -> int:
        """Return a number that changes with every commit. It is much cheaper than a view."""
        with self._environment.begin() as raw:
            return int(raw.id())

    def raise_if_damaged(self) -> None:
        """Raise CorruptState if any read so far has found damage."""
        self._state.raise_if_damaged()

    def check_version(self) -> None:
        """Raise UnsupportedVersion if the state may have tables that this build does not know.

        `verify` and `open_snapshot` check this first, or they would report an intact state as corrupt.
        """
        with self._state.recording_damage(), self._environment.begin() as raw:
            transaction = self._state.active(raw)
            check_state(transaction, transaction.tables, "the data directory")

    def verify(self) -> None:
        """Verify every row and table sum in one read transaction, for a stopped node. Raise CorruptState."""
        self.check_version()
        with self._state.recording_damage(), self._environment.begin() as raw:
            verify_tables(self._state.active(raw))

    def open_snapshot(self) -> StateCopy:
        """Open a snapshot of the committed state. The caller must close it."""
        self.check_version()
        return StateCopy(self._environment, self._state)

    def space(self) -> DiskUsage:
        """Return the disk usage of the environment, including the Raft log. Raise CorruptState."""
        environment = self._environment
        with self._state.recording_damage(lmdb.BadValsizeError):  # Only damage gives a listed name an invalid length.
            if not self._databases:
                with environment.begin() as raw:
                    names = list(raw.cursor().iternext(values=False))
                self._databases = {name: environment.open_db(name, create=False) for name in names}
            with environment.begin() as raw:
                stats = {name: raw.stat(database) for name, database in self._databases.items()}
        info, page_bytes = environment.info(), environment.stat()["psize"]
        sizes = {
            name: (stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]) * page_bytes
            for name, stat in stats.items()
        }
        return DiskUsage(
            file_bytes=(info["last_pgno"] + 1) * page_bytes,
            live_bytes=sum(sizes.values()),
            state_bytes=sum(size for name, size in sizes.items() if name.startswith(b"state/")),
            max_bytes=info["map_size"],
        )

    def close(self) -> None:
        """Close the reader, and the environment if the reader opened it."""
        self.closed = True
        if self._owned:
            self._environment.close()
