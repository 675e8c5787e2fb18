"""Cluster routes: status, leadership, draining, membership and backups."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.web import parameters, scopes
from httpapi.web.forwarding import FORWARDED_HEADER, PEERS
from httpapi.web.parameters import (
    Paging,
    ReadConsistency,
)
from httpapi.web.parsing import IDENTIFIER_LENGTH_MAX
from httpapi.web.redaction import visible_status
from httpapi.web.respond import (
    APPLIED_INDEX_HEADER,
    READ_HEADERS,
    json_response,
    page_response,
    stream_bytes,
)
from httpapi.web.routing import Routes
from httpapi.wire import render
from httpapi.wire.decode import shorten
from httpapi.wire.operations import BINARY, Response
from httpapi.wire.responses import (
    ClusterResponse,
    LeaderResponse,
    MembersResponse,
    NodeResponse,
    PurgeResponse,
    WorkerPageResponse,
)
from node.interface.errors import NotFound, Unavailable
from node.interface.paging import Consistency
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc

route = Routes(tag="cluster")

ADDRESS_LENGTH_MAX = 259
"""The longest host name, plus a colon and a port."""
DEADLINE_S_MAX = 366 * 86_400
NODE = replace(parameters.text("node", "The member's node ID."), required=True)
PREFIX = parameters.text("prefix", "Only the workers whose node ID starts with this text.")
MEMBERS = {200: Response("The members after the change.", MembersResponse)}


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


@route(
    "GET",
    "/v1/cluster/workers",
    role="viewer",
    scope=scopes.all_teams,
    responses={200: Response("A page of workers.", WorkerPageResponse, headers=READ_HEADERS)},
)
async def list_workers(api: Scheduler, prefix: Annotated[str | None, PREFIX], page: Paging) -> web.Response:
    """List workers by node ID.

    A worker that has stopped is listed for ten minutes, or for as long as it holds runs.
    """
    return page_response(await api.cluster.workers(prefix=prefix or "", **page), render.worker)


@route(
    "DELETE",
    "/v1/cluster/alarms",
    role="admin",
    scope=scopes.all_teams,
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
        return json_response(render.node(await api.cluster.drain(undo=body.undo, deadline_s=body.deadline_s)))
    addresses, gateway = api.cluster.node_addresses(), api.cluster.worker_gateway(body.node)
    if FORWARDED_HEADER in request.headers or (gateway is not None and gateway == addresses.get(peers.node)):
        drained = await api.cluster.drain_worker(body.node, undo=body.undo, deadline_s=body.deadline_s)
        return json_response(render.node(drained))
    address = gateway or addresses.get(body.node)
    if address is None:
        raise NotFound(
            f"There is no live node {shorten(body.node)!r}. See `horae cluster status`. If the node holds runs and its "
            "machine is off, release them with `horae cluster purge`."
        )
    unreachable = f"Node {body.node} is not responding."
    return await peers.request("POST", address, request.path, body=msgspec.json.encode(body), unreachable=unreachable)


@route(
    "POST",
    "/v1/cluster:purge",
    role="admin",
    scope=scopes.all_teams,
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


@route("DELETE", "/v1/cluster/members", role="admin", scope=scopes.all_teams, responses=MEMBERS, errors=(404, 409, 502))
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
