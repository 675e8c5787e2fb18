"""Kill orphaned processes and containers, at start-up and then periodically.

The first pass runs before the node opens its session. A new session requeues the runs whose attempts did not survive,
so their processes must be gone by then.
"""

import asyncio
import logging
from collections.abc import Mapping

from executor.base.interface import Executor, ReapingExecutor, Unavailable

REAP_EVERY_S = 15.0
"""Interval between passes. Bounds the lifetime of an orphan and the staleness of executor health."""
REAP_TIMEOUT_S = 5.0
"""Time limit for one cleanup, so that an unresponsive container engine cannot block the node. The executor starts no
attempts until a cleanup succeeds.
"""

logger = logging.getLogger(__name__)


class Reaper:
    """Orphan reaper. `unavailable` maps each target type that cannot run at the moment to the reason."""

    def __init__(self, executors: Mapping[str, Executor]) -> None:
        self._executors = {
            kind: executor for kind, executor in executors.items() if isinstance(executor, ReapingExecutor)
        }
        self._kinds = tuple(executors)
        self.unavailable: dict[str, str] = {}

    async def reap(self) -> None:
        """Run one pass, taking at most REAP_TIMEOUT_S per target type. Executor outages are recorded, not raised."""
        for kind, executor in self._executors.items():
            await self._reap(kind, executor)

    async def run(self) -> None:
        """Reap periodically until cancelled. Return at once if no executor can leave orphans."""
        while self._executors:
            await asyncio.sleep(REAP_EVERY_S)
            await self.reap()

    def up_by_kind(self) -> dict[str, bool]:
        return {kind: kind not in self.unavailable for kind in self._kinds}

    async def _reap(self, kind: str, executor: ReapingExecutor) -> None:
        try:
            async with asyncio.timeout(REAP_TIMEOUT_S):
                ended = await executor.reap()
        except (Unavailable, TimeoutError) as error:
            self._set_unavailable(kind, str(error) or f"no response within {REAP_TIMEOUT_S:g} s")
            return
        if self.unavailable.pop(kind, None) is not None:
            logger.info("%s executor is available again", kind)
        if ended:
            logger.warning("cleaned up %d orphans left by %s attempts", ended, kind)

    def _set_unavailable(self, kind: str, reason: str) -> None:
        if self.unavailable.get(kind) != reason:
            logger.error("%s executor is unavailable: %s", kind, reason)
        self.unavailable[kind] = reason
