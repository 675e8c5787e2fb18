"""Routes that look ahead: schedule previews and upcoming runs."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Annotated

from aiohttp import web

from httpapi.web import parameters, scopes
from httpapi.web.parameters import (
    Paging,
    TeamFilter,
)
from httpapi.web.query import Query
from httpapi.web.respond import (
    READ_HEADERS,
    json_response,
    page_response,
)
from httpapi.web.routing import Routes
from httpapi.wire import render
from httpapi.wire.operations import Parameter, Response
from httpapi.wire.responses import PreviewResponse, UpcomingPageResponse
from node.service.scheduler import Scheduler
from statemachine.model.limits import SCHEDULES_MAX

route = Routes(tag="schedules")

ZONE_LENGTH_MAX = 64
PREVIEW_TICKS_MAX = 100
WITHIN_S_MAX = 7 * 86_400
_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


def _read_schedule(query: Query, parameter: Parameter) -> list[str]:
    expressions = query.texts(parameter)
    if not expressions and "job_id" not in query.request.query:
        query.reject(parameter, "is required unless job_id is given")
    return expressions


def _read_zone(query: Query, parameter: Parameter) -> str:
    zone = query.text(parameter)
    if zone is not None and "schedule" not in query.request.query:
        query.reject(parameter, "can only be used with schedule; a job is previewed in its own time zone")
    return zone or "UTC"


def _read_within_s(query: Query, parameter: Parameter) -> int:
    found = re.fullmatch(r"([0-9]{1,6})([smhd]?)", query.text(parameter) or parameter.schema["default"], re.ASCII)
    seconds = int(found[1]) * _UNITS_S[found[2] or "s"] if found else 0
    if not 1 <= seconds <= WITHIN_S_MAX:
        query.reject(parameter, f"must be from 1s to {WITHIN_S_MAX // 86400}d: seconds, or a number with s, m, h or d")
    return seconds


SCHEDULE = Parameter(
    name="schedule",
    description="A schedule expression. Repeat it to combine several. Required unless `job_id` is given.",
    schema={"type": "array", "items": {"type": "string"}, "minItems": 1, "maxItems": SCHEDULES_MAX},
    read=_read_schedule,
)
ZONE = replace(
    parameters.text("tz", "IANA time zone of `schedule`. Defaults to UTC.", ZONE_LENGTH_MAX), read=_read_zone
)
FROM = parameters.instant("from", "Show ticks after this time. Defaults to now.")
UPCOMING_FROM = parameters.instant("from", "Start of the range that `within` gives the length of. Defaults to now.")
COUNT = parameters.integer("n", "Number of ticks to show.", 1, PREVIEW_TICKS_MAX, default=10)
JOB_ID = parameters.text(
    "job_id", "Apply this job's `H` values, jitter and calendars. Without `schedule`, preview the job's own schedule."
)
WITHIN = Parameter(
    name="within",
    description="How far to look ahead: seconds, or a duration such as 90s, 30m or 12h. The maximum is 7d.",
    schema={"type": "string", "pattern": "^[0-9]{1,6}[smhd]?$", "default": "1h"},
    read=_read_within_s,
)


@route(
    "GET",
    "/v1/schedules:preview",
    role="viewer",
    scope=scopes.in_handler,
    responses={200: Response("A description of the schedule and its next ticks.", PreviewResponse)},
    errors=(404, 422),
)
async def preview(
    api: Scheduler,
    schedule: Annotated[list[str], SCHEDULE],
    tz: Annotated[str, ZONE],
    from_ms: Annotated[int | None, FROM],
    count: Annotated[int, COUNT],
    job_id: Annotated[str | None, JOB_ID],
) -> web.Response:
    """Preview a schedule."""
    if job_id is not None:
        await scopes.check_job(api, job_id)
    result = await api.jobs.preview(schedule=schedule, tz=tz, from_ms=from_ms, count=count, job_id=job_id)
    if not schedule and job_id is not None:
        job = (await api.jobs.get(job_id))[0].job
        scopes.check_owner(job.team, "job", job_id)
        schedule, tz = list(job.expressions), job.tz
    return json_response(render.preview(result, schedule=schedule, tz=tz))


@route(
    "GET",
    "/v1/upcoming",
    role="viewer",
    scope=scopes.in_handler,
    tag="runs",
    responses={200: Response("A page of upcoming runs.", UpcomingPageResponse, headers=READ_HEADERS)},
    errors=(422,),
)
async def upcoming(
    api: Scheduler,
    within_s: Annotated[int, WITHIN],
    from_ms: Annotated[int | None, UPCOMING_FROM],
    team: TeamFilter,
    page: Paging,
) -> web.Response:
    """List upcoming runs by start time.

    Includes runs that exist but have not started, retries, and later ticks computed from the current job definitions
    (with a null `run_id`). Runs that are already due and ticks excluded by a calendar are omitted. Overlap policies
    are not applied until a run is due.
    """
    return page_response(
        await api.jobs.upcoming(within_s=within_s, from_ms=from_ms, team=scopes.team_filter(team), **page),
        render.upcoming,
    )
