"""What will start."""

from __future__ import annotations

from aiohttp import web

from httpapi.web.parameters import PAGE, TEAM, WITHIN
from httpapi.web.query import Query
from httpapi.web.respond import READ_HEADERS, page_response
from httpapi.wire import render
from httpapi.wire.operations import Answer, Operation, describes
from httpapi.wire.responses import UpcomingPageAnswer
from node.interface import Scheduler

WITHIN_S_DEFAULT = 3600
WITHIN_S_MAX = 7 * 86_400


class UpcomingRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [web.get("/v1/upcoming", self.upcoming)]

    @describes(
        Operation(
            summary="List what will start, in order",
            description="Runs that are made and have not started, retries, and the ticks after them as the jobs are "
            "defined now (`run_id` null). What is due already and waits is not here. Ticks that calendars exclude "
            "are left out; whether an overlap policy lets a run through is judged at its time.",
            tag="runs",
            parameters=(WITHIN, TEAM, *PAGE),
            answers={
                200: Answer(description="A page of what will start.", content=UpcomingPageAnswer, headers=READ_HEADERS)
            },
            errors=(422,),
        )
    )
    async def upcoming(self, request: web.Request) -> web.Response:
        query = Query(request)
        within_s = query.duration_s("within", default_s=WITHIN_S_DEFAULT, most_s=WITHIN_S_MAX)
        team = query.team()
        asked = query.page()
        query.done()
        page = await self._scheduler.upcoming(within_s=within_s, team=team, **asked)
        return page_response(page, render.upcoming)
