"""Audit log routes."""

from __future__ import annotations

from typing import Annotated, Literal

from aiohttp import web

from httpapi.web import parameters, scopes
from httpapi.web.parameters import (
    Paging,
    TeamFilter,
)
from httpapi.web.respond import (
    READ_HEADERS,
    page_response,
)
from httpapi.web.routing import Routes
from httpapi.wire import render
from httpapi.wire.operations import Response
from httpapi.wire.responses import AuditPageResponse
from node.interface.access import AUDIT_VERBS
from node.service.audit import AuditFilter
from node.service.scheduler import Scheduler

route = Routes(tag="audit")

CALLER_ID = parameters.text("caller", "Filter by caller ID.")
VERB = parameters.choice(
    "verb", "Filter by action. `put_job` covers creating and updating a job.", Literal[AUDIT_VERBS]
)
ABOUT = parameters.text("about", "Filter by the ID or name of the affected resource.")
FROM = parameters.instant("from", "Only entries at or after this time (RFC 3339 with an offset).")
TO = parameters.range_end("Only entries before this time (RFC 3339 with an offset).")


@route(
    "GET",
    "/v1/audit",
    role="admin",
    scope=scopes.in_handler,
    responses={200: Response("A page of audit entries.", AuditPageResponse, headers=READ_HEADERS)},
)
async def list_entries(
    api: Scheduler,
    team: TeamFilter,
    caller_id: Annotated[str | None, CALLER_ID],
    verb: Annotated[str | None, VERB],
    about: Annotated[str | None, ABOUT],
    from_ms: Annotated[int | None, FROM],
    to_ms: Annotated[int | None, TO],
    page: Paging,
) -> web.Response:
    """List audit log entries.

    Lists every requested change that the cluster applied or rejected, newest first. Entries are kept for about 400
    days, up to 100,000, and do not include request bodies. A short or empty page can still have a `next_cursor`.
    """
    team = scopes.team_filter(team)
    where = AuditFilter(team=team, caller_id=caller_id, verb=verb, about=about, from_ms=from_ms, to_ms=to_ms)
    return page_response(await api.audit.list(where=where, **page), render.audit_entry)
