"""The queue of runs that wait for a session with room, as one apply sees it.

Most runs are queued and handed out within one apply. They stay in memory then, and only what is left at its end is
written; `first_from` merges both, so that nobody else has to know.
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
    """Keys of `waiting`, and how many there are by priority. Lives for one apply."""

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
        place, end = 0, bisect_left(self._fresh, UNMATCHED_START)
        while place < end:
            yield self._fresh[place]
            place = bisect_left(self._fresh, queue_of(self._fresh[place]) + LANE_END)

    def add(self, key: bytes, priority: int) -> None:
        insort(self._fresh, key)
        self._depth[priority] += 1

    def holds(self, key: bytes) -> bool:
        """Whether a run waits at exactly this key."""
        place = bisect_left(self._fresh, key)
        if place < len(self._fresh) and self._fresh[place] == key:
            return True
        return self._transaction.get(key, db=self._tables.waiting) is not None

    def restore(self, key: bytes, priority: int) -> None:
        """Put a row back that is missing. It is counted again, unless the counts show that they still have it."""
        if self._transaction.stat(self._tables.waiting)["entries"] >= self._stored:
            self._stored += 1
            self._depth[priority] += 1
        self._transaction.put(key, b"", db=self._tables.waiting)

    def remove(self, key: bytes, priority: int) -> None:
        """Take a run out; it must be in."""
        self._depth[priority] -= 1
        place = bisect_left(self._fresh, key)
        if place < len(self._fresh) and self._fresh[place] == key:
            del self._fresh[place]
            return
        found = self._transaction.delete(key, db=self._tables.waiting)
        assert found, "a queued run must wait"
        self._stored -= 1

    def discard(self, key: bytes) -> None:
        """Remove a row if it is present, without reading its run."""
        if self.holds(key):
            self.remove(key, PRIORITIES - 1 - key[len(queue_of(key))])

    def first_from(self, key: bytes) -> bytes | None:
        """The first waiting key at or after this one."""
        place = bisect_left(self._fresh, key)
        fresh = self._fresh[place] if place < len(self._fresh) else None
        stored = self._first_stored(key) if self._stored else None
        if fresh is None or stored is None:
            return fresh or stored
        return min(fresh, stored)

    def flush(self) -> None:
        """Write what was queued and not handed out, and the counts."""
        for key in self._fresh:
            self._transaction.put(key, b"", db=self._tables.waiting)
        if self._depth != self._depth_before:
            self._transaction.put(DEPTH_KEY, encode(self._depth), db=self._tables.meta)

    def _first_stored(self, key: bytes) -> bytes | None:
        if self._cursor is None:
            self._cursor = self._transaction.cursor(db=self._tables.waiting)
        return self._cursor.key() if self._cursor.set_range(key) else None


def read_depth(transaction: Any, tables: Tables) -> list[int]:
    """How many runs wait, by priority."""
    value = transaction.get(DEPTH_KEY, db=tables.meta)
    return [0] * PRIORITIES if value is None else decode_depth(value)
