"""Routes that pause and resume the whole cluster."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.web import parameters, scopes
from httpapi.web.respond import json_response
from httpapi.web.routing import Routes
from httpapi.wire import render
from httpapi.wire.operations import Response
from httpapi.wire.responses import ClusterPausedResponse, ResumePreviewResponse
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc
from statemachine.model.limits import DETAIL_LENGTH_MAX

route = Routes(tag="cluster")

LIMIT = replace(parameters.LIMIT, description="Maximum number of jobs to list.")


class ClusterPauseBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to pause the cluster."""

    reason: Annotated[
        Annotated[str, msgspec.Meta(max_length=DETAIL_LENGTH_MAX)] | None, doc("Reason, shown to all users.")
    ] = None


class ClusterResumeBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to resume the cluster."""

    skip_missed: Annotated[
        bool, doc("Record all ticks that are due and have not started as skipped, regardless of `misfire_policy`.")
    ] = False


@route(
    "POST",
    "/v1/cluster:pause",
    role="admin",
    scope=scopes.all_teams,
    body_optional=True,
    example={"reason": "database maintenance"},
    responses={200: Response("The cluster is paused.", ClusterPausedResponse)},
)
async def pause_cluster(api: Scheduler, body: ClusterPauseBody) -> web.Response:
    """Pause the cluster.

    No attempt starts until the cluster is resumed, including retries, backfills and manual runs. Running attempts
    continue, and jobs can still be changed. The response is sent once the pause is effective on every node.
    """
    return json_response({"effective": await api.pause.pause(reason=body.reason)})


@route(
    "POST",
    "/v1/cluster:resume",
    role="admin",
    scope=scopes.all_teams,
    body_optional=True,
    example={"skip_missed": False},
    responses={204: Response("The cluster is not paused.")},
)
async def resume_cluster(api: Scheduler, body: ClusterResumeBody) -> web.Response:
    """Resume the cluster.

    Waiting runs start, and each job's `misfire_policy` applies to the ticks that it missed.
    """
    await api.pause.resume(skip_missed=body.skip_missed)
    return web.Response(status=204)


@route(
    "GET",
    "/v1/cluster/resume-preview",
    role="viewer",
    scope=scopes.all_teams,
    responses={200: Response("The runs that a resume would start.", ResumePreviewResponse)},
)
async def preview_resume(api: Scheduler, limit: Annotated[int, LIMIT]) -> web.Response:
    """Preview a resume.

    Counts the missed ticks and waiting runs that would start if the cluster were resumed now. The counts are upper
    bounds: calendars, `max_runs`, deadlines and overlap policies can still skip runs.
    """
    return json_response(render.resume_preview(await api.pause.preview(limit=limit)))
