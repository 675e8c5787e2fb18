"""The aiohttp application of one node: its routes and middleware."""

import ssl
from collections.abc import Callable

from aiohttp import web

from httpapi.formats.problem import problem_response
from httpapi.framework.event_stream import STREAMS, EventStreams
from httpapi.framework.forwarding import PEERS, Peers
from httpapi.framework.proxy import PROXY, ReverseProxy
from httpapi.framework.routing import SCHEDULER
from httpapi.framework.time_slices import TimeSlices
from httpapi.middleware.authorization import Access, authorized, until_revoked
from httpapi.middleware.cluster_id import add_cluster_id, same_cluster
from httpapi.middleware.connections import CONNECTIONS, Connections
from httpapi.middleware.core import add_security_headers, logged, problems
from httpapi.middleware.origin_check import origin_checked
from httpapi.middleware.rate_limit import RateLimit, failures_rate_limited, loop_time_s, rate_limited
from httpapi.middleware.request_limits import bounded, with_tenant
from httpapi.routes import access as access_routes
from httpapi.routes import (
    applications,
    backfills,
    changes,
    cluster,
    dead_runs,
    events,
    groups,
    health,
    jobs,
    login,
    logs,
    notifications,
    overview,
    runs,
    schedules,
    secrets,
    tasks,
    teams,
    ui,
)
from httpapi.sso.sign_on import SIGN_ON, SignOn
from node.base.config import REQUESTS_PER_S_DEFAULT
from node.interface.errors import Unavailable
from node.interface.shared_limit import SharedLimit
from node.service.scheduler import Scheduler

ROUTE_TABLES = (
    jobs.route,
    backfills.route,
    schedules.calendar_route,
    runs.route,
    overview.route,
    dead_runs.route,
    teams.route,
    groups.route,
    applications.route,
    tasks.route,
    notifications.route,
    changes.route,
    access_routes.route,
    login.route,
    secrets.route,
    access_routes.audit_route,
    logs.route,
    cluster.route,
    health.route,
    events.route,
    schedules.route,
    health.probe_route,
    ui.docs_route,
    ui.route,
)
"""The route tables, in the order in which the OpenAPI document lists them."""


def build_unavailable_app(
    error_for: Callable[[str], Unavailable], metrics_text: Callable[[], tuple[bytes, str]]
) -> web.Application:
    """Build the API of a node that has no usable database yet: every path but /healthz and /metrics fails with 503.

    `error_for` gives the error for a path. Tokens cannot be verified without the database, so anybody can read it.
    """

    async def respond(request: web.Request) -> web.Response:
        if request.path == "/healthz":
            return await health.healthz()
        if request.path == "/metrics":
            body, content_type = metrics_text()
            return web.Response(body=body, headers={"Content-Type": content_type})
        return problem_response(error_for(request.path), method=request.method)

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", respond)
    app.on_response_prepare.append(add_security_headers)
    return app


def build_app(
    scheduler: Scheduler,
    *,
    node: str = "",
    address: str = "127.0.0.1:8101",
    advertised: str | None = None,
    proxy: ReverseProxy = ReverseProxy(),  # noqa: B008 (frozen)
    version: str = "",
    access_log: bool = False,
    access: Access = Access(),  # noqa: B008 (frozen)
    sign_on: SignOn | None = None,
    requests_per_s: float = REQUESTS_PER_S_DEFAULT,
    peer_tls: ssl.SSLContext | None = None,
    more_metrics: Callable[[], bytes] = bytes,
) -> web.Application:
    """Build the HTTP API for `scheduler`. Serve it with httpapi.server.

    `node` is this node's ID. `address` is its listen address; on loopback, the Host header must be a loopback name,
    the `advertised` address or the public URL's host.
    `requests_per_s` is the rate limit per client (0 for none). `peer_tls` verifies other nodes when requests
    are forwarded (None for plain HTTP). `more_metrics` returns Prometheus text to append to /metrics.
    """
    slices = TimeSlices()
    middlewares = [logged()] if access_log else []
    middlewares += [problems(slices), origin_checked(address, advertised, proxy.public_url)]
    middlewares += [failures_rate_limited(requests_per_s), same_cluster]
    middlewares += [authorized(scheduler, access), with_tenant(scheduler), rate_limited(requests_per_s)]
    middlewares += [until_revoked, bounded(slices)]
    app = web.Application(middlewares=middlewares)
    app[SCHEDULER] = scheduler
    app[PROXY] = proxy
    app[SIGN_ON] = sign_on or SignOn()
    if sign_on is not None and sign_on.providers:
        scheduler.diagnosis.conditions.add(lambda: sign_on.findings(node))
        scheduler.diagnosis.conditions.settings["--sso-config"] = sign_on.digest()
    app[login.LIMITS] = login.LoginLimits()
    app[CONNECTIONS] = Connections()
    app[PEERS] = Peers(node, peer_tls)
    app[STREAMS] = EventStreams()
    app[jobs.BATCHES] = SharedLimit("concurrent batches", jobs.BATCHES_MAX)
    app[logs.LOCAL_READS] = SharedLimit("log reads", logs.LOG_READS_MAX)
    app[logs.REMOTE_READS] = SharedLimit("log reads", logs.LOG_READS_MAX)
    app[notifications.TEST_RATE] = RateLimit(notifications.TESTS_PER_S, loop_time_s, notifications.TESTS_BURST)
    app[health.MORE_METRICS] = more_metrics
    app[ui.DOCS] = ui.Docs(app, version)
    for table in ROUTE_TABLES:
        app.add_routes(table)
    app.on_shutdown.extend((app[STREAMS].close, applications.end_polls))
    app.on_response_prepare.extend((add_security_headers, add_cluster_id))
    return app
