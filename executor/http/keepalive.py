"""How long an idle connection may be reused.

An attempt fails if the server closes a connection just as it is reused, and servers do not announce their idle timeout.
The limit is therefore very short, until a busy server has been seen to keep an idle connection much longer.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Hashable

from executor.http.connection import Connection

KEEPALIVE_S = 0.25
"""Well below any server's idle timeout."""
PROVEN_KEEPALIVE_S = 1.5
"""The limit after a successful probe. It keeps connections open between the bursts of consecutive seconds."""
PROBE_S = 3.0
"""Time for which the server must keep an idle connection open."""
PROBE_CONNECTIONS_MIN = 16
"""Idle connections to a server at which it is probed. A probe would block a server that handles one at a time."""
RESULT_KEPT_S = 600.0
RESULTS_MAX = 1024


class KeepaliveLimits:
    """The idle limit of each connection pool. One probe runs at a time."""

    def __init__(self) -> None:
        self._results: OrderedDict[Hashable, tuple[float, float]] = OrderedDict()
        """The limit and the time at which it expires, by pool."""
        self._probe: tuple[Connection, asyncio.TimerHandle] | None = None

    def limit_s(self, pool: Hashable, now_s: float) -> float:
        result = self._results.get(pool)
        return result[0] if result is not None and now_s < result[1] else KEEPALIVE_S

    def needs_probe(self, pool: Hashable, idle_count: int, now_s: float) -> bool:
        is_known = pool in self._results and now_s < self._results[pool][1]
        return self._probe is None and idle_count >= PROBE_CONNECTIONS_MIN and not is_known

    def probe(self, pool: Hashable, connection: Connection) -> None:
        """Take over an idle connection, and close it after PROBE_S unless the server has."""
        self._probe = connection, asyncio.get_running_loop().call_later(PROBE_S, self._end_probe, pool, connection)

    def forget(self, pool: Hashable) -> None:
        """Return to the short limit, because a request failed and the server may have changed."""
        self._results.pop(pool, None)

    def close(self) -> None:
        if self._probe is not None:
            (connection, timer), self._probe = self._probe, None
            timer.cancel()
            connection.close()

    def _end_probe(self, pool: Hashable, connection: Connection) -> None:
        limit_s = PROVEN_KEEPALIVE_S if connection.is_open else KEEPALIVE_S
        self.close()
        self._results[pool] = limit_s, asyncio.get_running_loop().time() + RESULT_KEPT_S
        self._results.move_to_end(pool)
        if len(self._results) > RESULTS_MAX:
            self._results.popitem(last=False)
