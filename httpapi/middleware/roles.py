"""Which role each call needs: one table. What is not in it needs the greatest.

The roles, each with all that those before it may: `viewer` reads; `operator` acts on jobs and runs that are there;
`editor` changes jobs, calendars and secrets; `admin` changes who may do what, and the cluster."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

from aiohttp import web

from httpapi.routes.ui import PAGE_PATHS
from node.interface import Role

Need = Role | Literal["nothing", "probe", "attempt"]
"""`nothing`: it tells nothing of what is here. `probe`: as the node was told for this path (authorization.py).
`attempt`: the token that the target of an attempt was handed for it, or the role of an operator."""

_PAGES: Mapping[str, Need] = {f"GET {path}": "nothing" for path in ("/", *PAGE_PATHS, "/ui/assets/{name}")}
NEEDS: Mapping[str, Need] = {
    **_PAGES,
    "GET /v1/jobs": "viewer",
    "GET /v1/jobs/{job_id}": "viewer",
    "GET /v1/jobs/{job_id}/runs": "viewer",
    "GET /v1/jobs/{job_id}/backfills": "viewer",
    "GET /v1/runs": "viewer",
    "GET /v1/runs/{run_id}": "viewer",
    "GET /v1/runs/{run_id}/log": "viewer",
    "GET /v1/upcoming": "viewer",
    "GET /v1/events": "viewer",
    "GET /v1/schedules:preview": "viewer",
    "GET /v1/calendars": "viewer",
    "GET /v1/calendars/{calendar}": "viewer",
    "GET /v1/secrets": "viewer",
    "GET /v1/secrets/{secret}": "viewer",
    "GET /v1/teams": "viewer",
    "GET /v1/teams/{team}": "viewer",
    "GET /v1/cluster": "viewer",
    "POST /v1/jobs/{job_id}:pause": "operator",
    "POST /v1/jobs/{job_id}:resume": "operator",
    "POST /v1/jobs/{job_id}:run": "operator",
    "POST /v1/jobs/{job_id}:backfill": "operator",
    "POST /v1/backfills/{backfill_id}:cancel": "operator",
    "POST /v1/runs/{run_id}:cancel": "operator",
    "POST /v1/runs/{run_id}:redrive": "operator",
    "POST /v1/runs:redrive": "operator",
    "POST /v1/jobs": "editor",
    "POST /v1/jobs:batch": "editor",
    "PUT /v1/jobs/{job_id}": "editor",
    "PATCH /v1/jobs/{job_id}": "editor",
    "DELETE /v1/jobs/{job_id}": "editor",
    "PUT /v1/calendars/{calendar}": "editor",
    "DELETE /v1/calendars/{calendar}": "editor",
    "PUT /v1/secrets/{secret}": "editor",
    "DELETE /v1/secrets/{secret}": "editor",
    "PUT /v1/teams/{team}": "admin",
    "DELETE /v1/teams/{team}": "admin",
    "POST /v1/jobs/{job_id}:release": "admin",
    "GET /v1/audit": "admin",
    "GET /v1/tokens": "admin",
    "POST /v1/tokens": "admin",
    "DELETE /v1/tokens/{token_id}": "admin",
    "POST /v1/cluster:transfer": "admin",
    "POST /v1/cluster:drain": "admin",
    "POST /v1/cluster/members": "admin",
    "DELETE /v1/cluster/members": "admin",
    "GET /v1/cluster/snapshot": "admin",
    "POST /v1/runs/{run_id}:complete": "attempt",
    "POST /v1/runs/{run_id}:heartbeat": "attempt",
    "GET /healthz": "probe",
    "GET /readyz": "probe",
    "GET /metrics": "probe",
    "GET /openapi.json": "nothing",
    "GET /docs": "nothing",
    "GET /docs/style.css": "nothing",
}


def need_of(request: web.Request) -> Need:
    """What is not there is told to whoever may read."""
    resource = request.match_info.route.resource
    if resource is None:
        return "viewer"
    method = "GET" if request.method == "HEAD" else request.method
    return NEEDS.get(f"{method} {resource.canonical}", "admin")
