"""Token buckets for rate limits."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable

BURST_S = 2.0
"""A client may send this many seconds' worth of requests in one burst."""
CLIENTS_MAX = 10_000
"""Clients that are tracked. The least recently seen one is evicted and starts again with a full bucket."""


class RateLimit:
    """One token bucket per client, refilled at `per_s` tokens per second. `clock` returns monotonic seconds."""

    def __init__(self, per_s: float, clock: Callable[[], float], burst: float | None = None) -> None:
        self._per_s = per_s
        self._burst = burst or max(per_s * BURST_S, 1.0)
        self._clock = clock
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def wait_s(self, client: str) -> float:
        """Take a token and return 0. If there is none, return the seconds until the next one."""
        now_s = self._clock()
        tokens, at_s = self._buckets.pop(client, (self._burst, now_s))
        tokens = min(self._burst, tokens + (now_s - at_s) * self._per_s)
        wait_s = 0.0 if tokens >= 1 else (1 - tokens) / self._per_s
        self._buckets[client] = (tokens if wait_s else tokens - 1, now_s)
        if len(self._buckets) > CLIENTS_MAX:
            self._buckets.popitem(last=False)
        return wait_s


def loop_time_s() -> float:
    return asyncio.get_running_loop().time()
