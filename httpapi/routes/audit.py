"""Who changed what."""

from __future__ import annotations

from dataclasses import replace
from typing import get_args

from aiohttp import web

from httpapi.web.parameters import FROM, PAGE, TEAM
from httpapi.web.parameters import UNTIL as DUE_UNTIL
from httpapi.web.parsing import IDENTIFIER_LENGTH_MAX
from httpapi.web.query import Query
from httpapi.web.respond import READ_HEADERS, page_response
from httpapi.wire import render
from httpapi.wire.operations import Operation, Parameter, Response, describes
from httpapi.wire.responses import AuditPageResponse
from node.interface import AuditFilter, AuditVerb, Scheduler

_WORD = {"type": "string", "minLength": 1, "maxLength": IDENTIFIER_LENGTH_MAX}
CALLER_ID = Parameter(name="caller", description="Only what this caller did: an id, as it is shown.", schema=_WORD)
VERB = Parameter(
    name="verb",
    description="Only changes of this kind; `put_job` creates or changes one.",
    schema={"type": "string", "enum": list(get_args(AuditVerb))},
)
ABOUT = Parameter(name="about", description="Only changes of the thing with this id or name.", schema=_WORD)

SINCE = replace(FROM, description="Changed at this time or later (RFC 3339 with an offset).")
UNTIL = replace(DUE_UNTIL, description="Changed before this time (RFC 3339 with an offset).")


class AuditRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [web.get("/v1/audit", self.list_entries)]

    @describes(
        Operation(
            summary="Show who changed what",
            description="Newest first: every change that somebody asked for, done or refused by the cluster, for "
            "some 400 days, 100,000 at most. What a change consisted of is not kept here.",
            tag="audit",
            parameters=(TEAM, CALLER_ID, VERB, ABOUT, SINCE, UNTIL, *PAGE),
            answers={
                200: Response(
                    description="A page of changes; it may be short, or empty, and still have a next.",
                    content=AuditPageResponse,
                    headers=READ_HEADERS,
                )
            },
        )
    )
    async def list_entries(self, request: web.Request) -> web.Response:
        query = Query(request)
        from_ms, to_ms = query.span_ms()
        where = AuditFilter(
            team=query.team(),
            caller_id=query.text("caller", length_max=IDENTIFIER_LENGTH_MAX),
            verb=query.choice("verb", AuditVerb),
            about=query.text("about", length_max=IDENTIFIER_LENGTH_MAX),
            from_ms=from_ms,
            to_ms=to_ms,
        )
        asked = query.page()
        query.done()
        page = await self._scheduler.audit(where=where, **asked)
        return page_response(page, render.audit_entry)
