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
BELATED_EVERY = 8
"""While punctual ticks wait, one in this many is a late one, so that overload cannot hold those back for ever."""
PROMOTED_MAX = 256
"""Ticks that become urgent at a time, so that a whole burst does not lengthen one step."""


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
        self.queued: set[Row] = set()
        self.has_overflowed = False
        self.charge = self._turns.charge

    def __len__(self) -> int:
        return len(self.queued)

    def add(self, tick: Row) -> None:
        """Queue a tick, ignoring duplicates. If the team's queue is full, drop the tick unless it is the earliest."""
        if tick in self.queued:
            return
        turns = self._turns.flows.get(tick.team)
        heap = turns[0] if turns else []
        if len(heap) < TEAM_TICKS_MAX:
            self._turns.push(tick.team, heap)
        else:
            self.has_overflowed = True
            if tick[0] >= heap[0][0]:
                return
            self.queued.remove(heap.pop()[2])
        heapq.heappush(heap, (tick[0], tick[2], tick))
        self.queued.add(tick)

    def pop(self) -> Row:
        """Remove the next tick of the team whose turn it is. The caller must `charge` its cost."""
        tick = heapq.heappop(self._turns.pop(0))[2]
        self.queued.remove(tick)
        return tick


class UrgentTicks:
    """The ticks that are due soon or overdue. Those that an outage has left behind give way to the punctual ones."""

    def __init__(self) -> None:
        self.belated_before_ms = 0
        """The time before which ticks are late, which the caller sets before each step."""
        self._punctual, self._belated = DueQueue[DueTick](), DueQueue[DueTick]()
        self._taken = 0
        self.charge = self._punctual.charge
        """Charges the queue of the tick that was taken last."""

    def __len__(self) -> int:
        return len(self._punctual.queued) + len(self._belated.queued)

    def __contains__(self, tick: DueTick) -> bool:
        return tick in self._punctual.queued or tick in self._belated.queued

    @property
    def has_overflowed(self) -> bool:
        return self._punctual.has_overflowed or self._belated.has_overflowed

    def forget_overflow(self) -> None:
        self._punctual.has_overflowed = self._belated.has_overflowed = False

    def add(self, tick: DueTick) -> None:
        """Queue a tick that is not queued yet."""
        (self._belated if tick.due_ms < self.belated_before_ms else self._punctual).add(tick)

    def pop(self) -> DueTick:
        """Remove the next tick. The caller must `charge` its cost."""
        self._taken += 1
        is_belated = self._belated.queued and (not self._punctual.queued or self._taken % BELATED_EVERY == 0)
        queue = self._belated if is_belated else self._punctual
        self.charge = queue.charge
        return queue.pop()


class TickQueue:
    """The ticks that wait for a Fire. Teams take turns only with their urgent ticks.

    The others are in order of time and job id, like most of the rows that a Fire writes. In the order of 200 teams'
    turns, or of the index, each tick would rewrite pages of its own.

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
        return bool(self.urgent) or self._has_early(until_ms)

    def take(self, until_ms: float) -> DueTick:
        """Remove the next tick of those for which `can_take` holds. The caller must `charge` its cost."""
        self._promote()
        has_early = self._has_early(until_ms)
        if not (has_early and self.urgent):
            self._early_credit = 0.0
        self._took_early = has_early and (self._early_credit > 0 or not self.urgent)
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
