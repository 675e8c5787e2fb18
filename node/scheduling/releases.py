"""Release the due timers of this node's buckets. Performs no I/O.

A timer is read once, and then waits for its team's turn. The index is read from its start again, less often the longer
it is, to find the timers that were added in the past or have to be tried again.
"""

from collections.abc import Container
from dataclasses import dataclass

from node.base.proposals import BATCH_EVERY_MS
from node.scheduling.due_queue import (
    FIRE_RECORDS_MAX,
    REREAD_DELAY_MAX_MS,
    REREAD_ROWS_PER_MS,
    RETRY_MS,
    SCAN_ROWS_MAX,
    DueQueue,
    settle_ms,
)
from raftlog.base.load import BATCHES_MAX, Load
from statemachine.protocol.commands import Release
from statemachine.queries.due_index import DuePlace
from statemachine.queries.read_view import ReadView, TimerDue
from statemachine.store.keys import job_id_of

TIMER_AHEAD_MS = 2 * BATCH_EVERY_MS
"""Timers due within this time are read early, so that the loop can wake exactly when one is due."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ReleaseResult:
    """The result of a Release. `resolved` is False if the run may still need releasing."""

    run_id: str
    token: int
    resolved: bool


class Releases:
    """One node's timers. At most `in_flight_max` Release commands are without a result. Times are wall milliseconds."""

    def __init__(self, in_flight_max: int) -> None:
        self._in_flight_max = in_flight_max
        self.expires_leases = True
        """False while targets may not have been able to report. The caller sets it before each step."""
        self.releases_ticks = True
        """False in a cluster pause. Only its end shows whether a tick is missed, or displaces an overdue run."""
        self._queue = DueQueue[TimerDue]()
        self._read_to: DuePlace | None = None
        self._rows_read = 0
        self._read_all_ms: int | None = None
        """The time at which the current pass over the index reached the present."""
        self._in_flight: dict[tuple[str, int], TimerDue] = {}
        self._released: dict[int, dict[TimerDue, int]] = {}
        """The released timers by their time, each with the time until which this replica may still show it."""
        self._rejected: dict[TimerDue, int] = {}
        """The timers whose last Release was rejected or failed, and when to try again."""

    def on_result(self, now_ms: int, result: ReleaseResult, load: Load) -> None:
        timer = self._in_flight.pop((result.run_id, result.token))
        if result.resolved:
            self._rejected.pop(timer, None)
            self._released.setdefault(timer.at_ms, {})[timer] = now_ms + settle_ms(load)
        else:
            self._rejected[timer] = now_ms + RETRY_MS

    def on_added(self, at_ms: int) -> None:
        """Note a new timer. An update may have rescheduled a run that was just released, under the same token."""
        self._released.pop(at_ms, None)

    def on_clock_set_back(self) -> None:
        self._queue, self._read_to, self._read_all_ms = DueQueue[TimerDue](), None, None
        self._released, self._rejected = {}, dict.fromkeys(self._rejected, 0)

    def step(
        self, now_ms: int, view: ReadView, owned: Container[int], catching_up: Container[str], load: Load
    ) -> tuple[list[Release], int | None]:
        """Return the commands to propose, and the time at which another step is needed.

        A job's runs must start in order, so its timers are held back while an earlier release has failed, or while it
        is `catching_up`: a Fire for its earlier ticks is in flight.
        """
        if not owned:
            return [], None
        delay_ms = min(self._rows_read // REREAD_ROWS_PER_MS * BATCHES_MAX // load.batches(), REREAD_DELAY_MAX_MS)
        if self._read_all_ms is not None and not self._read_all_ms <= now_ms < self._read_all_ms + delay_ms:
            self._start_pass(now_ms, view, owned)
        wake_ms = self._read(now_ms, view, owned)
        size = FIRE_RECORDS_MAX  # A Release is short but costly, so bytes do not limit its entry.
        limit = min(load.batches() * size, self._in_flight_max)
        first_rejected = {job_id_of(timer.run_id): timer for timer in sorted(self._rejected, reverse=True)}
        releases: list[Release] = []
        while self._queue and len(releases) < size and len(self._in_flight) < limit:
            timer = self._queue.pop()
            self._queue.charge(timer.team, 1)
            job_id, key = job_id_of(timer.run_id), (timer.run_id, timer.token)
            is_held_back = job_id in catching_up or first_rejected.get(job_id, timer) < timer or key in self._in_flight
            if not is_held_back and self._handles(timer) and timer.bucket in owned and view.has_timer(timer):
                self._in_flight[key] = timer
                releases.append(Release(now_ms=now_ms, run_id=timer.run_id, token=timer.token))
        return releases, now_ms if self._queue and len(self._in_flight) < limit else wake_ms

    def _handles(self, timer: TimerDue) -> bool:
        if timer.kind == "lease":
            return self.expires_leases
        return timer.kind == "retry" or self.releases_ticks

    def _start_pass(self, now_ms: int, view: ReadView, owned: Container[int]) -> None:
        self._read_to, self._rows_read, self._read_all_ms = None, 0, None
        self._rejected = {
            one: at_ms for one, at_ms in self._rejected.items() if one.bucket in owned and view.has_timer(one)
        }
        while self._released and max(self._released[at_ms := next(iter(self._released))].values()) <= now_ms:
            del self._released[at_ms]

    def _read(self, now_ms: int, view: ReadView, owned: Container[int]) -> int | None:
        """Queue this node's timers from the next rows. Return the time at which there is more to read, if known."""
        wake_ms = None
        for rows, timer in enumerate(view.timers_until(now_ms + TIMER_AHEAD_MS, after=self._read_to)):
            if timer.at_ms > now_ms:
                wake_ms = timer.at_ms
                if timer.bucket in owned or rows >= FIRE_RECORDS_MAX:
                    break
            elif rows == SCAN_ROWS_MAX:
                return now_ms
            else:
                self._read_to, self._rows_read = timer[:3], self._rows_read + 1
                if timer.bucket in owned and self._is_waiting(now_ms, timer):
                    self._queue.add(timer)
        else:
            wake_ms = None
        self._read_all_ms = self._read_all_ms or now_ms
        return wake_ms

    def _is_waiting(self, now_ms: int, timer: TimerDue) -> bool:
        until_ms = self._rejected.get(timer) or self._released.get(timer.at_ms, {}).get(timer, 0)
        return until_ms <= now_ms and (timer.run_id, timer.token) not in self._in_flight
