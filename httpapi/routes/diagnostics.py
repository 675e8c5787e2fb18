"""The routes behind `horae doctor`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import Annotated, Any

import aiohttp
import msgspec
from aiohttp import web

from httpapi.web import parameters, scopes
from httpapi.web.forwarding import FORWARDED_HEADER, PEERS
from httpapi.web.redaction import visible_status
from httpapi.web.respond import json_response
from httpapi.web.routing import Routes
from httpapi.wire.operations import Response
from httpapi.wire.problem import PeerUnreachable
from httpapi.wire.responses import DiagnosticsResponse, UnrunnableJobsResponse
from node.base.clock import SystemClock
from node.service.scheduler import Scheduler

route = Routes(tag="cluster")

CERTIFICATES: web.AppKey[Callable[[], Mapping[str, float]]] = web.AppKey("certificates")
REPORT_TIMEOUT_S = 7.0
"""Longer than a node without a quorum takes to reject a request, so that its own reason is reported."""

Json = dict[str, Any]


@route(
    "GET",
    "/v1/cluster/diagnostics",
    role="viewer",
    scope=scopes.all_teams,
    responses={200: Response("Each node's report, or the reason why it sent none.", DiagnosticsResponse)},
)
async def diagnostics(api: Scheduler, request: web.Request) -> web.Response:
    """Collect every node's view of the cluster.

    Works without a quorum. The responding node calls the API of each other node, with the caller's token.
    """
    view = await api.cluster.status(consistency="local")
    own = {
        "status": visible_status(view),
        "not_ready": api.cluster.ready(),
        "certificates": request.app[CERTIFICATES](),
        "clock_s": SystemClock().wall_ms() / 1000,
        "clock_error_s": 0.0,
    }
    others = {
        node.node: node.http
        for node in view.nodes
        if node.node != view.node
        and (node.role in ("leader", "follower") or node.live is not False)
        and FORWARDED_HEADER not in request.headers
    }
    started_s = asyncio.get_running_loop().time()
    results = await asyncio.gather(*(_report_of(request, *other, started_s) for other in others.items()))
    found = dict(zip(others, results, strict=True))
    reports = {node: result for node, result in found.items() if not isinstance(result, str)}
    errors = {node: result for node, result in found.items() if isinstance(result, str)}
    return json_response({"node": view.node, "reports": {view.node: own} | reports, "errors": errors})


async def _report_of(request: web.Request, node: str, address: str, started_s: float) -> Json | str:
    """Return another node's report, or the reason why there is none. `started_s` is in event loop time."""
    if not address:
        return "its API address is unknown, because it has never joined"
    try:
        async with asyncio.timeout(REPORT_TIMEOUT_S):
            response = await request.app[PEERS].request("GET", address, request.path, unreachable="")
        took_s = asyncio.get_running_loop().time() - started_s
        assert isinstance(response.body, bytes)
        body = msgspec.json.decode(response.body)
        if response.status != 200:
            return f"{address} responded with {response.status}: {body['detail']}"
        if body["node"] != node:
            return f"{address} is the API of node {body['node']}; set --advertise-http"
        report: Json = body["reports"][node]
        return report | {"clock_s": report["clock_s"] - took_s / 2, "clock_error_s": took_s / 2}
    except TimeoutError:
        return f"{address} did not respond within {REPORT_TIMEOUT_S:g} s"
    except PeerUnreachable as error:
        if isinstance(cause := error.__cause__, aiohttp.ClientConnectorCertificateError):
            reason = getattr(cause.certificate_error, "verify_message", "")
            return f"the certificate of {address} is not accepted: {reason}"
        if isinstance(cause, aiohttp.ClientSSLError):
            return f"the TLS handshake with {address} failed"
        return f"cannot connect to {address}"
    except (msgspec.DecodeError, KeyError, TypeError):
        return f"{address} is not a Horae API"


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
    return json_response(asdict(await api.cluster.unrunnable_jobs(cursor=cursor)))
