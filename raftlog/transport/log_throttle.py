"""Rate-limited logging, so that a hostile peer cannot fill the disk with warnings."""

import logging
from collections.abc import Callable

LINES_BURST_MAX = 10
LINE_PERIOD_S = 1.0
"""Minimum interval between warnings once the burst allowance is used up. Warnings in between are only counted."""


class ThrottledLog:
    """A token bucket for warnings."""

    def __init__(self, logger: logging.Logger, clock: Callable[[], float]) -> None:
        self._logger = logger
        self._clock = clock
        self._tokens = float(LINES_BURST_MAX)
        self._filled_s = clock()
        self._suppressed = 0

    def warning(self, line: str) -> None:
        self._fill()
        if self._tokens < 1:
            self._suppressed += 1
            return
        self._tokens -= 1
        suffix = f" ({self._suppressed} similar messages suppressed)" if self._suppressed else ""
        self._suppressed = 0
        self._logger.warning("%s%s", line, suffix)

    def _fill(self) -> None:
        now_s = self._clock()
        self._tokens = min(LINES_BURST_MAX, self._tokens + (now_s - self._filled_s) / LINE_PERIOD_S)
        self._filled_s = now_s
