"""The cluster-wide stream of run events."""

import re
from collections.abc import AsyncIterator, Callable
from typing import Any

from aiohttp import web

from httpapi.formats.operations import EVENTS, Response
from httpapi.formats.sse import Event
from httpapi.framework import scopes
from httpapi.framework.event_stream import STREAMS
from httpapi.framework.parameters import (
    JobIdFilter,
    LastEventId,
    StateFilter,
    TeamFilter,
)
from httpapi.framework.routing import Routes
from node.interface.errors import Malformed
from node.interface.runs import ENTRY_END, EventGap, EventPlace, RunEvent
from node.service.scheduler import Scheduler
from statemachine.protocol.events import RunChange

route = Routes(tag="events")

FILTERED_MAX = 1_000
"""Send the client its position after this many filtered-out events, so that it never resumes from an expired one."""
_EVENT_ID = re.compile(r"([0-9]{1,15})(?:\.([0-9]{1,9}))?\Z")


@route(
    "GET",
    "/v1/events",
    role="viewer",
    scope=scopes.in_handler,
    responses={200: Response("An endless stream of server-sent events.", media=(EVENTS,))},
)
async def follow(
    api: Scheduler,
    request: web.Request,
    team: TeamFilter,
    job_id: JobIdFilter,
    states: StateFilter,
    last_id: LastEventId,
) -> web.StreamResponse:
    """Stream run events.

    `start`: the stream has started. `run`: a run was created or changed state. `gap`: events after the position
    `after` have expired, so reload any state that you track. `place`: no event matched the filter, but the position
    has advanced. Event IDs are the same on every node. To resume, send the last one as `Last-Event-ID`; a node keeps
    tens of thousands of events. Comment lines are heartbeats.
    """

    def matches(change: RunChange) -> bool:
        return (
            team in (None, change.team) and job_id in (None, change.job_id) and (not states or change.state in states)
        )

    events = _to_sse(api.events.follow(after=_parse_id(last_id)), matches)
    return await request.app[STREAMS].serve(request, events)


async def _to_sse(
    events: AsyncIterator[RunEvent | EventGap], matches: Callable[[RunChange], bool]
) -> AsyncIterator[Event]:
    filtered = 0
    async for event in events:
        if isinstance(event, EventGap):
            yield _gap(event)
        elif not scopes.may_access(event.change.team):
            continue  # not counted, so that `place` events reveal nothing about other teams
        elif matches(event.change):
            yield Event(name="run", data=_run(event.change), id=_format_id(event.place))
        else:
            filtered += 1
            if filtered < FILTERED_MAX:
                continue
            yield Event(name="place", data={}, id=_format_id(event.place))
        filtered = 0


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
    event_id, index = _format_id(gap.place), gap.place.applied_index
    if gap.after is None:
        return Event(name="start", data={"applied_index": index}, id=event_id)
    return Event(name="gap", data={"after": _format_id(gap.after), "applied_index": index}, id=event_id)


def _format_id(place: EventPlace) -> str:
    return f"{place.applied_index}" if place.number == ENTRY_END else f"{place.applied_index}.{place.number}"


def _parse_id(text: str | None) -> EventPlace | None:
    if not text:
        return None
    found = _EVENT_ID.match(text)
    if found is None:
        raise Malformed("Last-Event-ID must be an event ID, such as 4711.2. Omit it to start from now.")
    return EventPlace(int(found[1]), int(found[2]) if found[2] else ENTRY_END)
