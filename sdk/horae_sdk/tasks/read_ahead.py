"""Runs of quick tasks that a worker takes before it has a slot, because a poll takes longer than they do."""

import time
from collections import Counter, deque

from horae_sdk.tasks.calls import Assignment

QUICK_S = 0.02
QUICK_RUNS = 8
"""A task is quick once this many of its runs in a row have been."""
SUPPLY_S = 0.2
"""A worker takes ahead as many runs as it has finished in this time."""
RUNS_MAX = 100
WAIT_S_MAX = 0.5


class ReadAhead:
    """The runs that wait in the worker, and the recent durations that say how many it may take."""

    def __init__(self) -> None:
        self.waiting: deque[tuple[Assignment, float]] = deque()
        """Each run with the start of its lease, oldest first."""
        self._streaks: Counter[str] = Counter()
        self._ended_s: deque[float] = deque(maxlen=RUNS_MAX)

    def note_end(self, task: str, took_s: float) -> None:
        if took_s > QUICK_S:
            del self._streaks[task]
            return
        self._streaks[task] += 1
        self._ended_s.append(time.monotonic())

    def poll_fields(self) -> dict[str, object]:
        since_s = time.monotonic() - SUPPLY_S
        room = sum(ended_s > since_s for ended_s in self._ended_s) - len(self.waiting)
        quick = [task for task, streak in self._streaks.items() if streak >= QUICK_RUNS]
        return {"ahead": room, "quick_tasks": quick} if quick and room > 0 else {}

    def take_stuck(self) -> list[Assignment]:
        """Remove the runs that have waited too long, so that another worker can have them."""
        stuck = []
        while self.waiting and self.waiting[0][1] + WAIT_S_MAX <= time.monotonic():
            stuck.append(self.waiting.popleft()[0])
        return stuck
