"""GET /v1/events, which streams run state changes as server-sent events."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from httpapi.framework import event_stream
from httpapi.routes import events
from node.interface.runs import ENTRY_END, EventGap, EventPlace, RunEvent
from statemachine.model.records import RunKind, RunState
from statemachine.protocol.events import RunChange
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.event_reader import EventReader


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_stream, "HEARTBEAT_S", 0.02)
    monkeypatch.setattr(event_stream, "FIRST_EVENT_S", 0.02)


class Feed:
    """A scripted source of run events that replaces the service's own."""

    def __init__(self, backend: Backend) -> None:
        self.events: asyncio.Queue[RunEvent | EventGap] = asyncio.Queue()
        self.after: EventPlace | None = None
        backend.intercept("events.follow", self._follow)

    async def _follow(self, _: Any, *, after: EventPlace | None = None) -> AsyncIterator[RunEvent | EventGap]:
        self.after = after
        while True:
            yield await self.events.get()


@pytest.fixture
def feed(backend: Backend) -> Feed:
    return Feed(backend)


def change(index: int, number: int = 1, **fields: Any) -> RunEvent:
    usual: dict[str, Any] = {
        "run_id": f"r{index}",
        "job_id": "A",
        "team": "red",
        "kind": RunKind.SCHEDULED,
        "state": RunState.CLAIMED,
        "attempt": 1,
        "node": "n1",
        "token": 1,
        "reason": None,
    }
    return RunEvent(place=EventPlace(index, number), change=RunChange(**usual | fields))


async def follow(api: TestClient, query: str = "", **headers: str) -> EventReader:
    return EventReader(await api.get(f"/v1/events{query}", headers=headers))


async def test_run_changes_are_streamed(feed: Feed, api: TestClient) -> None:
    feed.events.put_nowait(EventGap(after=None, place=EventPlace(7, ENTRY_END)))
    reader = await follow(api)
    start = await reader.next()
    assert (start.name, start.id, start.data) == ("start", "7", {"applied_index": 7})
    feed.events.put_nowait(change(8, 2))
    event = await reader.next()
    assert (event.name, event.id) == ("run", "8.2")
    assert event.data == {
        "run_id": "r8",
        "job_id": "A",
        "team": "red",
        "kind": "scheduled",
        "state": "claimed",
        "attempt": 1,
        "node": "n1",
        "fence_token": 1,
        "reason": None,
    }
    assert feed.after is None


@pytest.mark.parametrize(("text", "place"), [("8.2", EventPlace(8, 2)), ("7", EventPlace(7, ENTRY_END))])
async def test_stream_resumes_from_the_last_event_id(feed: Feed, api: TestClient, text: str, place: EventPlace) -> None:
    feed.events.put_nowait(EventGap(after=place, place=EventPlace(90, ENTRY_END)))
    reader = await follow(api, **{"Last-Event-ID": text})
    gap = await reader.next()
    assert feed.after == place
    assert (gap.name, gap.id, gap.data) == ("gap", "90", {"after": text, "applied_index": 90})


async def test_events_are_filtered_by_team_job_and_state(
    feed: Feed, api: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "FILTERED_MAX", 3)
    for event in (
        change(1, team="blue"),
        change(2, job_id="B"),
        change(3, state=RunState.SUCCEEDED),
        change(4, team="blue"),
        change(5, state=RunState.DEAD),
    ):
        feed.events.put_nowait(event)
    reader = await follow(api, "?team=red&job_id=A&state=succeeded,dead")
    received = [await reader.next() for _ in range(2)]
    assert [(event.name, event.data["run_id"]) for event in received] == [("run", "r3"), ("run", "r5")]
    for index in range(6, 9):
        feed.events.put_nowait(change(index, team="blue"))
    place = await reader.next()
    assert (place.name, place.id) == ("place", "8.1")


async def test_invalid_last_event_id_is_rejected(api: TestClient) -> None:
    response = await api.get("/v1/events", headers={"Last-Event-ID": "x"})
    assert response.status == 400


async def test_manual_run_produces_an_event(api: TestClient) -> None:
    created = await api.post("/v1/jobs", json={"name": "a", "schedule": "@every 1h", "target": {"type": "noop"}})
    job_id = (await created.json())["job_id"]
    reader = await follow(api)
    assert (await reader.next()).name == "start"
    run = await (await api.post(f"/v1/jobs/{job_id}:run")).json()
    event = await reader.next()
    assert (event.name, event.data["run_id"], event.data["kind"]) == ("run", run["run_id"], "manual")
