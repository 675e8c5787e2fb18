"""Scan the ready queue for the teams that have waiting runs, grouped by need (what a run requires of a node).

One apply makes a limited number of seeks. It saves its position in the `rotation` table, and the next apply resumes.
"""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain

from statemachine.model.limits import SCAN_SEEKS_MAX, SCAN_TEAMS_MAX
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import (
    AFTER_SEPARATOR,
    LANE_END,
    LANE_UNMATCHED,
    PINNED_START,
    need_of,
    node_digest,
    queue_of,
)

_NEEDS = b"needs"
"""The key in `rotation` that stores the need at which the scan resumes. Each need's own key stores the next team."""


class QueueScan:
    """One apply's scan of the ready queue. `budget` is the number of seeks left; callers subtract their own too."""

    def __init__(self, ctx: ApplyContext) -> None:
        self._ctx = ctx
        self.budget = SCAN_SEEKS_MAX

    def needs(self) -> Iterator[bytes]:
        """Yield the first `waiting` key of each need (lanes.py), skipping needs that require a tag that no node has."""
        start = self._position(_NEEDS)
        for key, is_candidate in chain(self._needs(start, PINNED_START), self._needs(b"", start)):
            if self.budget <= 0:
                self._save(_NEEDS, need_of(key))
                return
            self.budget -= 1
            if is_candidate:
                yield key

    def pinned_needs(self) -> Iterator[bytes]:
        """Yield the first `waiting` key of each need of node runs, for the members and the workers in this apply.

        Whatever gives a worker room reads it, and so does each renewal. Other workers' queues therefore cost nothing.
        """
        ctx, start = self._ctx, PINNED_START
        while start < LANE_END and (first := ctx.waiting.first_from(start)) is not None:
            for node in (*ctx.nodes, *ctx.workers.loaded):
                need = first[:1] + node_digest(node)
                if (key := ctx.waiting.first_from(need)) is not None and key.startswith(need):
                    yield key
            start = bytes((first[0] + 1,))

    def teams(self, need: bytes) -> Iterator[list[bytes]]:
        """Yield the first key of each team that waits with this need, in batches of SCAN_TEAMS_MAX."""
        start = self._position(need) or need
        batch: list[bytes] = []
        for key in chain(self._teams(start, need + LANE_END), self._teams(need, start)):
            if len(batch) == SCAN_TEAMS_MAX:
                self._save(need, queue_of(key))
                yield batch
                batch = []
            self.budget -= 1
            batch.append(key)
        yield batch

    def _needs(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bool]]:
        while start < end and (key := self._ctx.waiting.first_from(start)) is not None and key < end:
            need = need_of(key)
            candidate = self._next_matched(need) if need[0] & LANE_UNMATCHED else need
            yield key, candidate == need
            start = need + LANE_END if candidate == need else candidate

    def _next_matched(self, need: bytes) -> bytes:
        """Return the key at which the next need with an existing node tag would start, to skip the rest in one seek."""
        digests = self._ctx.topology.tag_digests
        index = bisect_left(digests, need[1:])
        return need[:1] + digests[index] if index < len(digests) else bytes((need[0] + 1,))

    def _teams(self, start: bytes, end: bytes) -> Iterator[bytes]:
        while start < end and (key := self._ctx.waiting.first_from(start)) is not None and key < end:
            yield key
            start = queue_of(key)[:-1] + AFTER_SEPARATOR

    def _position(self, name: bytes) -> bytes:
        return self._ctx.transaction.get(name, db=self._ctx.tables.rotation) or b""

    def _save(self, name: bytes, position: bytes) -> None:
        self._ctx.transaction.put(name, position, db=self._ctx.tables.rotation)
