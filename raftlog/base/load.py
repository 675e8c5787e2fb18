"""The load signal: how long a node's commands take to have an effect on it. Every producer of commands follows it."""

from collections import deque
from math import ceil
from typing import Final, NamedTuple

TARGET_LAG_S: Final = 0.5
"""Lag at which the node's own work is down to one batch in flight."""
BATCHES_MAX: Final = 6
"""Batches in flight without load: enough to fill the pipeline, few enough for batches to form."""


class Load(NamedTuple):
    """The latest measurements of one node, in seconds."""

    commit_s: float = 0.0
    """Time from sending the last answered proposal to its result. It changes only when the node proposes."""
    apply_lag_s: float = 0.0
    """Time by which this replica trails the leader. Results come from the leader, so `commit_s` does not show it."""
    extra_delay_s: float = 0.0
    """The delay that slow disks and links explain. Sending less would not shorten it."""

    @property
    def lag_s(self) -> float:
        """The time that a command spends behind others."""
        return max(self.commit_s + self.apply_lag_s - self.extra_delay_s, 0.0)

    def batches(self, target_s: float = TARGET_LAG_S) -> int:
        """Return how many batches a producer may have in flight: from BATCHES_MAX down to 1 at a lag of `target_s`."""
        lag_s = self.lag_s
        return BATCHES_MAX if lag_s * BATCHES_MAX <= target_s else ceil(target_s / lag_s)


class ApplyLag:
    """A meter for the age of the oldest entry that a node knows to be committed and has not applied."""

    MARKS_MAX: Final = 4_096

    def __init__(self) -> None:
        self._marks: deque[tuple[int, float]] = deque()
        """Commit indexes, each with the monotonic time at which this node learned of it."""

    def on_commit_index(self, index: int, now_s: float) -> None:
        marks = self._marks
        if not marks or index > marks[-1][0]:
            marks.append((index, now_s if len(marks) < self.MARKS_MAX else marks.pop()[1]))

    def seconds(self, applied_index: int, now_s: float) -> float:
        marks = self._marks
        while marks and marks[0][0] <= applied_index:
            marks.popleft()
        return now_s - marks[0][1] if marks else 0.0
