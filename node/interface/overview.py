"""Counts, time series and the load forecast, for one team or for all."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from node.interface.paging import Read
from statemachine.model.health import Health
from statemachine.model.records import Run

Period = Literal["1h", "24h"]
FORECAST_STEP_MS = 60_000
OVERVIEW_LISTED_MAX = 10


@dataclass(frozen=True, kw_only=True, slots=True)
class IntervalView:
    """The activity from `start_ms` on. See IntervalResponse for the fields. None means not measured."""

    start_ms: int
    succeeded: int | None = None
    dead: int | None = None
    retried: int | None = None
    skipped: int | None = None
    cancelled: int | None = None
    start_delay_p50_ms: int | None = None
    start_delay_p99_ms: int | None = None
    queued_max: int | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class OverviewView:
    """Current counts and recent activity. See OverviewResponse for the fields."""

    jobs: int
    jobs_by_health: Mapping[Health, int]
    running: int
    has_more_running: bool
    longest_running: Sequence[Run]
    queued: int | None
    dead: int | None
    step_ms: int
    intervals: Sequence[IntervalView]
    total: IntervalView
    read: Read


@dataclass(frozen=True, kw_only=True, slots=True)
class Forecast:
    """The scheduled starts in each minute from `start_ms` on, extrapolated if `jobs_examined` is below `jobs`."""

    start_ms: int
    runs: Sequence[int]
    jobs: int
    jobs_examined: int
