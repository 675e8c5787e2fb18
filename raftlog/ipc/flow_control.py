"""Latency-based flow control for proposal lanes.

The log is processed in order, so one lane's in-flight proposals delay every other lane. The window uses additive
increase and multiplicative decrease (Chiu and Jain, 1989), so nodes that share a leader converge on fair shares without
coordination.
"""

from __future__ import annotations

from typing import Final

GROWTH_BYTES: Final = 8 * 1024
"""Bytes added to the window when a proposal meets the latency target while more commands are queued."""
SHRINK_FACTOR: Final = 0.7


class FlowControlWindow:
    """The number of bytes that a lane may have in flight. `target_s` is the target latency from send to result."""

    def __init__(self, *, target_s: float, bytes_min: int, bytes_max: int) -> None:
        self.bytes = bytes_max // 4
        self._target_s = target_s
        self._bytes_min = bytes_min
        self._bytes_max = bytes_max
        self._shrunk_s = float("-inf")

    def on_result(self, *, sent_s: float, now_s: float, has_backlog: bool) -> None:
        """Adjust the window to a proposal's latency. Proposals sent before the last decrease cannot shrink it again."""
        if now_s - sent_s <= self._target_s:
            if has_backlog:
                self.bytes = min(self.bytes + GROWTH_BYTES, self._bytes_max)
        elif sent_s >= self._shrunk_s:
            self.bytes = max(int(self.bytes * SHRINK_FACTOR), self._bytes_min)
            self._shrunk_s = now_s
