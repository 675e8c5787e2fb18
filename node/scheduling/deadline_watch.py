"""Propose a Deadline command for each run in this node's buckets whose deadline has passed on the cluster clock.

A claimed run ends only when its node releases it, so the command is repeated periodically to notify that node again.
"""

from collections.abc import Collection

from statemachine.model.records import RunState
from statemachine.protocol.commands import Deadline
from statemachine.queries.read_view import ReadView

REPEAT_AFTER_S = 2.0
IN_FLIGHT_MAX = 256
"""Deadline commands in flight. Thousands of runs may share a deadline."""


class DeadlineWatch:
    """Tracker of expired deadlines. Propose the commands from `step` and call `on_result` for each."""

    def __init__(self) -> None:
        self._in_flight: set[tuple[int, str]] = set()
        self._repeat_at_s: dict[tuple[int, str], float] = {}
        self.expires_leases = True
        """False while targets may not have been able to report. The caller sets it before each step."""

    def step(self, now_s: float, now_ms: int, view: ReadView, owned: Collection[int]) -> list[Deadline]:
        """Return the commands to propose. `now_s` is monotonic; `now_ms` is the wall clock, for timestamps."""
        clock_ms = view.clock_at_ms(now_ms)
        if clock_ms is None or not owned:
            return []
        self._repeat_at_s = {due: until_s for due, until_s in self._repeat_at_s.items() if until_s > now_s}
        proposed: list[Deadline] = []
        for at_ms, bucket, run_id in view.deadlines_until(clock_ms):
            if len(self._in_flight) >= IN_FLIGHT_MAX:
                break
            key = (at_ms, run_id)
            if bucket in owned and key not in self._in_flight and key not in self._repeat_at_s:
                if not self.expires_leases and (run := view.run(run_id)) is not None and run.state is RunState.RUNNING:
                    continue  # Its result may have waited for the election.
                self._in_flight.add(key)
                proposed.append(Deadline(now_ms=now_ms, run_id=run_id, at_ms=at_ms))
        return proposed

    def on_result(self, now_s: float, command: Deadline) -> None:
        """Record that a proposal completed or failed. If the run is unfinished, a later step proposes it again."""
        key = (command.at_ms, command.run_id)
        self._in_flight.discard(key)
        self._repeat_at_s[key] = now_s + REPEAT_AFTER_S
