"""A priority queue for claims that mostly have equal ranks, as in a burst. A plain heap would compare each of them."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterator
from typing import Generic, TypeVar

from statemachine.protocol.events import RunClaimed

T = TypeVar("T")
Rank = tuple[int, int, int, bool]


def rank_of(claim: RunClaimed, arrived_due: bool) -> Rank:
    """Return a claim's place in the order of starts: by priority, release time and tick.

    Among equals, a claim that was due when it arrived goes first, because further runs wait for its session slot.
    """
    return -claim.priority, claim.release_ms, claim.due_ms, not arrived_due


class StartQueue(Generic[T]):
    """Items in order of rank, and of arrival within a rank."""

    __slots__ = ("_groups", "_heap", "size")

    def __init__(self) -> None:
        self._groups: dict[Rank, deque[T]] = {}
        self._heap: list[tuple[Rank, deque[T]]] = []
        self.size = 0

    def __iter__(self) -> Iterator[tuple[Rank, T]]:
        """Yield all items. Only those of one rank are in order."""
        return ((rank, item) for rank, group in self._heap for item in group)

    def push(self, rank: Rank, item: T) -> None:
        group = self._groups.get(rank)
        if group is None:
            group = self._groups[rank] = deque()
            heapq.heappush(self._heap, (rank, group))
        group.append(item)
        self.size += 1

    @property
    def first_rank(self) -> Rank:
        return self._heap[0][0]

    def first(self) -> T:
        return self._heap[0][1][0]

    def pop(self) -> T:
        rank, group = self._heap[0]
        if len(group) == 1:
            heapq.heappop(self._heap)
            del self._groups[rank]
        self.size -= 1
        return group.popleft()
