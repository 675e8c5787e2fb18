"""The queue of rows that were read from the `due` or `timers` index, and the pace of reading and proposing them.

Rows are sorted by team in memory. An index per team would avoid reading past a backlog, but cost a write per tick.
"""

import heapq
from collections import defaultdict
from math import inf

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
FEW_TICKS_MAX = 16
"""Queued rows up to which a team does not wait for the order on disk."""
LATE_AFTER_MS = 5_000
"""Age from which a tick is late. It is longer than a failover."""
SORT_EVERY_MS = 1_000
"""Further age that a tick may reach before the punctual ones are sorted again."""
SORTED_MAX = 2_048
"""Ticks that one step sorts. A whole burst would stall the node for long enough to risk its lease."""
LATE_EVERY = 8
"""While punctual ticks wait, one in this many is a late one, so that overload cannot hold those back for ever."""
PROMOTED_MAX = 256
"""Ticks that become urgent at a time, so that a whole burst does not lengthen one step."""


def settle_ms(load: Load) -> int:
    """Return the time after a command's result for which the local replica may not show it."""
    return SETTLE_MS + round(load.apply_lag_s * 1000)


type _Heap[Row] = list[tuple[int, str, Row]]
"""The rows of one team by time and ID, which is their order on disk. Heaps compare by their first rows."""


class _Slices[Row: (DueTick, TimerDue)]:
    """The teams that have many rows. Their rows are merged into the order on disk, one *slice* after another.

    A team's part of a slice is TURN_COST times the number of teams. Two teams thus alternate after 128 ticks, while the
    burst of 200 teams is a single slice. Short turns for so many would give each tick pages of its own to rewrite.
    """

    def __init__(self) -> None:
        self.teams: set[str] = set()
        self.is_sorted = True
        """False once a row was added at the front of a team's heap."""
        self._current: list[_Heap[Row]] = []
        self._following: list[_Heap[Row]] = []
        """The teams that have had their part of the current slice."""
        self._spent: defaultdict[str, float] = defaultdict(float)

    def add(self, team: str, heap: _Heap[Row]) -> None:
        """Let a team join the current slice, until its heap is empty."""
        self.teams.add(team)
        heapq.heappush(self._current, heap)

    def pop(self) -> Row:
        """Remove the next row from its team's heap."""
        heap = self._first_heap()
        row = heapq.heappop(heap)[2]
        if heap:
            heapq.heapreplace(self._current, heap)
        else:
            heapq.heappop(self._current)
            self.teams.remove(row.team)
        if not self.teams:
            self._spent.clear()
        return row

    def charge(self, team: str, cost: float) -> None:
        self._spent[team] += cost

    def _first_heap(self) -> _Heap[Row]:
        while True:
            if not self._current:
                self._current, self._following, self.is_sorted = self._following, [], False
                self._spent.clear()
            if not self.is_sorted:
                heapq.heapify(self._current)
                self.is_sorted = True
            heap = self._current[0]
            if self._spent[heap[0][2].team] < TURN_COST * len(self.teams):
                return heap
            self._following.append(heapq.heappop(self._current))


class DueQueue[Row: (DueTick, TimerDue)]:
    """Per-team queues of due ticks or timers, so that one team's backlog does not delay another team.

    Each team with few rows has a turn of its own. All other teams have one turn together, in which they share slices.
    The earliest row comes first within a team.
    """

    def __init__(self) -> None:
        self._heaps: dict[str, _Heap[Row]] = {}
        self._turns: FairQueue[str | None, str | None] = FairQueue(TURN_COST)
        """The flow of each row: its team, or None for the slices."""
        self._slices: _Slices[Row] = _Slices()
        self._popped_flow: str | None = None
        self.holds_slices = False
        """True while only the teams with few rows may go on."""
        self.queued: set[Row] = set()
        self.has_overflowed = False

    def __len__(self) -> int:
        return len(self.queued)

    def has_row_before(self, at_ms: int) -> bool:
        return any(heap[0][0] < at_ms for heap in self._heaps.values())

    def add(self, tick: Row) -> None:
        """Queue a tick, ignoring duplicates. If the team's queue is full, drop the tick unless it is the earliest."""
        if tick in self.queued:
            return
        heap = self._heaps.setdefault(tick.team, [])
        is_full = len(heap) >= TEAM_TICKS_MAX
        if is_full:
            self.has_overflowed = True
            if tick[0] >= heap[0][0]:
                return
            self.queued.remove(heap.pop()[2])
        heapq.heappush(heap, (tick[0], tick[2], tick))
        self.queued.add(tick)
        if heap[0][2] is tick and tick.team in self._slices.teams:
            self._slices.is_sorted = False
        if not is_full:
            self._add_turn(tick.team, heap)

    def _add_turn(self, team: str, heap: _Heap[Row]) -> None:
        if team in self._slices.teams:
            self._turns.push(None, None)
        elif len(heap) <= FEW_TICKS_MAX:
            self._turns.push(team, team)
        else:
            self._turns.pop_flow(team)
            self._turns.extend(None, [None] * len(heap))
            self._slices.add(team, heap)

    def can_pop(self) -> bool:
        flows = self._turns.flows
        return len(flows) > 1 if self.holds_slices and None in flows else bool(flows)

    def pop(self) -> Row:
        """Remove the next tick. The caller must `charge` its cost."""
        if self.holds_slices:
            self._turns.charge(None, inf)
        flow = self._popped_flow = self._turns.pop(0)
        tick = self._slices.pop() if flow is None else heapq.heappop(self._heaps[flow])[2]
        if not self._heaps[tick.team]:
            del self._heaps[tick.team]
        self.queued.remove(tick)
        return tick

    def charge(self, team: str, cost: float) -> None:
        """Record the cost of the tick that was removed last."""
        self._turns.charge(self._popped_flow, cost)
        if self._popped_flow is None:
            self._slices.charge(team, cost)


class UrgentTicks:
    """The ticks that are due soon or overdue. Those that an outage or a backlog has left give way to the others."""

    def __init__(self) -> None:
        self._late_before_ms = 0
        self._punctual = DueQueue[DueTick]()
        self._late = DueQueue[DueTick]()
        self._taken = 0
        self.charge = self._punctual.charge
        """Charges the queue of the tick that was taken last."""

    def __len__(self) -> int:
        return len(self._punctual.queued) + len(self._late.queued)

    def __contains__(self, tick: DueTick) -> bool:
        return tick in self._punctual.queued or tick in self._late.queued

    @property
    def has_overflowed(self) -> bool:
        return self._punctual.has_overflowed or self._late.has_overflowed

    def forget_overflow(self) -> None:
        self._punctual.has_overflowed = self._late.has_overflowed = False

    def advance(self, now_ms: int) -> None:
        """Move some of the ticks that have become late while they waited. Call this before each step."""
        self._late_before_ms = now_ms - LATE_AFTER_MS
        if self._punctual.has_row_before(self._late_before_ms - SORT_EVERY_MS):
            next_ticks = [self._punctual.pop() for _ in range(min(len(self._punctual), SORTED_MAX))]
            for tick in next_ticks:
                self.add(tick)

    def add(self, tick: DueTick) -> None:
        """Queue a tick that is not queued yet."""
        (self._late if tick.due_ms < self._late_before_ms else self._punctual).add(tick)

    def hold_late(self, *, is_held: bool) -> None:
        """Keep back the late ticks of the teams that have many, or let them go on."""
        self._late.holds_slices = is_held

    def can_pop(self) -> bool:
        return bool(self._punctual.queued) or self._late.can_pop()

    def pop(self) -> DueTick:
        """Remove the next tick. The caller must `charge` its cost."""
        self._taken += 1
        is_late = not self._punctual.queued or (self._taken % LATE_EVERY == 0 and self._late.can_pop())
        queue = self._late if is_late else self._punctual
        self.charge = queue.charge
        return queue.pop()


class TickQueue:
    """The ticks that wait for a Fire. Teams take turns only with their urgent ticks.

    The others are all in order of time and job id, like most of the rows that a Fire writes.

    While there are both kinds, each gets half of the work. If early ticks had turns, the rest of a large team's burst
    would wait for the next burst of every other team. If they had no share, one team's backlog would keep all bursts
    from being fired ahead.
    """

    def __init__(self) -> None:
        self.urgent = UrgentTicks()
        self.urgent_until_ms = 0
        """The time up to which ticks are urgent, which the caller sets before each step."""
        self._early: list[tuple[int, str, DueTick]] = []
        self._is_early: set[DueTick] = set()
        self._early_credit = 0.0
        """The work that early ticks are owed."""
        self._took_early = False

    def __len__(self) -> int:
        return len(self.urgent) + len(self._early)

    @property
    def early_count(self) -> int:
        return len(self._early)

    def add(self, tick: DueTick) -> None:
        """Queue a tick, ignoring duplicates. Past a limit it counts as urgent, so that its team's limit applies."""
        if tick in self._is_early or tick in self.urgent:
            return
        if tick.due_ms > self.urgent_until_ms and len(self._early) < TEAM_TICKS_MAX:
            self._is_early.add(tick)
            heapq.heappush(self._early, (tick.due_ms, tick.job_id, tick))
        else:
            self.urgent.add(tick)

    def can_take(self, until_ms: float) -> bool:
        """Return whether a tick is urgent, or is due by `until_ms`."""
        return self.urgent.can_pop() or self._has_early(until_ms)

    def take(self, until_ms: float) -> DueTick:
        """Remove the next tick of those for which `can_take` holds. The caller must `charge` its cost."""
        self._promote()
        has_early, has_urgent = self._has_early(until_ms), self.urgent.can_pop()
        if not (has_early and has_urgent):
            self._early_credit = 0.0
        self._took_early = has_early and (self._early_credit > 0 or not has_urgent)
        return self._pop_early() if self._took_early else self.urgent.pop()

    def charge(self, team: str, cost: float) -> None:
        """Record the cost of the tick that was taken last."""
        if self._took_early:
            self._early_credit -= cost
        else:
            self._early_credit += min(cost, TURN_COST)
            self.urgent.charge(team, cost)

    def _promote(self) -> None:
        for _ in range(PROMOTED_MAX):
            if not self._has_early(self.urgent_until_ms):
                return
            self.urgent.add(self._pop_early())

    def _has_early(self, until_ms: float) -> bool:
        return bool(self._early) and self._early[0][0] <= until_ms

    def _pop_early(self) -> DueTick:
        tick = heapq.heappop(self._early)[2]
        self._is_early.remove(tick)
        return tick
