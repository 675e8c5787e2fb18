"""Routes that summarize the cluster or a team: the overview, the load forecast and the verification of ticks."""

from collections.abc import Sequence
from typing import Annotated

from aiohttp import web

from httpapi.formats import render
from httpapi.formats.operations import Response
from httpapi.formats.render import Json
from httpapi.formats.responses import ClusterResponse, JobResponse, RunResponse
from httpapi.framework import parameters, scopes
from httpapi.framework.parameters import JobIdFilter, ReadConsistency, TeamFilter
from httpapi.framework.respond import json_response, read_headers
from httpapi.framework.routing import Routes
from httpapi.framework.scopes import visible_status
from node.base.clock import rfc3339
from node.interface.errors import NotFound
from node.interface.jobs import FORECAST_STEP_MS, Forecast, JobFilter, JobView
from node.interface.responses import (
    Count,
    Instant,
    IntervalResponse,
    ResponseBody,
    UnavailableDestinationResponse,
    VerificationResponse,
)
from node.interface.tasks import UnhealthyTaskResponse
from node.service.overview import OVERVIEW_LISTED_MAX, Period
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc

route = Routes(tag="overview")

PERIOD = parameters.choice("period", "How far back the time series go.", Period, default="1h")
TICKS_FROM = parameters.instant("from", "Check ticks at or after this time. The default is one day before `to`.")
TICKS_TO = parameters.range_end("Check ticks before this time. The default and the maximum is now.")

HOUR_MINUTES = 60

TeamOrAll = Annotated[str | None, doc("The team that the numbers are limited to, or null for all teams.")]


class JobCountsResponse(ResponseBody, frozen=True, kw_only=True):
    """Jobs by health."""

    total: Annotated[Count, doc("All jobs.")]
    failing: Annotated[Count, doc("Failing jobs.")]
    late: Annotated[Count, doc("Late jobs.")]
    quarantined: Annotated[Count, doc("Quarantined jobs.")]
    paused: Annotated[Count, doc("Paused jobs.")]
    new: Annotated[Count, doc("Jobs without a result yet.")]
    healthy: Annotated[Count, doc("Healthy jobs.")]


class FailingDestinationResponse(ResponseBody, frozen=True, kw_only=True):
    """A notification destination whose last delivery failed. The job's `notification_failures` names it."""

    team: Annotated[str, doc("The team that uses the destination.")]
    job_id: Annotated[str, doc("ID of a job whose notification was not delivered.")]
    job_name: Annotated[str, doc("Name of that job.")]
    error: Annotated[str, doc("Error of the last try.")]


class OverviewResponse(ResponseBody, frozen=True, kw_only=True):
    """The state of jobs, runs and the cluster."""

    team: TeamOrAll
    jobs: Annotated[JobCountsResponse, doc("Number of jobs by health.")]
    unhealthy_jobs: Annotated[list[JobResponse], doc("Up to 10 each of the failing, late and quarantined jobs.")]
    unhealthy_tasks: Annotated[
        list[UnhealthyTaskResponse],
        doc("Failing and late calls by task. `jobs` counts them, and `unhealthy_jobs` omits them."),
    ]
    running: Annotated[Count, doc("Runs in the state `running`.")]
    has_more_running: Annotated[bool, doc("True if there were too many runs to count them all.")]
    running_runs: Annotated[list[RunResponse], doc("Up to 10 of the counted runs, longest running first.")]
    queued: Annotated[
        Count | None,
        doc("Due runs that wait for a node, group, destination or task worker. Null if too many to count by team."),
    ]
    dead: Annotated[Count, doc("Runs in the dead list.")]
    step_s: Annotated[Count, doc("Length of an interval: 60 for the last hour, 900 for the last 24 hours.")]
    intervals: Annotated[list[IntervalResponse], doc("The time series, oldest first. The last one is in progress.")]
    total: Annotated[IntervalResponse, doc("All intervals together.")]
    cluster: Annotated[ClusterResponse, doc("The cluster's status.")]
    failing_destinations: Annotated[
        list[FailingDestinationResponse], doc("Up to 10 notification destinations that failed in the last 24 hours.")
    ]
    unavailable_destinations: Annotated[
        list[UnavailableDestinationResponse],
        doc("The 10 destinations with the most waiting runs. `unhealthy_jobs` omits the jobs that wait for them."),
    ]


class PeakResponse(ResponseBody, frozen=True, kw_only=True):
    """The first of the minutes with the most starts."""

    at: Annotated[Instant, doc("Start of the minute.")]
    runs: Annotated[Count, doc("Runs that start in it.")]


class ForecastResponse(ResponseBody, frozen=True, kw_only=True):
    """The scheduled starts of the next 24 hours."""

    team: TeamOrAll
    peak_1h: Annotated[PeakResponse | None, doc("The peak of the next hour, or null if nothing starts.")]
    peak_24h: Annotated[PeakResponse | None, doc("The peak of the next 24 hours, or null if nothing starts.")]
    is_estimate: Annotated[bool, doc("True if the numbers are extrapolated from a random sample of the jobs.")]
    jobs_examined: Annotated[Count, doc("Number of jobs that the forecast is based on.")]
    start_at: Annotated[Instant, doc("Start of the next minute, which is the first in `runs`.")]
    runs: Annotated[list[Count], doc("Runs that start in each minute.")]


def render_forecast(forecast: Forecast, team: str | None) -> Json:
    return {
        "team": team,
        "peak_1h": _peak(forecast.start_ms, forecast.runs[:HOUR_MINUTES]),
        "peak_24h": _peak(forecast.start_ms, forecast.runs),
        "is_estimate": forecast.jobs_examined < forecast.jobs,
        "jobs_examined": forecast.jobs_examined,
        "start_at": rfc3339(forecast.start_ms),
        "runs": forecast.runs,
    }


def _peak(start_ms: int, runs: Sequence[int]) -> Json | None:
    most = max(runs)
    return {"at": rfc3339(start_ms + runs.index(most) * FORECAST_STEP_MS), "runs": most} if most else None


@route.read("/v1/overview", Response("The overview.", OverviewResponse), role="viewer", scope=scopes.in_handler)
async def overview(
    api: Scheduler, team: TeamFilter, period: Annotated[Period, PERIOD], consistency: ReadConsistency
) -> web.Response:
    """Get an overview of jobs, runs and the cluster.

    The numbers cover the whole cluster, or one team, and are the same on every node.
    """
    team = scopes.team_filter(team)
    view = await api.overview.get(team=team, period=period, consistency=consistency)
    # The replica has now reached the read index, so the lists need no further round to the leader.
    unhealthy: dict[str, JobView] = {}
    for health in ("failing", "late", "quarantined"):
        if view.jobs_by_health[health]:
            where = JobFilter(team=team, health=(health,), calls=None if health == "quarantined" else False)
            limit = OVERVIEW_LISTED_MAX * (20 if view.unavailable_destinations else 1)  # Look past an outage's jobs.
            page = await api.jobs.list(where=where, limit=limit, consistency="local")
            others = [item for item in page.items if not view.accounts_for(item)]
            unhealthy |= {item.job.job_id: item for item in others[:OVERVIEW_LISTED_MAX]}
    names = api.runs.job_names(view.longest_running)
    body = {
        "team": team,
        "jobs": {"total": view.jobs, **{str(health): count for health, count in view.jobs_by_health.items()}},
        "unhealthy_jobs": [render.job(item) for item in unhealthy.values()],
        "unhealthy_tasks": view.unhealthy_tasks,
        "running": view.running,
        "has_more_running": view.has_more_running,
        "running_runs": [render.run(run, names.get(run.job_id)) for run in view.longest_running],
        "queued": view.queued,
        "dead": view.dead,
        "step_s": view.step_ms // 1000,
        "intervals": view.intervals,
        "total": view.total,
        "cluster": visible_status(await api.cluster.status(consistency=consistency)),
        "failing_destinations": [
            {"team": job.team, "job_id": job.job_id, "job_name": job.name, "error": failure.error}
            for job, failure in view.failing_destinations
        ],
        "unavailable_destinations": view.unavailable_destinations,
    }
    return json_response(body, headers=read_headers(view.read))


@route.read("/v1/forecast", Response("The forecast.", ForecastResponse), role="viewer", scope=scopes.in_handler)
async def forecast(api: Scheduler, team: TeamFilter, consistency: ReadConsistency) -> web.Response:
    """Forecast the runs per minute and the load peaks of the next 24 hours.

    The forecast follows schedules, jitter and calendars. It omits retries and manual runs, and counts an `all_nodes`
    run once. It is an estimate if more than 10,000 jobs are due. An expensive one is reused for up to 10 minutes.
    """
    team = scopes.team_filter(team)
    found, read = await api.overview.forecast(team=team, consistency=consistency)
    return json_response(render_forecast(found, team), headers=read_headers(read))


@route.read(
    "/v1/verification",
    Response("One part of the result.", VerificationResponse),
    role="viewer",
    scope=scopes.in_handler,
    errors=(404,),
)
async def verify_ticks(
    api: Scheduler,
    team: TeamFilter,
    job_id: JobIdFilter,
    from_ms: Annotated[int | None, TICKS_FROM],
    to_ms: Annotated[int | None, TICKS_TO],
    cursor: Annotated[str | None, parameters.CURSOR],
) -> web.Response:
    """Check that every tick has exactly one run or recorded skip, and count the results.

    Ticks are recomputed from the definitions of live and deleted jobs. Follow `next_cursor` and add up the pages. The
    request fails with 503 if a history file that it needs cannot be read.
    """
    if job_id is None or team is not None:
        team = scopes.team_filter(team)
    if job_id is not None:
        scopes.check_owner(owner := await api.verification.team_of(job_id), "job", job_id)
        if team not in (None, owner):  # A check of nothing must not look like a passed one.
            raise NotFound(f"Job {job_id} belongs to team {owner}, not {team}. Omit the team.")
    body, read = await api.verification.page(team=team, job_id=job_id, from_ms=from_ms, to_ms=to_ms, cursor=cursor)
    return json_response(body, headers=read_headers(read))
