"""Following a run's log across retries and nodes, with readers that reconnect or stall."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient, LogEvent, Refused
from httpapi.formats.sse import Event
from httpapi.framework import event_stream, log_follower, respond
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.event_reader import EventReader
from tests.support.httpapi.fixtures import Pair

pytestmark = pytest.mark.slow

WAIT_S = 10.0


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_follower, "POLL_S", 0.01)
    monkeypatch.setattr(event_stream, "HEARTBEAT_S", 0.02)
    monkeypatch.setattr(event_stream, "FIRST_EVENT_S", 0.02)


@pytest.fixture
def late_headers(monkeypatch: pytest.MonkeyPatch, short_intervals: None) -> None:
    """Hold back the response headers until the first event, so that an early error sets the status."""
    monkeypatch.setattr(event_stream, "FIRST_EVENT_S", WAIT_S)


async def follow(client: TestClient, run_id: str, query: str = "", **headers: str) -> EventReader:
    response = await client.get(f"/v1/runs/{run_id}/log?follow=1{query}", headers=headers)
    assert (response.status, response.content_type) == (200, "text/event-stream"), await response.text()
    return EventReader(response)


def text_of(events: list[Event]) -> str:
    return "".join(event.data["text"] for event in events if event.name == "log")


def names_of(events: list[Event]) -> list[str]:
    return [event.name for event in events]


@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_any_node_streams_the_log_from_the_start_to_the_end(pair: Pair, node: str) -> None:
    run_id = await pair.queued_run()
    live = pair.n2.start(run_id, "grüße\n".encode())
    reader = await follow(pair.clients[node], run_id)
    assert await reader.next() == Event(name="attempt", data={"attempt": 1, "node": "n2"})
    first = await reader.next()
    assert (first.data, first.id) == ({"attempt": 1, "offset": 0, "text": "grüße\n"}, "1:8")
    live.write(b"more")
    assert (await reader.next()).data == {"attempt": 1, "offset": 8, "text": "more"}
    pair.n2.finish(run_id)
    assert await reader.until("end") == [
        Event(name="end", data={"state": "succeeded", "attempt": 1, "outcome": "succeeded", "reason": None})
    ]


@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_log_of_a_finished_run_is_sent_at_once(pair: Pair, node: str) -> None:
    run_id = pair.n2.finish(await pair.queued_run(), b"\xff\x00 done")
    events = await (await follow(pair.clients[node], run_id)).until("end")
    assert names_of(events) == ["attempt", "log", "end"]
    assert events[1].data["base64"] == "/wAgZG9uZQ=="


async def test_heartbeats_are_sent_until_the_run_starts(backend: Backend, api: TestClient) -> None:
    run_id = await queued(backend)
    response = await api.get(f"/v1/runs/{run_id}/log?follow=1")
    async with asyncio.timeout(WAIT_S):
        assert await response.content.readuntil(b"\n\n") == b": still here\n\n"
    backend.finish(run_id, b"hello")
    events = await EventReader(response).until("end")
    assert (names_of(events), text_of(events)) == (["attempt", "log", "end"], "hello")


async def test_following_a_run_continues_through_retries(backend: Backend, api: TestClient) -> None:
    run_id = await queued(backend)
    backend.start(run_id).write(b"first")
    reader = await follow(api, run_id)
    assert text_of(await reader.until("log")) == "first"
    backend.finish(run_id, outcome="failed")
    backend.finish(run_id, b"second")
    events = await reader.until("end")
    assert [event.data["attempt"] for event in events] == [2, 2, 2]
    assert text_of(events) == "second"


async def test_following_one_attempt_ends_with_that_attempt(backend: Backend, api: TestClient) -> None:
    run_id = await queued(backend)
    backend.finish(run_id, b"first", outcome="failed")
    events = await (await follow(api, run_id, "&attempt=1")).until("end")
    assert text_of(events) == "first"
    assert events[-1].data == {"state": "retrying", "attempt": 1, "outcome": "failed", "reason": None}


async def test_skipped_run_sends_only_the_end_event(backend: Backend, api: TestClient) -> None:
    run_id = await queued(backend)
    backend.skip(run_id, "overlap")
    events = await (await follow(api, run_id)).until("end")
    assert [event.data for event in events] == [
        {"state": "skipped", "attempt": 1, "outcome": None, "reason": "overlap"}
    ]


@pytest.mark.parametrize(("query", "position"), [("", "1:3"), ("&attempt=1", "3"), ("&attempt=1", "1:3")])
async def test_log_stream_resumes_from_the_last_event_id(
    backend: Backend, api: TestClient, query: str, position: str
) -> None:
    run_id = await queued(backend)
    backend.finish(run_id, b"abcdef")
    reader = await follow(api, run_id, query, **{"Last-Event-ID": position})
    assert text_of(await reader.until("end")) == "def"


@pytest.mark.parametrize("offset", [6, 7, 10**14])
async def test_offset_past_the_end_sends_only_the_end_event(backend: Backend, api: TestClient, offset: int) -> None:
    run_id = await queued(backend)
    backend.finish(run_id, b"abcdef")
    reader = await follow(api, run_id, **{"Last-Event-ID": f"1:{offset}"})
    assert names_of(await reader.until("end")) == ["end"]


@pytest.mark.parametrize(
    ("query", "headers", "status"),
    [
        ("follow=2", {}, 400),
        ("follow=1&attempt=0", {}, 400),
        ("follow=1&attempt=2", {}, 404),
        ("follow=1&attempt=1000001", {}, 400),
        ("follow=1", {"Last-Event-ID": "x"}, 400),
        ("follow=1", {"Last-Event-ID": "7"}, 400),
        ("follow=1", {"Last-Event-ID": "0:7"}, 400),
        ("follow=1", {"Last-Event-ID": "2:7"}, 404),
        ("follow=1", {"Horae-Forwarded-By": "n2"}, 400),
    ],
)
@pytest.mark.usefixtures("late_headers")
async def test_invalid_follow_request_is_rejected_before_streaming(
    backend: Backend, api: TestClient, query: str, headers: dict[str, str], status: int
) -> None:
    run_id = await queued(backend)
    response = await api.get(f"/v1/runs/{run_id}/log?{query}", headers=headers)
    assert (response.status, response.content_type) == (status, "application/problem+json")


@pytest.mark.parametrize("run_id", ["0193f2c00000-01JDAAAAAAAAAAAAAAAAAAAAAA", "..%2F..%2Fetc%2Fpasswd"])
@pytest.mark.usefixtures("late_headers")
async def test_following_an_unknown_run_returns_404(api: TestClient, run_id: str) -> None:
    response = await api.get(f"/v1/runs/{run_id}/log?follow=1")
    assert (response.status, response.content_type) == (404, "application/problem+json")


@pytest.mark.usefixtures("late_headers")
async def test_follow_error_names_a_node_whose_session_expired(pair: Pair) -> None:
    run_id = pair.n2.finish(await pair.queued_run(), b"output")
    pair.n2.expire_session()
    response = await pair.clients["n1"].get(f"/v1/runs/{run_id}/log?follow=1")
    assert response.status == 502
    assert "n2" in (await response.json())["detail"]


@pytest.mark.parametrize("query", ["", "&attempt=1"])
async def test_log_of_a_lost_node_is_read_from_the_log_store(pair: Pair, query: str) -> None:
    run_id = pair.n2.finish(await pair.queued_run(), b"stored")
    await pair.n2.archive_logs()
    pair.n2.expire_session()
    events = await (await follow(pair.clients["n1"], run_id, query)).until("end")
    assert (names_of(events), text_of(events)) == (["attempt", "log", "end"], "stored")
    response = await pair.clients["n1"].get(f"/v1/runs/{run_id}/log?{query}")
    assert (response.status, await response.read()) == (200, b"stored")


async def test_node_failure_sends_a_notice_and_the_next_attempt_is_followed(
    pair: Pair,
) -> None:
    run_id = await pair.queued_run()
    pair.n2.start(run_id, b"before")
    reader = await follow(pair.clients["n1"], run_id)
    assert text_of(await reader.until("log")) == "before"
    await pair.clients["n2"].server.close()
    assert "n2" in (await reader.until("notice"))[-1].data["detail"]
    pair.n2.expire_session()
    pair.n1.finish(run_id, b"after")
    events = await reader.until("end")
    assert (text_of(events), events[-1].data["attempt"]) == ("after", 2)


async def test_stalled_reader_is_disconnected_without_buffering(
    backend: Backend, api: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(respond, "WRITE_S", 0.1)
    taken = 0
    closed = asyncio.Event()

    async def endless(*_: Any, **__: Any) -> AsyncIterator[Any]:
        nonlocal taken
        try:
            while True:
                taken += 1
                yield log_follower.LogPiece(offset=taken * 65_536, data=b"x" * 65_536)
        finally:
            closed.set()

    backend.intercept("logs.follow", endless)
    run_id = await queued(backend)
    backend.start(run_id)
    response = await api.get(f"/v1/runs/{run_id}/log?follow=1")
    await asyncio.wait_for(closed.wait(), WAIT_S)
    assert taken < 1_000
    response.close()


@pytest.fixture
def one_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_stream, "STREAMS_MAX", 1)


@pytest.mark.usefixtures("one_stream")
async def test_number_of_streams_is_limited(backend: Backend, api: TestClient) -> None:
    run_id = await queued(backend)
    first = await api.get(f"/v1/runs/{run_id}/log?follow=1")
    assert (await api.get(f"/v1/runs/{run_id}/log?follow=1")).status == 429
    first.close()
    async with asyncio.timeout(WAIT_S):  # The next heartbeat detects the closed stream.
        while (again := await api.get(f"/v1/runs/{run_id}/log?follow=1")).status != 200:
            again.close()
    again.close()


async def test_client_resumes_a_broken_stream_on_another_node(pair: Pair) -> None:
    run_id = await pair.queued_run()
    pair.n2.start(run_id, b"one ")
    urls = ",".join(str(pair.clients[node].make_url("")) for node in ("n1", "n2"))
    async with AsyncClient(urls, retry_s=0) as client:
        stream = client.follow_log(run_id)
        events = [await anext(stream), await anext(stream)]
        await pair.clients["n1"].server.close()
        pair.n2.finish(run_id, b"two")
        events += [event async for event in stream]
    assert b"".join(event.piece.data for event in events if event.piece is not None) == b"one two"
    assert isinstance(events[-1], LogEvent) and events[-1].data["state"] == "succeeded"


@pytest.mark.usefixtures("late_headers")
async def test_client_raises_when_following_an_unknown_run(pair: Pair) -> None:
    async with AsyncClient(str(pair.clients["n1"].make_url("")), retry_s=0) as client:
        with pytest.raises(Refused) as rejected:
            await anext(client.follow_log("0193f2c00000-01JDAAAAAAAAAAAAAAAAAAAAAA"))
    assert rejected.value.status == 404


async def queued(backend: Backend) -> str:
    return backend.fire(await backend.create_job())
