"""What rests past its deadline, beside the log's leader: `step(now_s, now_ms, view, events) → Heal`.

Whatever stands in the state and is not over has somebody who ends it, by a time (statemachine/DESIGN.md has the table).
This goes through all of it, again and again, a bounded slice at a time, and suggests what nobody has moved on for so
long that it must be a fault. The state machine judges each suggestion again, so what is wrong here costs an entry of
the log.

Every table has its own place to go on from, so a small one comes round soon however large the others are. What is
ordered by time is also looked at from its beginning, where that rests which is overdue.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from node.base.views import RepairView
from statemachine.model.limits import REPAIR_AFTER_MS, REPAIR_ITEMS_MAX
from statemachine.protocol.commands import Repair, RepairItem, RepairTable

STEP_EVERY_S = 1.0
GRANT_S = 600.0
"""How long a leader leads before it looks: after an outage all is overdue, and whoever it is up to comes first."""
STALLED_S = 60.0
"""A leader that did not look for so long was away itself: it begins anew."""
ROWS_MAX = 100
"""Of a table that one step looks at: some 10 µs each. A million jobs are gone through in three hours."""
RUNS_MAX = 1_000
"""The same of `runs`, most of which are over: some 2 µs each. A hundred million are gone through in 28 hours."""
AGAIN_AFTER_S = 600.0
"""How long what was suggested is not suggested again, whatever became of it."""
SUGGESTED_MAX = 4_096
"""Suggestions that are remembered; while there are so many, there are no more."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RepairFinished:
    """A Heal has got its answer, or none."""


@dataclass(slots=True)
class _Walk:
    """A way through a table, and where it stands. `rows_max` a step; `only_overdue`: no farther than what is."""

    place: RepairTable
    rows_max: int = ROWS_MAX
    only_overdue: bool = False
    last_key: bytes | None = None


def _walks() -> list[_Walk]:
    places: tuple[RepairTable, ...] = ("timers", "deadlines", "due")
    others: tuple[RepairTable, ...] = (
        *("stops", "claims", "parked", "active_by_job", "backfill_runs", "ended_sessions", "jobs"),
    )
    overdue = [_Walk(place, only_overdue=True) for place in places]
    return [*overdue, *(_Walk(place) for place in (*places, *others)), _Walk("runs", RUNS_MAX)]


@dataclass(slots=True)
class Repairer:
    """Call `step` only while this node leads; `step_down` when it does not."""

    walks: list[_Walk] = field(default_factory=_walks)
    _from_s: float | None = None
    """When it begins to look; None: this node does not lead."""
    _last_s: float = 0.0
    _next_s: float = 0.0
    _is_answered: bool = True
    _suggested: dict[RepairItem, float] = field(default_factory=dict)
    """Until when each is not suggested again."""

    def step_down(self) -> None:
        """This node does not lead."""
        self._from_s = None
        self._is_answered = True

    def step(self, now_s: float, now_ms: int, view: RepairView, events: Sequence[RepairFinished] = ()) -> Repair | None:
        """`now_s` is CLOCK_BOOTTIME, `now_ms` the wall clock, for the stamp. One suggestion at a time."""
        if events:
            self._is_answered = True
        if self._from_s is None or now_s - self._last_s > STALLED_S:
            self._from_s = now_s + GRANT_S
        self._last_s = now_s
        if now_s < max(self._from_s, self._next_s) or not self._is_answered:
            return None
        self._next_s = now_s + STEP_EVERY_S
        clock_ms = view.clock_ms()
        items = [] if clock_ms is None else self._look(now_s, clock_ms, view)
        if not items:
            return None
        self._is_answered = False
        return Repair(now_ms=now_ms, items=tuple(items))

    def _look(self, now_s: float, clock_ms: int, view: RepairView) -> list[RepairItem]:
        """The next rows of every table."""
        self._suggested = {item: until_s for item, until_s in self._suggested.items() if now_s < until_s}
        items: list[RepairItem] = []
        for walk in self.walks:
            room = min(SUGGESTED_MAX - len(self._suggested), REPAIR_ITEMS_MAX - len(items))
            if room <= 0:
                break  # the walks behind it wait where they stand
            found = self._walk_on(walk, room, clock_ms, view)
            self._suggested |= dict.fromkeys(found, now_s + AGAIN_AFTER_S)
            items += found
        return items

    def _walk_on(self, walk: _Walk, room: int, clock_ms: int, view: RepairView) -> list[RepairItem]:
        until_ms = clock_ms - REPAIR_AFTER_MS if walk.only_overdue else None
        looked = view.find_stuck(walk.place, walk.last_key, rows_max=walk.rows_max, keys_max=room, until_ms=until_ms)
        walk.last_key = looked.last_key
        found = [RepairItem(place=walk.place, key=key) for key in looked.keys]
        return [item for item in found if item not in self._suggested]
