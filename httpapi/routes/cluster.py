"""The cluster's state, who leads it, the preview of schedules, and what probes and collectors ask."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.web.forwarding import FORWARDED_HEADER, Peers
from httpapi.web.parameters import (
    CONSISTENCY,
    NODE,
    PREVIEW_COUNT,
    PREVIEW_FROM,
    PREVIEW_JOB,
    PREVIEW_TICKS_DEFAULT,
    SCHEDULE,
    ZONE,
    ZONE_LENGTH_MAX,
)
from httpapi.web.parsing import IDENTIFIER_LENGTH_MAX, read_json, read_json_or_empty
from httpapi.web.query import Query
from httpapi.web.respond import APPLIED_INDEX_HEADER, json_response, write_piece
from httpapi.wire import render
from httpapi.wire.decode import shorten
from httpapi.wire.operations import BINARY, TEXT, Operation, Response, describes
from httpapi.wire.responses import (
    ClusterResponse,
    LeaderResponse,
    MembersResponse,
    NodeResponse,
    PreviewResponse,
    StatusResponse,
)
from node.interface import PREVIEW_TICKS_MAX, SCHEDULES_MAX, NotFound, Scheduler, Unavailable


class TransferBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/cluster:transfer, which may be left out. `to`: a member's node id."""

    to: str | None = None


class DrainBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/cluster:drain, which may be left out."""

    node: str | None = None
    undo: bool = False


class ClusterRoutes:
    def __init__(self, scheduler: Scheduler, *, peers: Peers, more_metrics: Callable[[], bytes]) -> None:
        self._scheduler = scheduler
        self._peers = peers
        self._more_metrics = more_metrics

    def table(self) -> list[web.RouteDef]:
        return [
            web.get("/v1/cluster", self.cluster),
            web.post("/v1/cluster:transfer", self.transfer),
            web.post("/v1/cluster:drain", self.drain),
            web.get("/v1/schedules:preview", self.preview),
            web.get("/healthz", self.healthz),
            web.get("/readyz", self.readyz),
            web.get("/metrics", self.metrics),
        ]

    @describes(
        Operation(
            summary="Show the cluster and its nodes",
            tag="cluster",
            parameters=(CONSISTENCY,),
            answers={
                200: Response(description="The cluster.", content=ClusterResponse, headers=("Horae-Applied-Index",))
            },
        )
    )
    async def cluster(self, request: web.Request) -> web.Response:
        query = Query(request)
        consistency = query.consistency()
        query.done()
        view = await self._scheduler.cluster(consistency=consistency)
        return json_response(render.cluster(view), headers={APPLIED_INDEX_HEADER: str(view.applied_index)})

    @describes(
        Operation(
            summary="Hand the leadership over",
            tag="cluster",
            body=TransferBody,
            body_optional=True,
            example={},
            answers={200: Response(description="Who leads now.", content=LeaderResponse)},
            errors=(409, 502),
        )
    )
    async def transfer(self, request: web.Request) -> web.Response:
        """Hand the leadership to `to`, or to whoever has most of the log. Only the leader can: others ask it, once."""
        Query(request).done()
        body = await read_json_or_empty(request, TransferBody)
        leader = (await self._scheduler.cluster(consistency="local")).leader
        if leader == self._peers.node or FORWARDED_HEADER in request.headers:
            return json_response({"leader": await self._scheduler.transfer_leadership(to=body.to)})
        address = None if leader is None else self._scheduler.node_addresses().get(leader)
        if address is None:
            raise Unavailable("No leader that could hand over is known here right now; nothing was changed.")
        return await self._peers.ask(
            "POST",
            address,
            "/v1/cluster:transfer",
            body=msgspec.json.encode(body),
            unreachable=f"Node {leader} leads and does not answer.",
        )

    @describes(
        Operation(
            summary="Let a node rest, or work again",
            description="A node that rests takes no claims, owns no buckets and does not lead; what runs on it ends by "
            "itself, and it goes on voting and answering. For work on its machine. A restart ends it.",
            tag="cluster",
            body=DrainBody,
            body_optional=True,
            answers={200: Response(description="The node, as it is then.", content=NodeResponse)},
            errors=(404, 409, 502),
            example={"node": "n2", "undo": False},
        )
    )
    async def drain(self, request: web.Request) -> web.Response:
        """A node answers for itself, and asks the one that is meant, once."""
        Query(request).done()
        body = await read_json_or_empty(request, DrainBody)
        if body.node in (None, self._peers.node) or FORWARDED_HEADER in request.headers:
            return json_response(render.node(await self._scheduler.drain(undo=body.undo)))
        address = self._scheduler.node_addresses().get(body.node)
        if address is None:
            raise NotFound(f"There is no live node {shorten(body.node)!r}.")
        return await self._peers.ask(
            "POST",
            address,
            "/v1/cluster:drain",
            body=msgspec.json.encode(body),
            unreachable=f"Node {body.node} does not answer.",
        )

    @describes(
        Operation(
            summary="Say what a schedule means",
            tag="schedules",
            parameters=(SCHEDULE, ZONE, PREVIEW_FROM, PREVIEW_COUNT, PREVIEW_JOB),
            answers={200: Response(description="The schedule in words, and its next ticks.", content=PreviewResponse)},
            errors=(404, 422),
        )
    )
    async def preview(self, request: web.Request) -> web.Response:
        """The next `n` ticks of one or more expressions. `job_id` gives the H fields and the jitter of that job;
        without expressions, what is to come of the job itself is shown."""
        query = Query(request)
        schedule = query.texts("schedule", count_max=SCHEDULES_MAX)
        tz, from_ms = query.text("tz", length_max=ZONE_LENGTH_MAX), query.instant_ms("from")
        count = query.integer("n", least=1, most=PREVIEW_TICKS_MAX, default=PREVIEW_TICKS_DEFAULT)
        job_id = query.text("job_id", length_max=IDENTIFIER_LENGTH_MAX)
        if not schedule and job_id is None:
            query.refuse("schedule", "is required (or job_id, for the schedule of a job)")
        if not schedule and tz is not None:
            query.refuse("tz", "belongs to schedule; a job has its own")
        query.done()
        zone = tz or "UTC"
        preview = await self._scheduler.preview(schedule=schedule, tz=zone, from_ms=from_ms, count=count, job_id=job_id)
        if not schedule and job_id is not None:
            job = (await self._scheduler.job(job_id))[0].job
            schedule, zone = list(job.expressions), job.tz
        return json_response(render.preview(preview, schedule=schedule, tz=zone))

    @describes(
        Operation(
            summary="Whether the process answers",
            tag="probes",
            answers={200: Response(description="It does.", content=StatusResponse)},
        )
    )
    async def healthz(self, request: web.Request) -> web.Response:
        """200 while the process answers at all; says nothing about the cluster."""
        return json_response({"status": "ok"})

    @describes(
        Operation(
            summary="Whether this node reaches a quorum and its scheduling moves",
            tag="probes",
            answers={200: Response(description="It does.", content=StatusResponse)},
        )
    )
    async def readyz(self, request: web.Request) -> web.Response:
        """200 when this node reaches a quorum and its scheduling moves, else 503 with the reason."""
        reason = self._scheduler.ready()
        if reason is not None:
            raise Unavailable(reason)
        return json_response({"status": "ready"})

    @describes(
        Operation(
            summary="Prometheus metrics",
            tag="probes",
            answers={200: Response(description="The exposition.", media=(TEXT,))},
        )
    )
    async def metrics(self, request: web.Request) -> web.Response:
        body, content_type = self._scheduler.metrics_text()
        return web.Response(body=body + self._more_metrics(), headers={"Content-Type": content_type})


PATH = "/v1/cluster/members"
ADDRESS_LENGTH_MAX = 259
"""The longest name of a host, a colon and a port."""
MEMBERS = {200: Response(description="The members now.", content=MembersResponse)}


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


class BackupRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [web.get("/v1/cluster/snapshot", self.snapshot)]

    @describes(
        Operation(
            summary="Take a backup of the cluster",
            description="All jobs, runs, teams and calendars as of one moment: whatever was acknowledged before is in "
            "it, secrets, too. `horae cluster restore` makes the data directories of a new cluster of it. What runs "
            "put out is not in it.",
            tag="cluster",
            answers={200: Response(description="The backup, with a check at its end.", media=(BINARY,))},
        )
    )
    async def snapshot(self, request: web.Request) -> web.StreamResponse:
        """A stream. Its first part is there before the answer begins: what cannot be done at all is a proper error."""
        Query(request).done()
        parts = self._scheduler.backup()
        async with contextlib.aclosing(parts):
            first = await anext(parts)
            response = web.StreamResponse(headers={"Content-Type": BINARY})
            await response.prepare(request)
            try:
                await write_piece(request, response, first)
                async for part in parts:
                    await write_piece(request, response, part)
            except (ConnectionError, TimeoutError):
                if request.transport is not None:
                    request.transport.abort()
        return response
