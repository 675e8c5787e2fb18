"""Calendars: named days on which the jobs that name them do not run."""

from __future__ import annotations

from aiohttp import web

from httpapi.web.parameters import CONSISTENCY, IF_MATCH, PAGE
from httpapi.web.parsing import entity_tag, expected_version, known_name, read_json
from httpapi.web.query import Query
from httpapi.web.respond import READ_HEADERS, json_response, page_response, read_headers
from httpapi.wire import render
from httpapi.wire.operations import Operation, Response, describes
from httpapi.wire.responses import CalendarPageResponse, CalendarResponse
from node.interface import CalendarRequest, Scheduler


class CalendarRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [
            web.get("/v1/calendars", self.list_calendars),
            web.get("/v1/calendars/{calendar:[^/:]+}", self.show),
            web.put("/v1/calendars/{calendar:[^/:]+}", self.put),
            web.delete("/v1/calendars/{calendar:[^/:]+}", self.delete),
        ]

    @describes(
        Operation(
            summary="List calendars",
            tag="calendars",
            parameters=(*PAGE,),
            answers={
                200: Response(description="A page of calendars.", content=CalendarPageResponse, headers=READ_HEADERS)
            },
        )
    )
    async def list_calendars(self, request: web.Request) -> web.Response:
        """In order of name."""
        query = Query(request)
        asked = query.page()
        query.done()
        page = await self._scheduler.calendars(**asked)
        return page_response(page, render.calendar)

    @describes(
        Operation(
            summary="Show a calendar",
            tag="calendars",
            parameters=(CONSISTENCY,),
            answers={
                200: Response(description="The calendar.", content=CalendarResponse, headers=("ETag", *READ_HEADERS))
            },
        )
    )
    async def show(self, request: web.Request) -> web.Response:
        query = Query(request)
        consistency = query.consistency()
        query.done()
        calendar, read = await self._scheduler.calendar(known_name(request, "calendar"), consistency=consistency)
        headers = read_headers(read) | {"ETag": entity_tag(calendar.version)}
        return json_response(render.calendar(calendar), headers=headers)

    @describes(
        Operation(
            summary="Set the days of a calendar",
            tag="calendars",
            parameters=(IF_MATCH,),
            body=CalendarRequest,
            example={"days": ["2026-12-25", "2026-12-31/2027-01-01"]},
            answers={200: Response(description="The calendar.", content=CalendarResponse, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def put(self, request: web.Request) -> web.Response:
        """200 and the calendar. With If-Match a compare-and-set ("0": only if there is none yet)."""
        Query(request).done()
        draft = await read_json(request, CalendarRequest)
        version = expected_version(request)
        name = request.match_info["calendar"]
        calendar = await self._scheduler.put_calendar(name, draft, expected_version=version)
        return json_response(render.calendar(calendar), headers={"ETag": entity_tag(calendar.version)})

    @describes(
        Operation(
            summary="Delete a calendar",
            tag="calendars",
            parameters=(IF_MATCH,),
            answers={204: Response(description="It is gone.")},
            errors=(409,),
        )
    )
    async def delete(self, request: web.Request) -> web.Response:
        """204; 409 while a job names it. With If-Match a compare-and-set."""
        Query(request).done()
        await self._scheduler.delete_calendar(
            known_name(request, "calendar"), expected_version=expected_version(request)
        )
        return web.Response(status=204)
