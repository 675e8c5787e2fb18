"""Health routes: the findings, the probes and the metrics."""

from collections.abc import Callable
from typing import Annotated

from aiohttp import web

from httpapi.formats.operations import TEXT, Response
from httpapi.formats.responses import StatusResponse, VerdictResponse
from httpapi.framework import parameters, scopes
from httpapi.framework.respond import json_response
from httpapi.framework.routing import Routes
from httpapi.sso.sign_on import SIGN_ON
from node.interface.access import CALLER
from node.interface.errors import Unavailable
from node.interface.responses import UnrunnableJobsResponse
from node.service.scheduler import Scheduler

route = Routes(tag="cluster")

probe_route = Routes(tag="probes")

MORE_METRICS: web.AppKey[Callable[[], bytes]] = web.AppKey("more_metrics")


@route(
    "GET",
    "/v1/cluster/findings",
    role="viewer",
    scope=scopes.in_handler,
    responses={200: Response("The cluster's current problems.", VerdictResponse)},
)
async def findings(api: Scheduler, team: parameters.TeamFilter) -> web.Response:
    """Diagnose the cluster.

    Works without a quorum. Members that are connected give the same findings within a few seconds. A token that is
    limited to a team sees no other team's findings, and only the code of those about the installation.
    """
    teams = [] if team is None else [team]
    if team is not None:
        scopes.check_team(team)
    elif (caller := CALLER.get()) is not None and caller.team is not None:
        teams = [caller.team] if caller.default_team else list(caller.teams or [caller.team])
    return json_response(scopes.visible_verdict(await api.diagnosis.get(teams=teams)))


@route(
    "GET",
    "/v1/cluster/unrunnable-jobs",
    role="viewer",
    scope=scopes.all_teams,
    responses={200: Response("The result for one page of jobs.", UnrunnableJobsResponse)},
)
async def unrunnable_jobs(api: Scheduler, cursor: Annotated[str | None, parameters.CURSOR]) -> web.Response:
    """Find jobs that no node can run.

    Each request checks up to 10,000 jobs against the tags and target types of the live nodes, and against the target
    types that their teams may use.
    """
    return json_response(await api.cluster.unrunnable_jobs(cursor=cursor))


@probe_route(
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


@probe_route(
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


@probe_route(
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
    body += request.app[MORE_METRICS]() + request.app[SIGN_ON].metrics_text() + await api.diagnosis.metrics_text()
    return web.Response(body=body, headers={"Content-Type": content_type})
