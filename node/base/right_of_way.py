"""Let runs go before the work that can wait, such as archiving, a backup, a check or firing a later burst.

That work shares the event loop, the log and often the cores with the runs. A cluster whose runs are late needs all of
its capacity to catch up.
"""

import asyncio
from collections.abc import Callable
from math import inf

from raftlog.base.load import BATCHES_MAX, Load

HOLD_MAX_S = 10.0
"""The longest time for which other work is held. One team could keep the node busy for ever."""
REST_RATIO_MAX = 5
"""Ratio of rest to work while the log is fully loaded."""


class RightOfWay:
    """The pace of one node's other work.

    It is *held* while a burst needs the node. It is then free for as long, so holds take at most half of its time.
    """

    def __init__(self, monotonic: Callable[[], float], load: Callable[[], Load] = Load) -> None:
        self._monotonic = monotonic
        self._load = load
        self._is_free = asyncio.Event()
        self._is_free.set()
        self._held_from_s = -inf
        self._free_until_s = -inf

    @property
    def is_held(self) -> bool:
        return not self._is_free.is_set()

    def update(self, *, is_needed: bool) -> None:
        """Note whether a burst needs the node. The runner calls this in each of its steps."""
        now_s = self._monotonic()
        held_s = now_s - self._held_from_s
        if self.is_held:
            if not is_needed or held_s >= HOLD_MAX_S:
                self._is_free.set()
                self._free_until_s = now_s + held_s
        elif is_needed and now_s >= self._free_until_s:
            self._is_free.clear()
            self._held_from_s = now_s

    async def wait(self) -> None:
        """Return as soon as other work may run. Call this between two small steps of that work."""
        await self._is_free.wait()

    async def rest(self, worked_s: float) -> None:
        """Like `wait`, but first sleep for `rest_s`."""
        await asyncio.sleep(self.rest_s(worked_s))
        await self.wait()

    def rest_s(self, worked_s: float) -> float:
        """Return a rest in proportion to the last step and to the load of the log.

        A scan that reads a few rows each second passes that second, and so becomes up to six times slower.
        """
        busy_share = (BATCHES_MAX - self._load().batches()) / (BATCHES_MAX - 1)
        return worked_s * REST_RATIO_MAX * busy_share
