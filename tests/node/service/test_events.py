"""The run event stream: ordered and complete, with explicit gaps."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from node.interface.errors import Unavailable
from node.interface.runs import ENTRY_END, EventGap, EventPlace, RunEvent
from node.service.events import RunEvents
from raftlog.base.errors import NoQuorum
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import NoopTarget
from tests.support.node.fixtures import LiveNode

WAIT_S = 10.0


async def take(stream: AsyncIterator[RunEvent | EventGap]) -> RunEvent | EventGap:
    async with asyncio.timeout(WAIT_S):
        return await anext(stream)


async def take_run(stream: AsyncIterator[RunEvent | EventGap]) -> RunEvent:
    event = await take(stream)
    assert isinstance(event, RunEvent)
    return event


async def a_job(node: LiveNode) -> str:
    return (await node.service.jobs.create(JobRequest(name="a", schedule="@every 1h", target=NoopTarget()))).job_id


async def test_run_state_changes_are_streamed_in_order(live: LiveNode) -> None:
    job_id = await a_job(live)
    await live.wait_for_session()
    stream = live.service.events.follow()
    start = await take(stream)
    assert isinstance(start, EventGap) and start.after is None
    run = await live.service.jobs.run_now(job_id)
    states = []
    while not states or states[-1] is not RunState.SUCCEEDED:
        event = await take_run(stream)
        assert (event.change.run_id, event.change.job_id) == (run.run_id, job_id)
        assert event.place > start.place
        states.append(event.change.state)
    assert states[0] in (RunState.QUEUED, RunState.CLAIMED)


async def test_stream_resumes_from_a_position(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    stream = idle.service.events.follow()
    await take(stream)
    runs = [(await idle.service.jobs.run_now(job_id)).run_id for _ in range(3)]
    first = await take_run(stream)
    assert first.change.run_id == runs[0]
    again = idle.service.events.follow(after=first.place)
    assert [(await take_run(again)).change.run_id for _ in range(2)] == runs[1:]


async def test_position_before_the_buffer_yields_a_gap(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    await idle.service.jobs.run_now(job_id)
    stream = idle.service.events.follow(after=EventPlace(1, 1))
    gap = await take(stream)
    assert gap == EventGap(after=EventPlace(1, 1), place=EventPlace(idle.log.index, ENTRY_END))
    run = await idle.service.jobs.run_now(job_id)
    assert (await take_run(stream)).change.run_id == run.run_id


async def test_slow_client_gets_a_gap(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.service.events.KEPT_BYTES_MAX", 1_000)
    job_id = await a_job(idle)
    events = RunEvents(idle.log)
    stream = events.follow()
    await take(stream)
    runs = [(await idle.service.jobs.run_now(job_id)).run_id for _ in range(40)]
    gap = await take(stream)
    assert isinstance(gap, EventGap)
    rest = [(await take_run(stream)).change.run_id]
    while rest[-1] != runs[-1]:
        rest.append((await take_run(stream)).change.run_id)
    assert 1 <= len(rest) < 40
    assert rest == runs[-len(rest) :], "nothing is missing after the gap"


async def test_installing_a_snapshot_yields_a_gap(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    stream = idle.service.events.follow()
    await take(stream)
    idle.log.events_lost = True
    await idle.service.jobs.run_now(job_id)
    idle.log.events_lost = False
    waiting = asyncio.create_task(take(stream))
    await asyncio.sleep(0)
    idle.log.state_replaced()
    assert isinstance(await waiting, EventGap)
    run = await idle.service.jobs.run_now(job_id)
    assert (await take_run(stream)).change.run_id == run.run_id


async def test_every_client_receives_each_event(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    watchers = [idle.service.events.follow() for _ in range(3)]
    for watcher in watchers:
        await take(watcher)
    run = await idle.service.jobs.run_now(job_id)
    assert {(await take_run(watcher)).change.run_id for watcher in watchers} == {run.run_id}


async def test_stream_needs_a_quorum_to_start(idle: LiveNode) -> None:
    idle.log.cut = NoQuorum()
    with pytest.raises(Unavailable):
        await take(idle.service.events.follow())
    idle.log.cut = None
    assert isinstance(await take(idle.service.events.follow()), EventGap)


async def test_position_beyond_the_cluster_yields_a_gap(idle: LiveNode) -> None:
    """The position is invented or from another cluster, so waiting for it could take years."""
    job_id = await a_job(idle)
    await idle.service.jobs.run_now(job_id)
    place = EventPlace(10**12, 1)
    stream = idle.service.events.follow(after=place)
    assert await take(stream) == EventGap(after=place, place=EventPlace(idle.log.index, ENTRY_END))
    run = await idle.service.jobs.run_now(job_id)
    assert (await take_run(stream)).change.run_id == run.run_id


async def test_position_ahead_of_this_node_yields_no_gap(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    await take(idle.service.events.follow())
    await idle.service.jobs.create(JobRequest(name="b", schedule="@every 1h", target=NoopTarget()))  # changes no run
    stream = idle.service.events.follow(after=EventPlace(idle.log.index, ENTRY_END))
    run = await idle.service.jobs.run_now(job_id)
    assert (await take_run(stream)).change.run_id == run.run_id


async def test_failed_starts_subscribe_only_once(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    heard: list[str] = []
    subscribe = idle.log.subscribe
    events = RunEvents(idle.log)
    idle.log.subscribe = lambda topic, listener: (heard.append(topic), subscribe(topic, listener))[1]  # type: ignore[method-assign]
    idle.log.cut = NoQuorum()
    for _ in range(3):
        with pytest.raises(Unavailable):
            await take(events.follow())
    idle.log.cut = None
    stream = events.follow()
    await take(stream)
    await idle.service.jobs.run_now(job_id)
    await take_run(stream)
    assert len(heard) == 1
