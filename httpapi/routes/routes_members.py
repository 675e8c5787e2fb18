"""Members come and go. Only the leader can see to it: other nodes ask it."""

from __future__ import annotations

from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.web.forwarding import FORWARDED_HEADER, Peers
from httpapi.web.parameters import NODE
from httpapi.web.parsing import IDENTIFIER_LENGTH_MAX, read_json
from httpapi.web.query import Query
from httpapi.web.respond import json_response
from httpapi.wire.operations import Answer, Operation, describes
from httpapi.wire.responses import MembersAnswer
from node.interface import Scheduler, Unavailable

PATH = "/v1/cluster/members"
ADDRESS_LENGTH_MAX = 259
"""The longest name of a host, a colon and a port."""
MEMBERS = {200: Answer(description="The members now.", content=MembersAnswer)}


class MemberBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/cluster/members."""

    node: Annotated[str, msgspec.Meta(max_length=IDENTIFIER_LENGTH_MAX)]
    raft: Annotated[str, msgspec.Meta(min_length=1, max_length=ADDRESS_LENGTH_MAX)]


class MemberRoutes:
    def __init__(self, scheduler: Scheduler, *, peers: Peers) -> None:
        self._scheduler = scheduler
        self._peers = peers

    def table(self) -> list[web.RouteDef]:
        return [web.post(PATH, self.add_member), web.delete(PATH, self.remove_member)]

    @describes(
        Operation(
            summary="Add a member",
            description="Gives a vote to a node that runs and has caught up: one that was started with the members and "
            "itself as --peers, without --bootstrap. Asking again is safe.",
            tag="cluster",
            body=MemberBody,
            answers=MEMBERS,
            errors=(409, 502),
            example={"node": "n4", "raft": "10.0.0.4:7101"},
        )
    )
    async def add_member(self, request: web.Request) -> web.Response:
        Query(request).done()
        body = await read_json(request, MemberBody)
        leader = await self._leader(request)
        if leader != self._peers.node:
            return await self._ask(leader, request, msgspec.json.encode(body))
        return json_response({"members": await self._scheduler.add_member(body.node, raft=body.raft)})

    @describes(
        Operation(
            summary="Remove a member",
            description="Takes the vote from a node, dead or alive; one that leads hands over first. Refused if those "
            "that answer would be no majority then. The node works on until it is stopped. Asking again is safe.",
            tag="cluster",
            parameters=(NODE,),
            answers=MEMBERS,
            errors=(404, 409, 502),
        )
    )
    async def remove_member(self, request: web.Request) -> web.Response:
        query = Query(request)
        node = query.text("node", length_max=IDENTIFIER_LENGTH_MAX) or ""
        if not node:
            query.refuse("node", "is required: the member's id")
        query.done()
        leader = await self._leader(request)
        if leader == node == self._peers.node:
            leader = await self._scheduler.transfer_leadership()
        if leader != self._peers.node:
            return await self._ask(leader, request)
        return json_response({"members": await self._scheduler.remove_member(node)})

    async def _leader(self, request: web.Request) -> str | None:
        """Who is asked by another node is taken for it, so no request goes round."""
        if FORWARDED_HEADER in request.headers:
            return self._peers.node
        return (await self._scheduler.cluster()).leader

    async def _ask(self, leader: str | None, request: web.Request, body: bytes | None = None) -> web.Response:
        address = self._scheduler.node_addresses().get(leader or "")
        if address is None:
            raise Unavailable("No leader is known here right now; the members were not changed.")
        unreachable = f"Node {leader} leads and does not answer."
        return await self._peers.ask(
            request.method, address, PATH, params=request.query, body=body, unreachable=unreachable
        )
