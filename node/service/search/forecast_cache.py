"""Reuse a forecast that was expensive, and refresh it in the background."""

import asyncio
import logging
from dataclasses import dataclass, replace
from functools import lru_cache

from node.base.tasks import Tasks
from node.interface.jobs import FORECAST_STEP_MS, Forecast
from node.interface.paging import Consistency, Read
from node.service.core.base import BaseService, Dependencies
from node.service.search.forecast import forecast_of

FORECAST_MINUTES = 24 * 60
FORECASTS_KEPT_MAX = 256
REUSE_FACTOR = 50
"""A forecast is refreshed after this many times as long as it took, so it costs at most 2% of a core."""
REUSE_MINUTES_MAX = 10
SLOW_MS = 200
"""If a forecast took this long, a request gets the previous one instead of waiting for the refresh."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class _Computed:
    forecast: Forecast
    at_ms: int
    took_ms: int

    def is_fresh(self, now_ms: int) -> bool:
        return self._is_recent(now_ms) and now_ms - self.at_ms < self.took_ms * REUSE_FACTOR

    def is_usable(self, now_ms: int) -> bool:
        return self.is_fresh(now_ms) or (self._is_recent(now_ms) and self.took_ms >= SLOW_MS)

    def _is_recent(self, now_ms: int) -> bool:
        return 0 <= now_ms - self.at_ms < REUSE_MINUTES_MAX * FORECAST_STEP_MS


@dataclass(slots=True)
class _Entry:
    latest: _Computed | None = None
    refresh: asyncio.Task[_Computed] | None = None


class Forecasts(BaseService):
    """The forecasts of each team and, under None, of the whole cluster."""

    def __init__(self, deps: Dependencies) -> None:
        super().__init__(deps)
        self._entry_of = lru_cache(FORECASTS_KEPT_MAX)(lambda team: _Entry())
        self._tasks = Tasks()

    async def get(self, team: str | None, consistency: Consistency) -> tuple[Forecast, Read]:
        """Return the scheduled starts of the next 24 hours."""
        index = await self._reads.read_index(consistency)
        computed = await self._usable(team, index)
        start_ms = _next_minute_ms(self._clock.wall_ms())
        passed = max(start_ms - computed.forecast.start_ms, 0) // FORECAST_STEP_MS
        runs = computed.forecast.runs[passed : passed + FORECAST_MINUTES]
        with self._reads.open_at(index) as (_, read):
            return replace(computed.forecast, start_ms=start_ms, runs=runs), read

    async def _usable(self, team: str | None, index: int) -> _Computed:
        entry = self._entry_of(team)
        latest = entry.latest
        now_ms = self._clock.wall_ms()
        if latest is not None and latest.is_fresh(now_ms):
            return latest
        if entry.refresh is None or entry.refresh.done():
            entry.refresh = self._tasks.spawn(self._compute(entry, team, index))
            entry.refresh.add_done_callback(_log_failure)
        if latest is not None and latest.is_usable(now_ms):
            return latest
        return await asyncio.shield(entry.refresh)  # If the client gives up, its next request has the result.

    async def _compute(self, entry: _Entry, team: str | None, index: int) -> _Computed:
        async with self._reads.scan_at(index) as (view, _):
            at_ms = self._clock.wall_ms()
            forecast = await forecast_of(view, team, _next_minute_ms(at_ms), FORECAST_MINUTES + REUSE_MINUTES_MAX)
        entry.latest = _Computed(forecast=forecast, at_ms=at_ms, took_ms=self._clock.wall_ms() - at_ms)
        return entry.latest


def _next_minute_ms(now_ms: int) -> int:
    return now_ms - now_ms % FORECAST_STEP_MS + FORECAST_STEP_MS


def _log_failure(refresh: asyncio.Task[_Computed]) -> None:
    """No request may be waiting for this refresh. A failure that lasts reaches the first one that is."""
    if not refresh.cancelled() and (error := refresh.exception()) is not None:
        logger.info("failed to compute the forecast: %r", error)
