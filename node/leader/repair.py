"""The repair scan: finds stuck runs and inconsistent index rows, and proposes repairs. Active on the leader only.

Every unfinished record has a deadline for its next transition (statemachine/DESIGN.md). The scan cycles through the
tables in bounded slices and reports records that are so overdue that a bug must be the cause. The state machine
rechecks each item, so a false positive costs only a log entry.

Each table has its own cursor, so large tables do not delay small ones. Tables ordered by time have a second cursor that
covers only their overdue rows.
"""

from dataclasses import dataclass, field

from statemachine.model.limits import REPAIR_AFTER_MS, REPAIR_ITEMS_MAX
from statemachine.protocol.commands import Repair, RepairItem, RepairTable
from statemachine.queries.read_view import ReadView

STEP_EVERY_S = 1.0
START_DELAY_S = 600.0
"""Delay before a new leader starts scanning. After an outage everything is overdue and must recover normally first."""
STALLED_S = 60.0
"""A leader that did not step for this long has stalled, and waits for the start delay again."""
ROWS_MAX = 100
"""Rows per table and step, at about 10 µs each. Scanning a million jobs takes three hours."""
RUNS_MAX = 1_000
"""Rows of `runs` per step. Most are finished and take about 2 µs. Scanning 100 million takes 28 hours."""
REPEAT_AFTER_S = 600.0
"""Time before the same item is proposed again, whatever the result."""
PROPOSED_MAX = 4_096
"""Maximum number of recently proposed repairs to track. At this limit, no new repairs are proposed."""


@dataclass(slots=True)
class _Cursor:
    """A scan position in one table. With `only_overdue`, the scan returns to the start after the last overdue row."""

    place: RepairTable
    rows_max: int = ROWS_MAX
    only_overdue: bool = False
    last_key: bytes | None = None


def _cursors() -> list[_Cursor]:
    by_time: tuple[RepairTable, ...] = ("timers", "deadlines", "due")
    others: tuple[RepairTable, ...] = (
        *("stops", "claims", "parked", "active_by_job", "backfill_runs", "unfinished_runs"),
        *("ended_sessions", "jobs"),
    )
    overdue = [_Cursor(place, only_overdue=True) for place in by_time]
    return [*overdue, *(_Cursor(place) for place in (*by_time, *others)), _Cursor("runs", RUNS_MAX)]


@dataclass(slots=True)
class Repairer:
    """The repair scan. Call `step` while this node is the leader and `step_down` otherwise."""

    cursors: list[_Cursor] = field(default_factory=_cursors)
    _start_s: float | None = None
    """Time at which scanning starts, or None on a follower."""
    _last_s: float = 0.0
    _next_s: float = 0.0
    _is_idle: bool = True
    _proposed: dict[RepairItem, float] = field(default_factory=dict)
    """Time until which each item is not proposed again."""

    def step_down(self) -> None:
        self._start_s = None
        self._is_idle = True

    def on_result(self) -> None:
        """Record that the proposed repair completed or failed."""
        self._is_idle = True

    def step(self, now_s: float, now_ms: int, view: ReadView, rest_s: float = 0.0) -> Repair | None:
        """Return a repair command, if one is needed and none is in flight.

        `now_s` is CLOCK_BOOTTIME; `now_ms` is the wall clock, for the timestamp. `rest_s` delays the next step.
        """
        if self._start_s is None or now_s - self._last_s > STALLED_S:
            self._start_s = now_s + START_DELAY_S
        self._last_s = now_s
        if now_s < max(self._start_s, self._next_s) or not self._is_idle:
            return None
        self._next_s = now_s + STEP_EVERY_S + rest_s
        clock_ms = view.clock_ms()
        items = [] if clock_ms is None else self._scan(now_s, clock_ms, view)
        if not items:
            return None
        self._is_idle = False
        return Repair(now_ms=now_ms, items=tuple(items))

    def _scan(self, now_s: float, clock_ms: int, view: ReadView) -> list[RepairItem]:
        """Scan the next rows of every table."""
        self._proposed = {item: until_s for item, until_s in self._proposed.items() if now_s < until_s}
        items: list[RepairItem] = []
        for cursor in self.cursors:
            capacity = min(PROPOSED_MAX - len(self._proposed), REPAIR_ITEMS_MAX - len(items))
            if capacity <= 0:
                break  # The remaining cursors keep their positions.
            found = self._scan_table(cursor, capacity, clock_ms, view)
            self._proposed |= dict.fromkeys(found, now_s + REPEAT_AFTER_S)
            items += found
        return items

    def _scan_table(self, cursor: _Cursor, capacity: int, clock_ms: int, view: ReadView) -> list[RepairItem]:
        until_ms = clock_ms - REPAIR_AFTER_MS if cursor.only_overdue else None
        scan = view.find_stuck(
            cursor.place, cursor.last_key, rows_max=cursor.rows_max, keys_max=capacity, until_ms=until_ms
        )
        cursor.last_key = scan.last_key
        found = [RepairItem(table=cursor.place, key=key) for key in scan.keys]
        return [item for item in found if item not in self._proposed]
