"""The route that sends test notifications."""

import math
from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.formats.operations import Response
from httpapi.formats.problem import TooMany
from httpapi.formats.responses import NotificationTestResponse
from httpapi.framework import scopes
from httpapi.framework.respond import json_response
from httpapi.framework.routing import Routes
from httpapi.middleware.rate_limit import RateLimit
from node.interface.errors import Invalid
from node.interface.shared_limit import TENANT
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc

route = Routes(tag="notifications")

TESTS_PER_S, TESTS_BURST = 0.1, 5
"""Rate limit per client and node. A test sends mail or pages people."""
TEST_RATE = web.AppKey("notification_test_rate", RateLimit)


class NotificationTestBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The destinations to test: those of a job, a team's defaults, or the given ones."""

    job_id: Annotated[str | None, doc("Job whose destinations are tested.")] = None
    team: Annotated[str | None, doc("Team whose defaults or secrets are used. Defaults to the token's team.")] = None
    to: Annotated[tuple[str, ...], doc("Destinations to test instead of the team's, as in `notify.to`.")] = ()


@route(
    "POST",
    "/v1/notifications:test",
    role="editor",
    scope=scopes.in_handler,
    example={"to": ["ops@example.com"]},
    responses={200: Response("The result for each destination.", NotificationTestResponse)},
    errors=(404, 409),
)
async def test(api: Scheduler, request: web.Request, body: NotificationTestBody) -> web.Response:
    """Send a test notification.

    The node that receives the request sends the message to each destination once, and responds when all have finished.
    """
    if body.job_id is not None:
        if body.to or body.team is not None:
            raise Invalid.of_field("job_id", "job_id cannot be combined with team or to")
        await scopes.check_job(api, body.job_id)
    team = scopes.one_team(body.team) if body.job_id is None else ""
    if wait_s := math.ceil(request.app[TEST_RATE].wait_s(TENANT.get().name)):
        raise TooMany(f"Too many test notifications. Retry in {wait_s} s.", retry_after_s=wait_s)
    if body.job_id is None:
        results = await api.notifications.test_team(team, body.to)
    else:
        results = await api.notifications.test_job(body.job_id)
    return json_response({"results": results})
