"""Health checks and metrics."""

from __future__ import annotations

from collections.abc import Callable

from aiohttp import web

from httpapi.web import scopes
from httpapi.web.respond import (
    json_response,
)
from httpapi.web.routing import Routes
from httpapi.wire.operations import TEXT, Response
from httpapi.wire.responses import StatusResponse
from node.interface.errors import Unavailable
from node.service.scheduler import Scheduler

route = Routes(tag="probes")

MORE_METRICS: web.AppKey[Callable[[], bytes]] = web.AppKey("more_metrics")


@route(
    "GET",
    "/healthz",
    role="probe",
    scope=scopes.shared,
    ignore_query=True,
    responses={200: Response("The process is alive.", StatusResponse)},
)
async def healthz() -> web.Response:
    """Check liveness.

    Succeeds as long as the process responds, regardless of the state of the cluster.
    """
    return json_response({"status": "ok"})


@route(
    "GET",
    "/readyz",
    role="probe",
    scope=scopes.shared,
    ignore_query=True,
    responses={200: Response("The node is ready.", StatusResponse)},
)
async def readyz(api: Scheduler) -> web.Response:
    """Check readiness.

    Succeeds if this node can reach a quorum and its scheduling is making progress. Otherwise, fails with 503 and the
    reason.
    """
    if (reason := api.cluster.ready()) is not None:
        raise Unavailable(reason)
    return json_response({"status": "ready"})


@route(
    "GET",
    "/metrics",
    role="probe",
    scope=scopes.all_teams,
    ignore_query=True,
    responses={200: Response("Metrics in the Prometheus text format.", media=(TEXT,))},
)
async def metrics(api: Scheduler, request: web.Request) -> web.Response:
    """Get Prometheus metrics."""
    body, content_type = api.cluster.metrics_text()
    return web.Response(body=body + request.app[MORE_METRICS](), headers={"Content-Type": content_type})
