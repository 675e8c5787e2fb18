"""Bounds on the work of listing jobs."""

from __future__ import annotations

import asyncio

import pytest

import node.service.core.job_listing
from node.interface import Invalid, JobFilter, JobRequest, JobSort, Malformed, NoopTarget
from node.service.core.cursors import encode_cursor
from node.service.core.job_listing import listing_of
from node.service.core.scans import TURN, in_turns
from tests.support.node.fixtures import LiveNode


async def create_jobs(idle: LiveNode, *names: str) -> None:
    for name in names:
        await idle.service.jobs.create(JobRequest(name=name, schedule="@every 1h", target=NoopTarget()))


@pytest.mark.parametrize("sort", [None, "next_run_at"])
async def test_scan_limit_ends_a_page_with_a_cursor(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch, sort: JobSort | None
) -> None:
    monkeypatch.setattr(node.service.core.job_listing, "JOBS_SCAN_MAX", 2)
    await create_jobs(idle, "a", "b", "c", "d", "e")
    where, cursor, shown, pages = JobFilter(text="e"), None, [], 0
    expected = 3 if sort is None else 5  # the second pass, for jobs without a tick, is bounded too
    while pages < expected:
        page = await idle.service.jobs.list(where=where, sort=sort, cursor=cursor)
        shown += [view.job.name for view in page.items]
        cursor, pages = page.next_cursor, pages + 1
        assert (cursor is None) == (pages == expected)
    assert shown == ["e"]


async def test_sorting_too_many_jobs_by_name_is_rejected(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node.service.core.job_listing, "NAMES_SCAN_MAX", 2)
    await create_jobs(idle, "a", "b", "c")
    with pytest.raises(Invalid) as rejected:
        await idle.service.jobs.list(sort="name")
    assert [error.path for error in rejected.value.errors] == ["sort"]


async def test_cursor_with_an_invalid_position_is_rejected(idle: LiveNode) -> None:
    for place in ("7", "x:1:A"):
        with pytest.raises(Malformed):
            await idle.service.jobs.list(sort="next_run_at", cursor=encode_cursor(listing_of("next_run_at"), place))


async def test_scan_yields_to_the_event_loop() -> None:
    turns = 0

    async def others() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    task = asyncio.create_task(others())
    assert [item async for item in in_turns(range(TURN * 3))] == list(range(TURN * 3))
    task.cancel()
    assert turns >= 3
