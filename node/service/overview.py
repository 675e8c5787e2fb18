"""The overview service: counts, time series and the load forecast."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace
from functools import lru_cache

from node.interface import Consistency, Forecast, IntervalView, OverviewView, Period, Read
from node.interface.overview import FORECAST_STEP_MS
from node.service.core.base import BaseService, Dependencies
from node.service.core.forecast import forecast_of
from statemachine.history.activity import Interval
from statemachine.model.activity import LAST_DAY, LAST_HOUR, combined, percentile_ms

RESOLUTIONS = {"1h": LAST_HOUR, "24h": LAST_DAY}
FORECAST_MINUTES = 24 * 60
FORECASTS_KEPT_MAX = 256
REUSE_FACTOR = 50
"""A forecast is reused for this many times as long as it took, so refreshing it costs at most 2% of a core."""
REUSE_MINUTES_MAX = 10


@dataclass
class _Cached:
    """The latest forecast for a team. Requests that arrive while it is computed wait for the lock."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    forecast: Forecast | None = None
    reuse: range = range(0)
    """The wall times, in milliseconds, at which it can be reused."""


class Overview(BaseService):
    """Implements OverviewService."""

    def __init__(self, deps: Dependencies) -> None:
        super().__init__(deps)
        self._cached = lru_cache(FORECASTS_KEPT_MAX)(lambda team: _Cached())

    async def get(
        self, *, team: str | None = None, period: Period = "1h", consistency: Consistency = "linearizable"
    ) -> OverviewView:
        resolution = RESOLUTIONS[period]
        with await self._reads.open(consistency) as (view, read):
            now_ms = self._clock.wall_ms()
            series = view.activity(resolution, team, now_ms)
            return OverviewView(
                jobs=view.counters().jobs if team is None else view.team_use(team).jobs,
                jobs_by_health=view.job_index().health_counts(team),
                queued=view.queued_runs(team, now_ms),
                step_ms=resolution.step_ms,
                intervals=[_view_of(interval) for interval in series],
                total=_view_of(_total_of(series)),
                read=read,
            )

    async def forecast(
        self, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[Forecast, Read]:
        index, cached = await self._reads.read_index(consistency), self._cached(team)
        async with cached.lock, self._reads.scan_at(index) as (view, read):
            now_ms = self._clock.wall_ms()
            start_ms = now_ms - now_ms % FORECAST_STEP_MS + FORECAST_STEP_MS
            if cached.forecast is None or now_ms not in cached.reuse:
                cached.forecast = await forecast_of(view, team, start_ms, FORECAST_MINUTES + REUSE_MINUTES_MAX)
                reuse_ms = min((self._clock.wall_ms() - now_ms) * REUSE_FACTOR, REUSE_MINUTES_MAX * FORECAST_STEP_MS)
                cached.reuse = range(now_ms, now_ms + reuse_ms)
            forecast = cached.forecast
        passed = (start_ms - forecast.start_ms) // FORECAST_STEP_MS
        return replace(forecast, start_ms=start_ms, runs=forecast.runs[passed : passed + FORECAST_MINUTES]), read


def _total_of(series: list[Interval]) -> Interval:
    measured = [interval.activity for interval in series if interval.activity is not None]
    queued = max((interval.queued for interval in series if interval.queued is not None), default=None)
    return Interval(series[0].start_ms, combined(measured) if measured else None, queued)


def _view_of(interval: Interval) -> IntervalView:
    if (activity := interval.activity) is None:
        return IntervalView(start_ms=interval.start_ms)
    return IntervalView(
        start_ms=interval.start_ms,
        succeeded=activity.succeeded,
        dead=activity.dead,
        retried=activity.retried,
        skipped=activity.skipped,
        cancelled=activity.cancelled,
        start_delay_p50_ms=percentile_ms(activity.delays, 50),
        start_delay_p99_ms=percentile_ms(activity.delays, 99),
        queued_max=interval.queued,
    )
