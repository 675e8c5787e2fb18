"""What becomes of runs, live: server-sent events from any node, for the whole cluster."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable
from typing import Any

from aiohttp import web

from httpapi.web.event_stream import EventStreams
from httpapi.web.parameters import JOB_ID, LAST_EVENT_ID, RUN_STATES, TEAM
from httpapi.web.parsing import IDENTIFIER_LENGTH_MAX
from httpapi.web.query import Query
from httpapi.wire.operations import EVENTS, Operation, Response, describes
from httpapi.wire.sse import Event
from node.interface import (
    ENTRY_END,
    EventGap,
    EventPlace,
    Malformed,
    RunChange,
    RunEvent,
    Scheduler,
)

POSITION_HEADER = "Last-Event-ID"
PASSED_OVER_MAX = 1_000
"""Changes that a watcher did not ask for, after which it is told its place all the same: else it would come back to one
that is long forgotten."""
_PLACE = re.compile(r"([0-9]{1,15})(?:\.([0-9]{1,9}))?\Z")


class EventRoutes:
    def __init__(self, scheduler: Scheduler, *, streams: EventStreams) -> None:
        self._scheduler = scheduler
        self._streams = streams

    def table(self) -> list[web.RouteDef]:
        return [web.get("/v1/events", self.follow)]

    @describes(
        Operation(
            summary="Follow what becomes of runs",
            description="`run`: a run came to be or moved on, as it is then. `start`: from here on all is told. `gap`: "
            "what came after `after` is not known here any more; all that follows is told: read again what "
            "you need. `place`: nothing of interest came, but go on from here. Every event has an `id`, which is the "
            "same on every node; send the last one as `Last-Event-ID` to miss nothing that is kept (some tens of "
            "thousands of changes). Comments are heartbeats.",
            tag="events",
            parameters=(TEAM, JOB_ID, RUN_STATES, LAST_EVENT_ID),
            answers={200: Response(description="Events, without an end.", media=(EVENTS,))},
        )
    )
    async def follow(self, request: web.Request) -> web.StreamResponse:
        query = Query(request)
        team = query.team()
        job_id = query.text("job_id", length_max=IDENTIFIER_LENGTH_MAX)
        states = query.states()
        query.done()

        def wanted(change: RunChange) -> bool:
            of_interest = team in (None, change.team) and job_id in (None, change.job_id)
            return of_interest and (not states or change.state in states)

        told = self._scheduler.run_events(after=_place(request))
        return await self._streams.serve(request, _events(told, wanted))


async def _events(
    told: AsyncIterator[RunEvent | EventGap], wanted: Callable[[RunChange], bool]
) -> AsyncIterator[Event]:
    passed_over = 0
    async for one in told:
        if isinstance(one, EventGap):
            yield _gap(one)
        elif wanted(one.change):
            yield Event(name="run", data=_run(one.change), id=_text(one.place))
        else:
            passed_over += 1
            if passed_over < PASSED_OVER_MAX:
                continue
            yield Event(name="place", data={}, id=_text(one.place))
        passed_over = 0


def _run(change: RunChange) -> dict[str, Any]:
    return {
        "run_id": change.run_id,
        "job_id": change.job_id,
        "team": change.team,
        "kind": change.kind.value,
        "state": change.state.value,
        "attempt": change.attempt,
        "node": change.node,
        "fence_token": change.token,
        "reason": change.reason,
    }


def _gap(gap: EventGap) -> Event:
    place = _text(gap.place)
    if gap.after is None:
        return Event(name="start", data={"applied_index": gap.place.applied_index}, id=place)
    return Event(name="gap", data={"after": _text(gap.after), "applied_index": gap.place.applied_index}, id=place)


def _text(place: EventPlace) -> str:
    return f"{place.applied_index}" if place.number == ENTRY_END else f"{place.applied_index}.{place.number}"


def _place(request: web.Request) -> EventPlace | None:
    text = request.headers.get(POSITION_HEADER)
    if not text:
        return None
    found = _PLACE.match(text)
    if found is None:
        raise Malformed(f"{POSITION_HEADER} must be the id of an event, such as 4711.2; leave it out to begin now.")
    return EventPlace(int(found[1]), int(found[2]) if found[2] else ENTRY_END)
