"""Routes about when jobs run: schedule previews, upcoming runs and calendars.

Any team's jobs can use a calendar, so team tokens may read calendars but not change them.
"""

from contextlib import suppress
from dataclasses import replace
from typing import Annotated, Any

from aiohttp import web

from httpapi.formats import examples, render
from httpapi.formats.operations import Parameter, Response
from httpapi.formats.responses import (
    CalendarPageResponse,
    CalendarResponse,
    PreviewResponse,
    TimeResponse,
    UpcomingPageResponse,
)
from httpapi.framework import parameters, scopes
from httpapi.framework.job_requests import job_request, name_of
from httpapi.framework.parameters import (
    IfMatch,
    Paging,
    ReadConsistency,
    RepeatKey,
    TeamFilter,
)
from httpapi.framework.parsing import read_json
from httpapi.framework.query import Query
from httpapi.framework.respond import (
    etag,
    json_response,
    page_response,
    read_headers,
)
from httpapi.framework.routing import Routes
from node.base.clock import rfc3339
from node.base.durations import DURATION_PATTERN, accepted_form, format_duration, parse_duration
from node.policy.resources import CalendarRequest
from node.service.scheduler import Scheduler
from node.service.times import typed_time_ms
from statemachine.model.job_spec import IntervalMode, JobRequest
from statemachine.model.limits import SCHEDULES_MAX

route = Routes(tag="schedules")

ZONE_LENGTH_MAX = 64
PREVIEW_TICKS_MAX = 100
WITHIN_S_MAX = 7 * 86_400

calendar_route = Routes(tag="calendars")


def _read_schedule(query: Query, parameter: Parameter) -> list[str]:
    expressions = query.texts(parameter)
    if not expressions and "job_id" not in query.request.query:
        query.reject(parameter, "is required unless job_id is given")
    return expressions


def _with_schedule_only(parameter: Parameter, default: str | None = None) -> Parameter:
    def read(query: Query, _: Parameter) -> Any:
        value = parameter.read(query, parameter)
        if value is not None and "schedule" not in query.request.query:
            query.reject(parameter, "can only be used with schedule; a job is previewed with its own settings")
        return value or default

    return replace(parameter, read=read)


def _read_within_s(query: Query, parameter: Parameter) -> float:
    with suppress(ValueError):
        if 1 <= (seconds := parse_duration(query.text(parameter) or parameter.schema["default"])) <= WITHIN_S_MAX:
            return seconds
    query.reject(parameter, f"must be from 1s to {format_duration(WITHIN_S_MAX)}: {accepted_form()}")
    return 0


SCHEDULE = Parameter(
    name="schedule",
    description="A schedule expression. Repeat it to combine several. Required unless `job_id` is given.",
    schema={"type": "array", "items": {"type": "string"}, "minItems": 1, "maxItems": SCHEDULES_MAX},
    read=_read_schedule,
)
ZONE = _with_schedule_only(
    parameters.text("tz", "IANA time zone of `schedule`. Defaults to UTC.", ZONE_LENGTH_MAX), "UTC"
)
STARTS_AT = _with_schedule_only(parameters.text("starts_at", "Start of `schedule`, as in a job."))
INTERVAL_MODE = _with_schedule_only(
    parameters.choice("interval_mode", "Timing of `@every`, as in a job.", IntervalMode)
)
FROM = parameters.instant("from", "Show ticks after this time. Defaults to now.")
UPCOMING_FROM = parameters.instant("from", "Start of the range that `within` gives the length of. Defaults to now.")
COUNT = parameters.integer("n", "Number of ticks to show.", 1, PREVIEW_TICKS_MAX, default=10)
JOB_ID = parameters.text(
    "job_id", "Apply this job's `H` values, jitter and calendars. Without `schedule`, preview the job's own schedule."
)
REPLACED_ID = parameters.text("job_id", "The job that the definition would replace. By default, it is a new job.")
TYPED_TIME = parameters.text("text", "A date or a time, such as 2030-01-31 18:00, with or without an offset.")
TYPED_ZONE = parameters.text("tz", "IANA time zone of a time without an offset. Defaults to UTC.", ZONE_LENGTH_MAX)
WITHIN = Parameter(
    name="within",
    description="How far to look ahead: seconds, or a duration such as 90s, 30m or 12h. The maximum is 7d.",
    schema={"type": "string", "pattern": DURATION_PATTERN, "default": "1h"},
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
    anchor: Annotated[dict[str, Any], STARTS_AT, INTERVAL_MODE],
    from_ms: Annotated[int | None, FROM],
    count: Annotated[int, COUNT],
    job_id: Annotated[str | None, JOB_ID],
) -> web.Response:
    """Preview a schedule."""
    if job_id is not None:
        await scopes.check_job(api, job_id)
    result = await api.jobs.preview(schedule=schedule, tz=tz, from_ms=from_ms, count=count, job_id=job_id, **anchor)
    if not schedule and job_id is not None:
        job = (await api.jobs.get(job_id))[0].job
        scopes.check_owner(job.team, "job", job_id)
        schedule, tz = list(job.expressions), job.tz
    return json_response(render.preview(result, schedule=schedule, tz=tz))


@route(
    "POST",
    "/v1/jobs:preview",
    role="viewer",
    scope=scopes.in_handler,
    body=JobRequest,
    example=examples.JOB,
    responses={200: Response("A description of the job's schedule and its next ticks.", PreviewResponse)},
    errors=(404, 409),
)
async def preview_job(
    api: Scheduler, request: web.Request, count: Annotated[int, COUNT], job_id: Annotated[str | None, REPLACED_ID]
) -> web.Response:
    """Preview a job's definition.

    Shows the ticks that the job would have, or responds with the error that saving it would get. Nothing is stored.
    The `H` values and the jitter of a new job are only examples, because they follow from its ID.
    """
    body = job_request(await read_json(request), None if job_id is None else await name_of(api, job_id))
    async with api.dry_runs.open() as dry_run:
        job, result = await dry_run.preview_job(body, job_id=job_id, count=count)
    return json_response(render.preview(result, schedule=job.expressions, tz=job.tz))


@route(
    "GET",
    "/v1/times:parse",
    role="viewer",
    scope=scopes.shared,
    responses={200: Response("The instant.", TimeResponse)},
    errors=(422,),
)
async def parse_time(text: Annotated[str | None, TYPED_TIME], tz: Annotated[str | None, TYPED_ZONE]) -> web.Response:
    """Convert a typed time to an instant.

    A local time that a clock change skips or repeats is refused.
    """
    at_ms = typed_time_ms(text or "", tz or "UTC")
    return json_response(TimeResponse(at=rfc3339(at_ms)))


@route.read(
    "/v1/upcoming",
    Response("A page of upcoming runs.", UpcomingPageResponse),
    role="viewer",
    scope=scopes.in_handler,
    tag="runs",
    errors=(422,),
)
async def upcoming(
    api: Scheduler,
    within_s: Annotated[float, WITHIN],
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


@calendar_route.read(
    "/v1/calendars", Response("A page of calendars.", CalendarPageResponse), role="viewer", scope=scopes.shared
)
async def list_calendars(api: Scheduler, page: Paging) -> web.Response:
    """List calendars by name."""
    return page_response(await api.calendars.list(**page), render.calendar)


@calendar_route.read(
    "/v1/calendars/{calendar}",
    Response("The calendar.", CalendarResponse, headers=("ETag",)),
    role="viewer",
    scope=scopes.shared,
)
async def show(api: Scheduler, calendar: str, consistency: ReadConsistency) -> web.Response:
    """Get a calendar."""
    found, read = await api.calendars.get(calendar, consistency=consistency)
    return json_response(render.calendar(found), headers=read_headers(read) | etag(found.version))


@calendar_route(
    "PUT",
    "/v1/calendars/{calendar}",
    role="editor",
    scope=scopes.all_teams,
    audit="put_calendar",
    example={"days": ["2026-12-25", "2026-12-31/2027-01-01"]},
    responses={200: Response("The calendar.", CalendarResponse, headers=("ETag",))},
    errors=(409,),
)
async def put(
    api: Scheduler, calendar: str, body: CalendarRequest, version: IfMatch, key: RepeatKey = None
) -> web.Response:
    """Create or replace a calendar.

    With `If-Match: "0"`, the request succeeds only if the calendar does not exist yet. Each job that uses the
    calendar with `move_ticks` gets a new version. If that takes more than 5 s, the response has a warning, and the
    remaining jobs get theirs afterwards.
    """
    saved = await api.calendars.put(calendar, body, expected_version=version, may_repeat=key is not None)
    warnings = await api.calendars.update_jobs(saved)
    return json_response(render.calendar_saved(saved, warnings), headers=etag(saved.version))


@calendar_route(
    "DELETE",
    "/v1/calendars/{calendar}",
    role="editor",
    scope=scopes.all_teams,
    audit="delete_calendar",
    responses={204: Response("The calendar was deleted.")},
    errors=(409,),
)
async def delete(api: Scheduler, calendar: str, version: IfMatch) -> web.Response:
    """Delete a calendar.

    Fails with 409 if a job uses the calendar.
    """
    await api.calendars.delete(calendar, expected_version=version)
    return web.Response(status=204)
