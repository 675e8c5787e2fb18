"""Per-team queues of due ticks, so that one team's backlog does not delay another team."""

from __future__ import annotations

import heapq
from collections import OrderedDict

from statemachine.queries.read_view import DueTick

TEAM_TICKS_MAX = 50_000
"""Ticks queued per team. The rest stay in the `due` index until a later scan."""
TURN_COST = 64
"""Work done for one team before the next team's turn, measured in runs created."""


class TickQueue:
    """Round-robin between teams; earliest tick first within a team."""

    def __init__(self) -> None:
        self._heaps: OrderedDict[str, list[DueTick]] = OrderedDict()
        self._queued: set[DueTick] = set()
        self._turn_cost = 0.0

    def __len__(self) -> int:
        return len(self._queued)

    def add(self, tick: DueTick) -> None:
        """Queue a tick, ignoring duplicates. If the team's queue is full, drop the tick unless it is the earliest."""
        if tick in self._queued:
            return
        heap = self._heaps.setdefault(tick.team, [])
        if len(heap) >= TEAM_TICKS_MAX:
            if tick.due_ms >= heap[0].due_ms:
                return
            self._queued.remove(heap.pop())
        heapq.heappush(heap, tick)
        self._queued.add(tick)

    def pop(self) -> DueTick:
        """Remove the next tick of the team whose turn it is. The queue must not be empty."""
        team, heap = next(iter(self._heaps.items()))
        tick = heapq.heappop(heap)
        self._queued.remove(tick)
        if not heap:
            del self._heaps[team]
            self._turn_cost = 0.0
        return tick

    def charge(self, team: str, cost: float) -> None:
        """Add the cost of the tick just popped to the team's turn, and end the turn once it reaches TURN_COST."""
        if team in self._heaps:
            self._turn_cost += cost
            if self._turn_cost >= TURN_COST:
                self._heaps.move_to_end(team)
                self._turn_cost = 0.0
