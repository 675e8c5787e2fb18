"""The queue of rows that were read from the `due` or `timers` index, and the pace of reading and proposing them.

Rows are sorted by team in memory. An index per team would avoid reading past a backlog, but cost a write per tick.
"""

import heapq

from executor.base.fair_queue import FairQueue
from raftlog.base.load import Load
from statemachine.queries.due_index import DueTick
from statemachine.queries.read_view import TimerDue

SETTLE_MS = 2_000
"""Time, beyond its known lag, for which the local replica may still show a fired tick or a released timer."""
RETRY_MS = 250
"""Delay before a rejected or failed proposal is read again."""
FIRE_RECORDS_MAX = 256
"""Maximum runs and skips in one Fire command, and timers that one step releases."""
SCAN_ROWS_MAX = 4_096
"""Rows of an index that one step reads."""
REREAD_ROWS_PER_MS = 25
REREAD_DELAY_MAX_MS = 2_000
"""A long scan delays the next one in proportion, so that rereading a backlog does not crowd out firing it."""
TEAM_TICKS_MAX = 50_000
"""Rows queued per team. The rest stay in the index until a later scan."""
TURN_COST = 64
"""Work done for one team before the next team's turn, measured in runs created."""


def settle_ms(load: Load) -> int:
    """Return the time after a command's result for which the local replica may not show it."""
    return SETTLE_MS + round(load.apply_lag_s * 1000)


class DueQueue[Row: (DueTick, TimerDue)]:
    """Per-team queues of due ticks or timers, so that one team's backlog does not delay another team.

    Teams take turns, and the earliest tick comes first within a team. Ticks of one instant are in order of job id.
    """

    def __init__(self) -> None:
        self._turns: FairQueue[str, list[tuple[int, str, Row]]] = FairQueue(TURN_COST)
        """The heap of each team, once for every tick in it."""
        self._queued: set[Row] = set()
        self.has_overflowed = False
        self.charge = self._turns.charge

    def __len__(self) -> int:
        return len(self._queued)

    def add(self, tick: Row) -> None:
        """Queue a tick, ignoring duplicates. If the team's queue is full, drop the tick unless it is the earliest."""
        if tick in self._queued:
            return
        turns = self._turns.flows.get(tick.team)
        heap = turns[0] if turns else []
        if len(heap) < TEAM_TICKS_MAX:
            self._turns.push(tick.team, heap)
        else:
            self.has_overflowed = True
            if tick[0] >= heap[0][0]:
                return
            self._queued.remove(heap.pop()[2])
        heapq.heappush(heap, (tick[0], tick[2], tick))
        self._queued.add(tick)

    def pop(self) -> Row:
        """Remove the next tick of the team whose turn it is. The caller must `charge` its cost."""
        tick = heapq.heappop(self._turns.pop(0))[2]
        self._queued.remove(tick)
        return tick


class TickQueue(DueQueue[DueTick]):
    """A queue whose teams take turns only when time is short.

    Until then, ticks are in order of time and job id, like most of the rows that a Fire writes. In the order of 200
    teams' turns, or of the index, each tick would rewrite pages of its own.
    """

    def __init__(self) -> None:
        super().__init__()
        self._in_order: list[tuple[int, str, DueTick]] = []
        """A heap of all queued ticks, and of some that have left in their team's turn."""

    def add(self, tick: DueTick) -> None:
        if tick in self._queued:
            return
        super().add(tick)
        heapq.heappush(self._in_order, (tick.due_ms, tick.job_id, tick))
        if len(self._in_order) > 2 * len(self._queued) + SCAN_ROWS_MAX:
            self._in_order = sorted((one.due_ms, one.job_id, one) for one in self._queued)

    def earliest(self) -> DueTick:
        """Return the first tick in order. The queue must not be empty."""
        while (tick := self._in_order[0][2]) not in self._queued:
            heapq.heappop(self._in_order)
        return tick

    def take(self, urgent_until_ms: int) -> DueTick:
        """Remove the earliest tick, unless it is due by `urgent_until_ms`. In that case, `pop` one."""
        tick = self.earliest()
        if tick.due_ms <= urgent_until_ms:
            return self.pop()
        heapq.heappop(self._in_order)
        heap = self._turns.flows[tick.team][0]
        self._turns.discard(tick.team, heap)
        heapq.heappop(heap)
        self._queued.remove(tick)
        return tick
