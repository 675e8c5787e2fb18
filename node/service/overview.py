"""The overview service: counts, time series and the load forecast."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from heapq import nsmallest
from itertools import islice
from typing import Literal

from node.archive.selection import bound_at
from node.base.clock import rfc3339
from node.interface.jobs import Forecast, JobView
from node.interface.paging import Consistency, Read
from node.interface.responses import IntervalResponse, UnavailableDestinationResponse
from node.interface.tasks import UnhealthyTaskResponse
from node.policy.pending_reasons import unavailable_destinations
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import in_turns
from node.service.notifications import failures_of
from node.service.search.forecast_cache import Forecasts
from node.service.tasks.descriptions import unhealthy_tasks
from statemachine.history.activity import LAST_DAY, LAST_HOUR, Interval, combined, percentile_ms
from statemachine.model.health import Health
from statemachine.model.records import UNAVAILABLE, Destination, Job, NotificationFailure, Run, RunState
from statemachine.queries.read_view import ReadView
from statemachine.store.destinations import destination_name

RESOLUTIONS = {"1h": LAST_HOUR, "24h": LAST_DAY}
RUNNING_ROWS_MAX = 100_000
RUNNING_LOADED_MAX = 20_000
"""Claims and timers, and due runs among them, that are read to count the running runs."""

Period = Literal["1h", "24h"]
OVERVIEW_LISTED_MAX = 10
UNDELIVERED_ROWS_MAX = 10_000
UNDELIVERED_AGE_MAX_MS = 86_400_000
"""A notification that was dropped longer ago is shown only with its job. Retries are at most an hour apart."""


@dataclass(frozen=True, kw_only=True, slots=True)
class OverviewView:
    """Current counts and recent activity. See OverviewResponse for the fields."""

    jobs: int
    jobs_by_health: Mapping[Health, int]
    unhealthy_tasks: Sequence[UnhealthyTaskResponse]
    running: int
    has_more_running: bool
    longest_running: Sequence[Run]
    queued: int | None
    dead: int
    failing_destinations: Sequence[tuple[Job, NotificationFailure]]
    unavailable_destinations: Sequence[UnavailableDestinationResponse]
    step_ms: int
    intervals: Sequence[IntervalResponse]
    total: IntervalResponse
    read: Read

    def accounts_for(self, item: JobView) -> bool:
        """Return whether a job is failing because of one of the `unavailable_destinations`."""
        listed = {(one.team, one.destination) for one in self.unavailable_destinations}
        is_waiting = item.health == "failing" and item.last_error is not None and item.last_error.reason == UNAVAILABLE
        return is_waiting and (item.job.team, destination_name(item.job)) in listed


class Overview(BaseService):
    """Summaries of one team or, for a `team` of None, of the whole cluster."""

    def __init__(self, deps: Dependencies) -> None:
        super().__init__(deps)
        self._forecasts = Forecasts(deps)

    async def get(
        self, *, team: str | None = None, period: Period = "1h", consistency: Consistency = "linearizable"
    ) -> OverviewView:
        """Return the current counts, and the time series of the last `period`."""
        resolution = RESOLUTIONS[period]
        async with self._reads.scan_at(await self._reads.read_index(consistency)) as (view, read):
            now_ms = self._clock.wall_ms()
            running, has_more_running = await _running(view, team, now_ms)
            longest = nsmallest(OVERVIEW_LISTED_MAX, running, key=running.__getitem__)
            series = view.activity(resolution, team, now_ms)
            return OverviewView(
                jobs=view.counters().jobs if team is None else view.team_use(team).jobs,
                jobs_by_health=view.job_index().health_counts(team),
                unhealthy_tasks=await unhealthy_tasks(view, team),
                running=len(running),
                has_more_running=has_more_running,
                longest_running=[run for run_id in longest if (run := view.run(run_id))],
                queued=view.queued_runs(team, now_ms),
                dead=view.dead_list.count(team),
                failing_destinations=await failing_destinations(view, team, now_ms),
                unavailable_destinations=list(map(_outage, unavailable_destinations(view, team, OVERVIEW_LISTED_MAX))),
                step_ms=resolution.step_ms,
                intervals=[_statistics(interval) for interval in series],
                total=_statistics(_total_of(series)),
                read=read,
            )

    async def forecast(
        self, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[Forecast, Read]:
        """Return the scheduled starts of the next 24 hours. One that was expensive is reused for some minutes."""
        return await self._forecasts.get(team, consistency)


def _outage(known: Destination) -> UnavailableDestinationResponse:
    return UnavailableDestinationResponse(
        team=known.team,
        destination=known.name,
        error=known.error,
        waiting_runs=known.waiting,
        since_at=rfc3339(known.since_ms),
    )


async def failing_destinations(view: ReadView, team: str | None, now_ms: int) -> list[tuple[Job, NotificationFailure]]:
    """Return a recent failure, and its job, for each of the first few destinations that notifications do not reach."""
    found: dict[tuple[str, str], tuple[Job, NotificationFailure]] = {}
    async for job in in_turns(islice(view.jobs_with_notification_failures(), UNDELIVERED_ROWS_MAX)):
        for failure in recent_failures(view, job, now_ms) if team in (None, job.team) else ():
            found.setdefault((job.team, failure.destination), (job, failure))
        if len(found) >= OVERVIEW_LISTED_MAX:
            break
    return list(found.values())[:OVERVIEW_LISTED_MAX]


def recent_failures(view: ReadView, job: Job, now_ms: int) -> list[NotificationFailure]:
    """Return the job's failed notifications that still need attention."""
    # A one-off that deletes itself may send its notification afterwards, and that failure must show.
    after_ms = max(now_ms - UNDELIVERED_AGE_MAX_MS, job.deleted_ms or 0)
    return [failure for failure in failures_of(view, job) if failure.at_ms > after_ms]


async def _running(view: ReadView, team: str | None, now_ms: int) -> tuple[dict[str, int], bool]:
    """Return the start times of the running runs by ID, and whether a limit ended the search."""
    started_ms: dict[str, int] = {}
    loaded, future_id = 0, bound_at(now_ms + 1)
    async for row, run_id in in_turns(enumerate(view.run_index().unfinished((RunState.RUNNING,), future_id))):
        if row == RUNNING_ROWS_MAX or loaded == RUNNING_LOADED_MAX:
            return started_ms, True
        if run_id is not None and run_id < future_id and run_id not in started_ms:
            loaded += 1
            if (run := view.run(run_id)) and run.state is RunState.RUNNING and team in (None, run.team):
                started_ms[run_id] = run.started_ms or run.release_ms
    return started_ms, False


def _total_of(series: list[Interval]) -> Interval:
    measured = [interval.activity for interval in series if interval.activity is not None]
    queued = max((interval.queued for interval in series if interval.queued is not None), default=None)
    return Interval(series[0].start_ms, combined(measured) if measured else None, queued)


def _statistics(interval: Interval) -> IntervalResponse:
    if (activity := interval.activity) is None:
        return IntervalResponse(start_at=rfc3339(interval.start_ms))
    return IntervalResponse(
        start_at=rfc3339(interval.start_ms),
        succeeded=activity.succeeded,
        dead=activity.dead,
        retried=activity.retried,
        skipped=activity.skipped,
        missed_ticks=activity.missed,
        cancelled=activity.cancelled,
        start_delay_p50_ms=percentile_ms(activity.delays, 50),
        start_delay_p99_ms=percentile_ms(activity.delays, 99),
        queued_max=interval.queued,
    )
