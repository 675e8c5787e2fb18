"""The HTTP application of one node: routes and what surrounds them. It is told a Scheduler and knows no more."""

from __future__ import annotations

import ssl
from collections.abc import Callable

from aiohttp import web

from httpapi.middleware.authorization import Access, authorized
from httpapi.middleware.core import guarded, harden, logged, problems
from httpapi.middleware.origin_check import Guard
from httpapi.middleware.rate_limit import REQUESTS_PER_S_DEFAULT, failures_rate_limited, rate_limited
from httpapi.middleware.request_limits import REQUESTS_MAX, WRITES_MAX, bounded, with_tenant
from httpapi.middleware.revocation import until_revoked
from httpapi.middleware.tenancy import ScopedScheduler
from httpapi.routes.audit import AuditRoutes
from httpapi.routes.backfills import BackfillRoutes
from httpapi.routes.calendars import CalendarRoutes
from httpapi.routes.cluster import BackupRoutes, ClusterRoutes, MemberRoutes
from httpapi.routes.docs import DocsRoutes
from httpapi.routes.events import EventRoutes
from httpapi.routes.jobs import BatchRoutes, JobChangeRoutes, JobRoutes, UpcomingRoutes
from httpapi.routes.logs import LogRoutes
from httpapi.routes.runs import CompletionRoutes, RunRoutes
from httpapi.routes.secrets import SecretRoutes
from httpapi.routes.teams import TeamRoutes
from httpapi.routes.tokens import TokenRoutes
from httpapi.routes.ui import UiRoutes
from httpapi.web.connections import CONNECTIONS, Connections
from httpapi.web.event_stream import EventStreams
from httpapi.web.forwarding import Peers
from httpapi.web.time_slices import TimeSlices
from node.interface import Scheduler


def build_app(
    scheduler: Scheduler,
    *,
    node: str = "",
    address: str = "127.0.0.1:8101",
    version: str = "",
    access_log: bool = False,
    access: Access = Access(),  # noqa: B008 (frozen)
    requests_max: int = REQUESTS_MAX,
    writes_max: int = WRITES_MAX,
    requests_per_s: float = REQUESTS_PER_S_DEFAULT,
    peer_tls: ssl.SSLContext | None = None,
    more_metrics: Callable[[], bytes] = bytes,
) -> web.Application:
    """The API over `scheduler`. `node` is this node's id (so that it never asks itself for a log), `address` the
    'host:port' that it listens on: on loopback, requests with a foreign Host header are refused (guard.py).

    `requests_per_s` is what one client may ask for (0: no limit). `access` says who is let in, `peer_tls` how other
    nodes prove who they are (None: nodes do not speak TLS). `more_metrics` is what /metrics has beside those of the
    scheduler, as exposition. `access_log=True` logs a structured record a request. Serve it with server.py."""
    slices = TimeSlices()
    middlewares = [logged()] if access_log else []
    middlewares += [problems(slices), guarded(Guard(address)), failures_rate_limited(requests_per_s)]
    middlewares += [authorized(scheduler, access), with_tenant(scheduler), rate_limited(requests_per_s)]
    middlewares += [until_revoked, bounded(slices, requests_max, writes_max)]
    scheduler = ScopedScheduler(scheduler)
    peers = Peers(node, peer_tls)
    app = web.Application(middlewares=middlewares)
    app[CONNECTIONS] = Connections()
    app.add_routes(JobRoutes(scheduler).table())
    app.add_routes(BatchRoutes(scheduler, slices).table())
    app.add_routes(JobChangeRoutes(scheduler).table())
    app.add_routes(BackfillRoutes(scheduler).table())
    app.add_routes(CalendarRoutes(scheduler).table())
    app.add_routes(RunRoutes(scheduler).table())
    app.add_routes(CompletionRoutes(scheduler).table())
    app.add_routes(TeamRoutes(scheduler).table())
    app.add_routes(TokenRoutes(scheduler).table())
    app.add_routes(SecretRoutes(scheduler).table())
    app.add_routes(AuditRoutes(scheduler).table())
    streams = EventStreams(slices)
    app.on_shutdown.append(streams.close)
    app.add_routes(LogRoutes(scheduler, peers=peers, streams=streams).table())
    app.add_routes(BackupRoutes(scheduler).table())
    app.add_routes(UpcomingRoutes(scheduler).table())
    app.add_routes(EventRoutes(scheduler, streams=streams).table())
    app.add_routes(ClusterRoutes(scheduler, peers=peers, more_metrics=more_metrics).table())
    app.add_routes(MemberRoutes(scheduler, peers=peers).table())
    app.add_routes(DocsRoutes(version=version).table())
    app.add_routes(UiRoutes().table())
    app.on_response_prepare.append(harden)
    return app
