"""Cluster routes: status, leadership, draining, membership, backups, the archive, workers and pausing."""

from dataclasses import replace
from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.formats import render
from httpapi.formats.decode import shorten
from httpapi.formats.operations import BINARY, Response
from httpapi.formats.responses import (
    ClockJumpResponse,
    ClusterPausedResponse,
    ClusterResponse,
    LeaderResponse,
    LostHistoryResponse,
    MembersResponse,
    PurgeResponse,
    ResumePreviewResponse,
    WorkerPageResponse,
)
from httpapi.formats.websocket import WebSocketChannel, WorkerSocket
from httpapi.framework import parameters, scopes
from httpapi.framework.forwarding import ARCHIVE_PEER_PATH, ARCHIVE_REQUEST_HEADER, FORWARDED_HEADER, PEERS
from httpapi.framework.parameters import (
    Paging,
    ReadConsistency,
)
from httpapi.framework.parsing import IDENTIFIER_LENGTH_MAX
from httpapi.framework.respond import (
    APPLIED_INDEX_HEADER,
    json_response,
    page_response,
    stream_bytes,
)
from httpapi.framework.routing import Routes
from httpapi.framework.scopes import visible_status
from node.base.worker_protocol import CONNECT_PATH
from node.interface.access import CALLER
from node.interface.errors import Malformed, NotFound, Unavailable
from node.interface.joining import INVITE_PATH, JOIN_PATH, InviteRequest, JoinRequest
from node.interface.paging import Consistency
from node.interface.responses import ClusterResumedResponse, NodeResponse
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc
from statemachine.model.limits import DETAIL_LENGTH_MAX

route = Routes(tag="cluster")

ADDRESS_LENGTH_MAX = 259
"""The longest host name, plus a colon and a port."""
DEADLINE_S_MAX = 366 * 86_400
NODE = replace(parameters.text("node", "The member's node ID."), required=True)
PREFIX = parameters.text("prefix", "Only the cluster workers whose node ID starts with this text.")
MEMBERS = {200: Response("The members after the change.", MembersResponse)}

PREVIEW_LIMIT = replace(parameters.LIMIT, description="Maximum number of jobs to list.")


class TransferBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to transfer leadership. `to` is a member's node ID."""

    to: Annotated[str | None, doc("ID of the new leader. Defaults to the most up-to-date member.")] = None


class DrainBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to drain a node or to return it to service."""

    node: Annotated[str | None, doc("Node ID. Defaults to the node that receives the request.")] = None
    undo: Annotated[bool, doc("Return the node to service.")] = False
    deadline_s: Annotated[
        Annotated[float, msgspec.Meta(ge=0, le=DEADLINE_S_MAX)] | None,
        doc("Seconds after which the remaining attempts are stopped and redelivered. Defaults to no deadline."),
    ] = None


class PurgeBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A statement that a node's machine is off."""

    node: Annotated[str, msgspec.Meta(max_length=IDENTIFIER_LENGTH_MAX), doc("Node ID.")]


class MemberBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to add a voting member."""

    node: Annotated[str, msgspec.Meta(max_length=IDENTIFIER_LENGTH_MAX), doc("Node ID.")]
    raft: Annotated[
        str, msgspec.Meta(min_length=1, max_length=ADDRESS_LENGTH_MAX), doc("The node's Raft address (`--raft`).")
    ]


@route(
    "GET",
    "/v1/cluster",
    role="viewer",
    scope=scopes.in_handler,
    responses={200: Response("The cluster and its nodes.", ClusterResponse, headers=(APPLIED_INDEX_HEADER,))},
)
async def cluster(api: Scheduler, consistency: ReadConsistency) -> web.Response:
    """Get cluster status.

    For a token that is limited to a team, the fields about keys, backups, storage and connection errors are null.
    """
    view = await api.cluster.status(consistency=consistency)
    return json_response(visible_status(view), headers={APPLIED_INDEX_HEADER: str(view.applied_index)})


@route.read(
    "/v1/cluster/workers",
    Response("A page of cluster workers.", WorkerPageResponse),
    role="viewer",
    scope=scopes.all_teams,
)
async def list_workers(api: Scheduler, prefix: Annotated[str | None, PREFIX], page: Paging) -> web.Response:
    """List cluster workers by node ID.

    A cluster worker that has stopped is listed for ten minutes, or for as long as it holds runs.
    """
    return page_response(await api.cluster.workers(prefix=prefix or "", **page), render.worker)


@route(
    "DELETE",
    "/v1/cluster/alarms",
    role="admin",
    scope=scopes.all_teams,
    audit="clear_alarm",
    responses={204: Response("The alarm was cleared.")},
    errors=(404, 409),
)
async def clear_alarm(api: Scheduler, node: Annotated[str, NODE]) -> web.Response:
    """Clear a corruption alarm.

    Fails with 404 if the node has no alarm, and with 409 while it is rebuilding.
    """
    await api.cluster.clear_alarm(node)
    return web.Response(status=204)


@route(
    "POST",
    "/v1/cluster:transfer",
    role="admin",
    scope=scopes.all_teams,
    audit="transfer_leadership",
    body_optional=True,
    example={},
    responses={200: Response("The new leader.", LeaderResponse)},
    errors=(409, 502),
)
async def transfer(api: Scheduler, request: web.Request, body: TransferBody) -> web.Response:
    """Transfer leadership.

    Without `to`, leadership goes to the member with the most up-to-date log.
    """
    leader = await _leader(api, request, "local")
    if leader != request.app[PEERS].node:
        return await _forward_to_leader(api, request, leader, body)
    return json_response({"leader": await api.cluster.transfer_leadership(to=body.to)})


@route(
    "POST",
    "/v1/cluster:drain",
    role="admin",
    scope=scopes.all_teams,
    body_optional=True,
    example={"node": "n2", "undo": False},
    responses={200: Response("The node after the change.", NodeResponse)},
    errors=(404, 409, 502),
)
async def drain(api: Scheduler, request: web.Request, body: DrainBody) -> web.Response:
    """Drain a node, or return it to service.

    Use this before maintenance. A draining node claims no runs, owns no buckets and gives up leadership. Its running
    attempts continue until they finish or `deadline_s` passes, and it keeps voting and serving the API. The drain is
    complete when the node's `claims` is 0. Restarting the node ends the drain.
    """
    peers = request.app[PEERS]
    if body.node is None or body.node == peers.node:
        return json_response(await api.cluster.drain(undo=body.undo, deadline_s=body.deadline_s))
    addresses, gateway = api.cluster.node_addresses(), api.cluster.worker_gateway(body.node)
    if FORWARDED_HEADER in request.headers or (gateway is not None and gateway == addresses.get(peers.node)):
        return json_response(await api.cluster.drain_worker(body.node, undo=body.undo, deadline_s=body.deadline_s))
    address = gateway or addresses.get(body.node)
    if address is None:
        raise NotFound(
            f"There is no live node {shorten(body.node)!r}. See `horae cluster status` and `horae cluster workers`. If "
            "the node holds runs and its machine is off, release them with `horae cluster purge`."
        )
    unreachable = f"Node {body.node} is not responding."
    return await peers.request("POST", address, request.path, body=msgspec.json.encode(body), unreachable=unreachable)


@route(
    "POST",
    "/v1/cluster:purge",
    role="admin",
    scope=scopes.all_teams,
    audit="purge",
    example={"node": "n3"},
    responses={200: Response("The node holds no more runs.", PurgeResponse)},
    errors=(404, 409),
)
async def purge(api: Scheduler, body: PurgeBody) -> web.Response:
    """Release the runs of a node whose machine is off.

    Its attempts are recorded as lost at once, without waiting for `lease_s`, and their runs are redelivered unless they
    are `at_most_once`. An attempt that still runs on that machine will overlap its redelivery. Fails with 409 if the
    node has a live session. The members do not change. The request is safe to retry.
    """
    return json_response({"node": body.node, "revoked": await api.cluster.purge(body.node)})


@route(
    "POST",
    "/v1/cluster/members",
    role="admin",
    scope=scopes.all_teams,
    audit="add_member",
    example={"node": "n4", "raft": "10.0.0.4:7101"},
    responses=MEMBERS,
    errors=(409, 502),
)
async def add_member(api: Scheduler, request: web.Request, body: MemberBody) -> web.Response:
    """Add a member.

    Promotes a learner that has caught up to a voter. Start the node first, with an empty data directory and the current
    members and itself as `--peers`. The request is safe to retry.
    """
    leader = await _leader(api, request)
    if leader != request.app[PEERS].node:
        return await _forward_to_leader(api, request, leader, body)
    return json_response({"members": await api.cluster.add_member(body.node, raft=body.raft)})


@route(
    "DELETE",
    "/v1/cluster/members",
    role="admin",
    scope=scopes.all_teams,
    audit="remove_member",
    responses=MEMBERS,
    errors=(404, 409, 502),
)
async def remove_member(api: Scheduler, request: web.Request, node: Annotated[str, NODE]) -> web.Response:
    """Remove a member.

    Removes a voter, whether it is up or down. A leader transfers leadership first. The request is rejected if the
    remaining reachable members would not form a quorum. The node keeps running jobs until it is stopped. The request
    is safe to retry.
    """
    leader, own = await _leader(api, request), request.app[PEERS].node
    if leader == node == own:
        leader = await api.cluster.transfer_leadership()
    if leader != own:
        return await _forward_to_leader(api, request, leader)
    return json_response({"members": await api.cluster.remove_member(node)})


@route("POST", INVITE_PATH, role="cluster-key", scope=scopes.all_teams)
async def invite(api: Scheduler, body: InviteRequest) -> web.Response:
    """Create a join token. An admin token is not enough, because the join token obtains the cluster's keys."""
    return json_response(await api.admissions.invite(body))


@route("POST", JOIN_PATH, role="join", scope=scopes.all_teams, audit="use_join_token")
async def join(api: Scheduler, body: JoinRequest) -> web.Response:
    """Admit a machine. The protocol is internal (node/interface/joining.py)."""
    caller = CALLER.get()
    assert caller is not None, "the route requires a role"
    return json_response(await api.admissions.admit(caller.caller_id, body))


@route(
    "GET",
    "/v1/cluster/snapshot",
    role="admin",
    scope=scopes.all_teams,
    responses={200: Response("The backup, ending with a checksum.", media=(BINARY,))},
)
async def snapshot(api: Scheduler, request: web.Request) -> web.StreamResponse:
    """Download a backup.

    A consistent snapshot of all jobs, runs, teams, calendars and secrets, including every write acknowledged before
    the request. Run logs and history files are not included. `horae cluster restore` creates a new cluster from it.
    """
    return await stream_bytes(request, api.cluster.backup())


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


@route("GET", CONNECT_PATH, role="worker", scope=scopes.in_handler)
async def connect_worker(api: Scheduler, request: web.Request) -> web.StreamResponse:
    """Connect a stateless cluster worker. The protocol is internal (node/base/worker_protocol.py)."""
    caller, transport = CALLER.get(), request.transport
    socket = WorkerSocket()
    if caller is None or transport is None or not socket.can_prepare(request):
        raise Malformed("This path accepts only WebSocket connections from `horae worker`.")
    try:
        await socket.prepare(request)
    except ConnectionError:
        raise Malformed("The worker closed the connection.") from None
    await api.workers.serve(WebSocketChannel(socket, transport.abort), caller.caller_id)
    return socket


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
    limit: Annotated[int, doc("Maximum number of jobs to list."), msgspec.Meta(ge=1)] = 50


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
    responses={200: Response("The cluster is not paused.", ClusterResumedResponse)},
)
async def resume_cluster(api: Scheduler, body: ClusterResumeBody) -> web.Response:
    """Resume the cluster.

    Waiting runs start, and each job's `misfire_policy` applies to the ticks that it missed. The response lists the
    ticks that are skipped, with the commands that run them. It lists none if the cluster was not paused.
    """
    return json_response(await api.pause.resume(skip_missed=body.skip_missed, limit=body.limit))


@route(
    "POST",
    "/v1/cluster:accept-time",
    role="admin",
    scope=scopes.all_teams,
    audit="accept_clock",
    responses={200: Response("The cluster time has followed this jump.", ClockJumpResponse)},
    errors=(409,),
)
async def accept_time(api: Scheduler) -> web.Response:
    """Accept a clock jump.

    When most members' clocks jump by more than 15 seconds, the cluster keeps its own time for five minutes and reports
    `clock_jump` in its status. This request makes it follow the clocks at once.
    """
    return json_response(render.clock_jump(await api.cluster.accept_time()))


@route(
    "GET",
    "/v1/cluster/resume-preview",
    role="viewer",
    scope=scopes.all_teams,
    responses={200: Response("The runs that a resume would start.", ResumePreviewResponse)},
)
async def preview_resume(api: Scheduler, limit: Annotated[int, PREVIEW_LIMIT]) -> web.Response:
    """Preview a resume.

    Counts the missed ticks and waiting runs that would start if the cluster were resumed now. The counts are upper
    bounds: calendars, `max_runs`, deadlines and overlap policies can still skip runs.
    """
    return json_response(render.resume_preview(await api.pause.preview(limit=limit)))


async def _leader(api: Scheduler, request: web.Request, consistency: Consistency = "linearizable") -> str | None:
    """Return the leader's ID. For a forwarded request, return this node's, so that it is never forwarded twice."""
    if FORWARDED_HEADER in request.headers:
        return request.app[PEERS].node
    return (await api.cluster.status(consistency=consistency)).leader


async def _forward_to_leader(
    api: Scheduler, request: web.Request, leader: str | None, body: msgspec.Struct | None = None
) -> web.Response:
    address = api.cluster.node_addresses().get(leader or "")
    if address is None:
        raise Unavailable("No leader is known to this node; nothing was changed. Retry the request.")
    return await request.app[PEERS].request(
        request.method,
        address,
        request.path,
        params=request.query,
        body=None if body is None else msgspec.json.encode(body),
        unreachable=f"The leader, node {leader}, is not responding.",
    )
