"""What watchers of runs are told: all of it, in order, or that something is missing."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from node.interface import ENTRY_END, EventGap, EventPlace, JobRequest, NoopTarget, RunEvent, RunState, Unavailable
from node.service.events import RunEvents
from raftlog.base.errors import NoQuorum
from tests.support.node.fixtures import LiveNode

WAIT_S = 10.0


async def take(told: AsyncIterator[RunEvent | EventGap]) -> RunEvent | EventGap:
    async with asyncio.timeout(WAIT_S):
        return await anext(told)


async def take_run(told: AsyncIterator[RunEvent | EventGap]) -> RunEvent:
    event = await take(told)
    assert isinstance(event, RunEvent)
    return event


async def a_job(node: LiveNode) -> str:
    return (await node.service.create_job(JobRequest(name="a", schedule="@every 1h", target=NoopTarget()))).job_id


async def test_each_move_of_a_run_is_told_in_order(live: LiveNode) -> None:
    job_id = await a_job(live)
    await live.wait_for_session()
    told = live.service.run_events()
    start = await take(told)
    assert isinstance(start, EventGap) and start.after is None
    run = await live.service.run_now(job_id)
    states = []
    while not states or states[-1] is not RunState.SUCCEEDED:
        event = await take_run(told)
        assert (event.change.run_id, event.change.job_id) == (run.run_id, job_id)
        assert event.place > start.place
        states.append(event.change.state)
    assert states[0] in (RunState.QUEUED, RunState.CLAIMED)


async def test_a_watcher_comes_back_to_where_it_was(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    told = idle.service.run_events()
    await take(told)
    runs = [(await idle.service.run_now(job_id)).run_id for _ in range(3)]
    first = await take_run(told)
    assert first.change.run_id == runs[0]
    again = idle.service.run_events(after=first.place)
    assert [(await take_run(again)).change.run_id for _ in range(2)] == runs[1:]


async def test_one_that_comes_from_before_is_told_of_the_gap(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    await idle.service.run_now(job_id)
    told = idle.service.run_events(after=EventPlace(1, 1))
    gap = await take(told)
    assert gap == EventGap(after=EventPlace(1, 1), place=EventPlace(idle.log.index, ENTRY_END))
    run = await idle.service.run_now(job_id)
    assert (await take_run(told)).change.run_id == run.run_id


async def test_one_that_is_too_slow_is_told_of_the_gap(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    events = RunEvents(idle.log, kept_bytes_max=1_000)
    told = events.follow(None)
    await take(told)
    runs = [(await idle.service.run_now(job_id)).run_id for _ in range(40)]
    gap = await take(told)
    assert isinstance(gap, EventGap)
    rest = [(await take_run(told)).change.run_id]
    while rest[-1] != runs[-1]:
        rest.append((await take_run(told)).change.run_id)
    assert 1 <= len(rest) < 40
    assert rest == runs[-len(rest) :], "behind the gap nothing is missing"


async def test_a_copy_of_the_state_is_a_gap(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    told = idle.service.run_events()
    await take(told)
    idle.log.events_lost = True
    await idle.service.run_now(job_id)
    idle.log.events_lost = False
    waiting = asyncio.create_task(take(told))
    await asyncio.sleep(0)
    idle.log.state_replaced()
    assert isinstance(await waiting, EventGap)
    run = await idle.service.run_now(job_id)
    assert (await take_run(told)).change.run_id == run.run_id


async def test_many_may_watch(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    watchers = [idle.service.run_events() for _ in range(3)]
    for watcher in watchers:
        await take(watcher)
    run = await idle.service.run_now(job_id)
    assert {(await take_run(watcher)).change.run_id for watcher in watchers} == {run.run_id}


async def test_without_a_quorum_it_does_not_begin(idle: LiveNode) -> None:
    idle.log.cut = NoQuorum()
    with pytest.raises(Unavailable):
        await take(idle.service.run_events())
    idle.log.cut = None
    assert isinstance(await take(idle.service.run_events()), EventGap)


async def test_one_that_comes_from_where_the_cluster_never_was_is_told_of_the_gap(idle: LiveNode) -> None:
    """Its place is one of another cluster, or made up: waiting for the log to get there would be silence for years."""
    job_id = await a_job(idle)
    await idle.service.run_now(job_id)
    place = EventPlace(10**12, 1)
    told = idle.service.run_events(after=place)
    assert await take(told) == EventGap(after=place, place=EventPlace(idle.log.index, ENTRY_END))
    run = await idle.service.run_now(job_id)
    assert (await take_run(told)).change.run_id == run.run_id


async def test_one_that_is_only_ahead_of_this_node_waits_for_it(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    await take(idle.service.run_events())
    await idle.service.create_job(JobRequest(name="b", schedule="@every 1h", target=NoopTarget()))  # changes no run
    told = idle.service.run_events(after=EventPlace(idle.log.index, ENTRY_END))
    run = await idle.service.run_now(job_id)
    assert (await take_run(told)).change.run_id == run.run_id


async def test_watchers_that_come_during_an_outage_do_not_make_it_listen_twice(idle: LiveNode) -> None:
    job_id = await a_job(idle)
    heard: list[str] = []
    subscribe = idle.log.subscribe
    events = RunEvents(idle.log)
    idle.log.subscribe = lambda topic, listener: (heard.append(topic), subscribe(topic, listener))[1]  # type: ignore[method-assign]
    idle.log.cut = NoQuorum()
    for _ in range(3):
        with pytest.raises(Unavailable):
            await take(events.follow(None))
    idle.log.cut = None
    told = events.follow(None)
    await take(told)
    await idle.service.run_now(job_id)
    await take_run(told)
    assert len(heard) == 1
