"""Routes that summarize the cluster or a team: the overview and the load forecast."""

from __future__ import annotations

from typing import Annotated

from aiohttp import web

from httpapi.web import parameters, scopes
from httpapi.web.parameters import ReadConsistency, TeamFilter
from httpapi.web.redaction import visible_status
from httpapi.web.respond import READ_HEADERS, json_response, read_headers
from httpapi.web.routing import Routes
from httpapi.wire import render
from httpapi.wire.operations import Response
from httpapi.wire.overview import ForecastResponse, OverviewResponse, render_forecast, render_interval
from node.interface.jobs import JobFilter, JobView
from node.service.overview import OVERVIEW_LISTED_MAX, Period
from node.service.scheduler import Scheduler

route = Routes(tag="overview")

PERIOD = parameters.choice("period", "How far back the time series go.", Period, default="1h")


@route(
    "GET",
    "/v1/overview",
    role="viewer",
    scope=scopes.in_handler,
    responses={200: Response("The overview.", OverviewResponse, headers=READ_HEADERS)},
)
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
            where = JobFilter(team=team, health=(health,))
            page = await api.jobs.list(where=where, limit=OVERVIEW_LISTED_MAX, consistency="local")
            unhealthy |= {item.job.job_id: item for item in page.items}
    names = api.runs.job_names(view.longest_running)
    body = {
        "team": team,
        "jobs": {"total": view.jobs, **{str(health): count for health, count in view.jobs_by_health.items()}},
        "unhealthy_jobs": [render.job(item) for item in unhealthy.values()],
        "running": view.running,
        "has_more_running": view.has_more_running,
        "running_runs": [render.run(run, names.get(run.job_id)) for run in view.longest_running],
        "queued": view.queued,
        "dead": view.dead,
        "step_s": view.step_ms // 1000,
        "intervals": [render_interval(interval) for interval in view.intervals],
        "total": render_interval(view.total),
        "cluster": visible_status(await api.cluster.status(consistency=consistency)),
    }
    return json_response(body, headers=read_headers(view.read))


@route(
    "GET",
    "/v1/forecast",
    role="viewer",
    scope=scopes.in_handler,
    responses={200: Response("The forecast.", ForecastResponse, headers=READ_HEADERS)},
)
async def forecast(api: Scheduler, team: TeamFilter, consistency: ReadConsistency) -> web.Response:
    """Forecast the runs per minute and the load peaks of the next 24 hours.

    The forecast follows schedules, jitter and calendars. It omits retries and manual runs, and counts an `all_nodes`
    run once. Above 10,000 jobs it is an estimate. An expensive forecast is reused for up to 10 minutes.
    """
    team = scopes.team_filter(team)
    found, read = await api.overview.forecast(team=team, consistency=consistency)
    return json_response(render_forecast(found, team), headers=read_headers(read))
