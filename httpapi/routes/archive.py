"""Routes of the history archive."""

from __future__ import annotations

from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.web import scopes
from httpapi.web.forwarding import ARCHIVE_PEER_PATH, ARCHIVE_REQUEST_HEADER
from httpapi.web.respond import json_response, stream_bytes
from httpapi.web.routing import Routes
from httpapi.wire.operations import BINARY, Response
from httpapi.wire.responses import LostHistoryResponse
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc

route = Routes(tag="cluster")


class ForgetBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to give up lost history files."""

    dry_run: Annotated[bool, doc("Only list the lost files.")] = False


@route(
    "GET",
    "/v1/cluster/history/{file_name}",
    role="admin",
    scope=scopes.all_teams,
    responses={200: Response("The Parquet file.", media=(BINARY,))},
    errors=(404,),
)
async def history_file(api: Scheduler, request: web.Request, file_name: str) -> web.StreamResponse:
    """Download a history file.

    The header of a backup lists the files that belong to it.
    """
    return await stream_bytes(request, api.archive.download(file_name))


@route(
    "POST",
    "/v1/cluster/history:forget",
    role="admin",
    scope=scopes.all_teams,
    example={"dry_run": True},
    responses={200: Response("The lost files.", LostHistoryResponse)},
    errors=(409,),
)
async def forget_history(api: Scheduler, body: ForgetBody) -> web.Response:
    """Give up lost history files.

    Removes from the archive the files that no reachable member has and that are not in S3, so that queries stop failing
    on them. A member that was unreachable deletes its copies when it returns.
    """
    files, unreachable = await api.archive.forget_lost(dry_run=body.dry_run)
    runs = sum(file.runs for file in files)
    return json_response({"files": [file.path for file in files], "runs": runs, "unreachable": unreachable})


@route("GET", ARCHIVE_PEER_PATH, role="public", scope=scopes.all_teams)
async def archive_peer(api: Scheduler, request: web.Request) -> web.StreamResponse:
    """Serve another node. Its request is signed with the cluster secret, which the service verifies."""
    try:
        signed = bytes.fromhex(request.headers.get(ARCHIVE_REQUEST_HEADER, ""))
    except ValueError:
        signed = b""
    return await stream_bytes(request, api.archive.serve_peer(signed))
