"""Calendar routes. Any team's jobs can use a calendar, so team tokens may read calendars but not change them."""

from __future__ import annotations

from aiohttp import web

from httpapi.web import scopes
from httpapi.web.parameters import (
    IfMatch,
    Paging,
    ReadConsistency,
)
from httpapi.web.respond import (
    READ_HEADERS,
    etag,
    json_response,
    page_response,
    read_headers,
)
from httpapi.web.routing import Routes
from httpapi.wire import render
from httpapi.wire.operations import Response
from httpapi.wire.responses import CalendarPageResponse, CalendarResponse
from node.service.calendars import CalendarRequest
from node.service.scheduler import Scheduler

route = Routes(tag="calendars")


@route(
    "GET",
    "/v1/calendars",
    role="viewer",
    scope=scopes.shared,
    responses={200: Response("A page of calendars.", CalendarPageResponse, headers=READ_HEADERS)},
)
async def list_calendars(api: Scheduler, page: Paging) -> web.Response:
    """List calendars by name."""
    return page_response(await api.calendars.list(**page), render.calendar)


@route(
    "GET",
    "/v1/calendars/{calendar}",
    role="viewer",
    scope=scopes.shared,
    responses={200: Response("The calendar.", CalendarResponse, headers=("ETag", *READ_HEADERS))},
)
async def show(api: Scheduler, calendar: str, consistency: ReadConsistency) -> web.Response:
    """Get a calendar."""
    found, read = await api.calendars.get(calendar, consistency=consistency)
    return json_response(render.calendar(found), headers=read_headers(read) | etag(found.version))


@route(
    "PUT",
    "/v1/calendars/{calendar}",
    role="editor",
    scope=scopes.all_teams,
    example={"days": ["2026-12-25", "2026-12-31/2027-01-01"]},
    responses={200: Response("The calendar.", CalendarResponse, headers=("ETag",))},
    errors=(409,),
)
async def put(api: Scheduler, calendar: str, body: CalendarRequest, version: IfMatch) -> web.Response:
    """Create or replace a calendar.

    With `If-Match: "0"`, the request succeeds only if the calendar does not exist yet.
    """
    saved = await api.calendars.put(calendar, body, expected_version=version)
    return json_response(render.calendar(saved), headers=etag(saved.version))


@route(
    "DELETE",
    "/v1/calendars/{calendar}",
    role="editor",
    scope=scopes.all_teams,
    responses={204: Response("The calendar was deleted.")},
    errors=(409,),
)
async def delete(api: Scheduler, calendar: str, version: IfMatch) -> web.Response:
    """Delete a calendar.

    Fails with 409 if a job uses the calendar.
    """
    await api.calendars.delete(calendar, expected_version=version)
    return web.Response(status=204)
