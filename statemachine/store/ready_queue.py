"""The ready queue: runs that wait for a session with capacity.

Most runs are queued and dispatched in the same apply, so new keys stay in memory and only the remainder is written to
`waiting`.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Any

from statemachine.protocol.codec import decode_depth, encode
from statemachine.store.keys import LANE_END, UNMATCHED_START, queue_of
from statemachine.store.tables import DEPTH_KEY, Tables

PRIORITIES = 10


class WaitingQueue:
    """One apply's view of the `waiting` table and its depth per priority."""

    def __init__(self, transaction: Any, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self._depth = read_depth(transaction, tables)
        self._depth_before = list(self._depth)
        self._stored = sum(self._depth)
        self._fresh: list[bytes] = []
        self._cursor: Any = None

    def __len__(self) -> int:
        return self._stored + len(self._fresh)

    def new_queues(self) -> Iterator[bytes]:
        """Yield one key for each need and team that gained a run in this apply, unless it waits for a missing tag."""
        index, end = 0, bisect_left(self._fresh, UNMATCHED_START)
        while index < end:
            yield self._fresh[index]
            index = bisect_left(self._fresh, queue_of(self._fresh[index]) + LANE_END)

    def add(self, key: bytes, priority: int) -> None:
        insort(self._fresh, key)
        self._depth[priority] += 1

    def holds(self, key: bytes) -> bool:
        """Return whether the queue has this key."""
        index = bisect_left(self._fresh, key)
        if index < len(self._fresh) and self._fresh[index] == key:
            return True
        return self._transaction.get(key, db=self._tables.waiting) is not None

    def restore(self, key: bytes, priority: int) -> None:
        """Put a missing key back into `waiting`, and increment the queue depth unless it still counts that key."""
        if self._transaction.stat(self._tables.waiting)["entries"] >= self._stored:
            self._stored += 1
            self._depth[priority] += 1
        self._transaction.put(key, b"", db=self._tables.waiting)

    def remove(self, key: bytes, priority: int) -> None:
        """Remove a key, which must be present."""
        self._depth[priority] -= 1
        index = bisect_left(self._fresh, key)
        if index < len(self._fresh) and self._fresh[index] == key:
            del self._fresh[index]
            return
        found = self._transaction.delete(key, db=self._tables.waiting)
        assert found, "a queued run must be in the ready queue"
        self._stored -= 1

    def discard(self, key: bytes) -> None:
        """Remove a row if it is present, without reading its run."""
        if self.holds(key):
            self.remove(key, PRIORITIES - 1 - key[len(queue_of(key))])

    def first_from(self, key: bytes) -> bytes | None:
        """Return the first key at or after `key`, in memory or stored."""
        index = bisect_left(self._fresh, key)
        fresh = self._fresh[index] if index < len(self._fresh) else None
        stored = self._first_stored(key) if self._stored else None
        if fresh is None or stored is None:
            return fresh or stored
        return min(fresh, stored)

    def flush(self) -> None:
        """Write the undispatched keys and the depth."""
        for key in self._fresh:
            self._transaction.put(key, b"", db=self._tables.waiting)
        if self._depth != self._depth_before:
            self._transaction.put(DEPTH_KEY, encode(self._depth), db=self._tables.meta)

    def _first_stored(self, key: bytes) -> bytes | None:
        if self._cursor is None:
            self._cursor = self._transaction.cursor(db=self._tables.waiting)
        return self._cursor.key() if self._cursor.set_range(key) else None


def read_depth(transaction: Any, tables: Tables) -> list[int]:
    """Return the number of waiting runs, indexed by priority."""
    value = transaction.get(DEPTH_KEY, db=tables.meta)
    return [0] * PRIORITIES if value is None else decode_depth(value)
