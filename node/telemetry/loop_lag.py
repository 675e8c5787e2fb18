"""Measure event loop lag, which delays every task, including session renewal."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

SAMPLE_EVERY_S = 0.05
KEEP_S = 15.0
"""The worst lag is kept for one to two times this long, so a 15 s scrape interval misses no spike."""


class LoopLag:
    """Event loop lag monitor. `worst_s` is the maximum over the last 15 to 30 seconds."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._current_s = self._previous_s = 0.0
        self._rotate_s = monotonic() + KEEP_S

    @property
    def worst_s(self) -> float:
        return max(self._current_s, self._previous_s)

    def observe(self, lag_s: float) -> None:
        now_s = self._monotonic()
        if now_s >= self._rotate_s:
            self._previous_s, self._current_s = self._current_s, 0.0
            self._rotate_s = now_s + KEEP_S
        self._current_s = max(self._current_s, lag_s)

    async def run(self) -> None:
        while True:
            slept_from_s = self._monotonic()
            await asyncio.sleep(SAMPLE_EVERY_S)
            self.observe(self._monotonic() - slept_from_s - SAMPLE_EVERY_S)
