"""The run log route. A log is read from the local disk if possible, otherwise from the node that ran the attempt."""

import asyncio
from collections.abc import Sequence
from typing import Annotated, NamedTuple

from aiohttp import web

from executor.base.output_limits import ATTEMPT_LOG_MIB_MAX, MIB
from httpapi.formats.operations import EVENTS, TEXT, Response
from httpapi.formats.problem import PeerUnreachable
from httpapi.formats.sse import START, Position, parse_position
from httpapi.framework import parameters, scopes
from httpapi.framework.event_stream import STREAMS
from httpapi.framework.forwarding import FORWARDED_HEADER, PEERS, Peers
from httpapi.framework.log_follower import LogFollower, check_members_responded, local_events, log_node_address
from httpapi.framework.parameters import (
    LastEventId,
)
from httpapi.framework.routing import Routes
from node.interface.errors import HoraeError, LogElsewhere, LogOnMembers, LogStoreUnavailable, Malformed, NotFound
from node.interface.shared_limit import SharedLimit
from node.service.scheduler import Scheduler

route = Routes(tag="logs")

ATTEMPT_HEADER = "Horae-Attempt"
TRUNCATED_HEADER = "Horae-Log-Truncated"
CUT_HEADER = "Horae-Log-Cut-Bytes"
LOG_HEADERS = (ATTEMPT_HEADER, TRUNCATED_HEADER, CUT_HEADER)
LOG_READS_MAX = 16
"""Maximum logs loaded at once from the disk, another node or the log store. Each takes up to --attempt-log-mib."""
LOCAL_READS = web.AppKey("local_log_reads", SharedLimit)
REMOTE_READS = web.AppKey("remote_log_reads", SharedLimit)
"""Separate from LOCAL_READS: with a shared limit, two nodes that forward to each other could deadlock."""

FOLLOW = parameters.integer(
    "follow",
    "Set to 1 to stream the log as server-sent events until the run, or the given `attempt`, finishes.",
    0,
    1,
    default=0,
)
MAX_BYTES = parameters.integer(
    "max_bytes",
    "Cut a longer log to this much output: up to 256 KiB from its end, and the rest from its start. Not with `follow`.",
    1,
    ATTEMPT_LOG_MIB_MAX * MIB,
)


class Wanted(NamedTuple):
    """The log that a request asks for."""

    run_id: str
    attempt: int | None
    bytes_max: int | None


@route(
    "GET",
    "/v1/runs/{run_id}/log",
    role="viewer",
    scope=scopes.run,
    responses={200: Response("The output, or events with `follow=1`.", media=(TEXT, EVENTS), headers=LOG_HEADERS)},
    errors=(502,),
)
async def show(
    api: Scheduler,
    request: web.Request,
    run_id: str,
    attempt: Annotated[int | None, parameters.ATTEMPT],
    follow: Annotated[int, FOLLOW],
    last_id: LastEventId,
    max_bytes: Annotated[int | None, MAX_BYTES],
) -> web.StreamResponse:
    """Get or follow a run's log.

    Any node can serve any log. The log is empty only if the attempt produced no output. A lost log is a 404,
    a log on an unreachable node a 502, and a log store outage a 503. If a stream misses output, its `end` event has
    `incomplete_attempts`.
    """
    if follow:
        return await _follow(api, request, run_id, attempt, _start_position(last_id, attempt))
    wanted = Wanted(run_id, attempt, max_bytes)
    try:
        async with request.app[LOCAL_READS].wait_and_hold():
            return await _read(api, wanted, local=FORWARDED_HEADER in request.headers)
    except LogOnMembers as found:
        async with request.app[REMOTE_READS].wait_and_hold():
            return await _read_longest(api, request.app[PEERS], found.members, wanted)
    except LogElsewhere as elsewhere:
        peers = request.app[PEERS]
        if FORWARDED_HEADER in request.headers or elsewhere.node == peers.node:
            raise NotFound(str(elsewhere)) from None
        async with request.app[REMOTE_READS].wait_and_hold():
            return await _read_remote(api, peers, elsewhere.node, wanted)


async def _follow(
    api: Scheduler, request: web.Request, run_id: str, attempt: int | None, start: Position
) -> web.StreamResponse:
    if FORWARDED_HEADER not in request.headers:
        events = LogFollower(api, peers=request.app[PEERS], run_id=run_id, attempt=attempt, start=start).events()
    elif attempt is not None:
        events = local_events(api, run_id, attempt=attempt, offset=start.offset)
    else:
        raise Malformed("A forwarded request to follow a log must specify the attempt.")
    return await request.app[STREAMS].serve(request, events)


async def _read_longest(api: Scheduler, peers: Peers, members: Sequence[str], wanted: Wanted) -> web.Response:
    """Read the log of a worker's attempt from every member, and return the longest copy."""

    async def read(member: str) -> web.Response | HoraeError:
        try:
            if member == peers.node:
                return await _read(api, wanted, local=True)
            return await _read_remote(api, peers, member, wanted)
        except HoraeError as error:
            return error

    def rank(result: web.Response | HoraeError) -> tuple[int, bool, bool]:
        """Rank output first. Without any, a member that cannot be asked may have it."""
        if isinstance(result, HoraeError):
            return 0, not isinstance(result, NotFound), False
        if result.status != 200:
            return 0, result.status != 404, False
        return (result.content_length or 0) + int(result.headers.get(CUT_HEADER, 0)), False, True

    results = dict(zip(members, await asyncio.gather(*map(read, members)), strict=True))
    best = max(results.values(), key=rank)
    if isinstance(best, HoraeError):
        check_members_responded(results)
        raise best
    return best


async def _read_remote(api: Scheduler, peers: Peers, node: str, wanted: Wanted) -> web.Response:
    """Read a log from the node that has it, falling back to the log store if that node is unreachable."""
    query = {"attempt": wanted.attempt, "max_bytes": wanted.bytes_max}
    try:
        return await peers.request(
            "GET",
            log_node_address(api, node),
            f"/v1/runs/{wanted.run_id}/log",
            params={name: str(value) for name, value in query.items() if value is not None},
            unreachable=f"The log is on node {node}, which is not responding.",
            kept_headers=(*LOG_HEADERS, "Retry-After"),
        )
    except PeerUnreachable as unreachable:
        try:
            return await _read(api, wanted, archived=True)
        except LogStoreUnavailable:
            raise
        except HoraeError:
            raise unreachable from None


def _start_position(last_id: str | None, attempt: int | None) -> Position:
    """Parse Last-Event-ID, which is an event ID or a byte offset."""
    if not last_id:
        return START
    position = parse_position(last_id)
    if position is None or position.attempt == 0 or (position.attempt or 0) > parameters.ATTEMPTS_MAX:
        raise Malformed("Last-Event-ID must be an event ID, such as 1:4096, or an offset in bytes.")
    if position.attempt is None and attempt is None:
        raise Malformed("Last-Event-ID has no attempt number. Use ATTEMPT:OFFSET, or set the attempt parameter.")
    return position


async def _read(api: Scheduler, wanted: Wanted, *, local: bool = False, archived: bool = False) -> web.Response:
    log = await api.logs.read(
        wanted.run_id, attempt=wanted.attempt, bytes_max=wanted.bytes_max, local=local, archived=archived
    )
    headers = {
        ATTEMPT_HEADER: str(log.attempt),
        TRUNCATED_HEADER: "true" if log.cut_bytes else "false",
        CUT_HEADER: str(log.cut_bytes),
    }
    return web.Response(body=log.output, content_type="text/plain", charset="utf-8", headers=headers)
