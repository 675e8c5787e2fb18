"""What will start: in order, each once, on pages that fit together."""

from __future__ import annotations

import pytest

import node.service.upcoming
from node.interface import CalendarRequest, Invalid, JobRequest, Malformed, NoopTarget, RunState, Upcoming
from node.service.core.cursors import encode_cursor
from node.service.upcoming import UPCOMING
from tests.support.node.fixtures import LiveNode

HOUR_S = 3600


async def make(idle: LiveNode, name: str, schedule: str = "@every 10m", **fields: object) -> str:
    draft = JobRequest(name=name, schedule=schedule, tz="UTC", target=NoopTarget(), **fields)  # type: ignore[arg-type]
    return (await idle.service.create_job(draft)).job_id


async def listed(idle: LiveNode, *, within_s: int = HOUR_S, team: str | None = None, limit: int = 50) -> list[Upcoming]:
    """All pages."""
    found: list[Upcoming] = []
    cursor = None
    while True:
        page = await idle.service.upcoming(within_s=within_s, team=team, limit=limit, cursor=cursor)
        assert len(page.items) <= limit
        found += page.items
        cursor = page.next_cursor
        if cursor is None:
            return found


async def test_ticks_of_all_jobs_in_one_order(idle: LiveNode) -> None:
    await make(idle, "often")
    await make(idle, "seldom", "@every 30m")
    await make(idle, "not within", "@every 300d")
    items = await listed(idle)
    assert [item.at_ms for item in items] == sorted(item.at_ms for item in items)
    assert [item.name for item in items].count("often") == 6
    assert [item.name for item in items].count("seldom") == 2
    assert all(item.at_ms == item.due_ms and item.run is None for item in items)


@pytest.mark.parametrize("team", [None, "red"])
async def test_pages_fit_together(idle: LiveNode, team: str | None) -> None:
    for name in "abc":
        await make(idle, name, team="red")
    await make(idle, "d", "@every 7m", team="red", jitter_s=500)
    whole = [(item.at_ms, item.job_id) for item in await listed(idle, team=team)]
    assert len(whole) > 20
    pages = [(item.at_ms, item.job_id) for item in await listed(idle, team=team, limit=3)]
    shared = min(len(whole), len(pages))  # the hour goes on meanwhile
    assert pages[:shared] == whole[:shared]
    assert len(set(pages)) == len(pages)


async def test_jitter_moves_the_start_and_its_place_in_the_order(idle: LiveNode) -> None:
    await make(idle, "exact")
    await make(idle, "moved", jitter_s=599)
    items = await listed(idle)
    assert [item.at_ms for item in items] == sorted(item.at_ms for item in items)
    moved = [item for item in items if item.name == "moved"]
    assert len({item.at_ms - item.due_ms for item in moved}) == 1
    assert moved[0].at_ms > moved[0].due_ms


async def test_only_a_teams(idle: LiveNode) -> None:
    await make(idle, "a", team="red")
    await make(idle, "b", team="blue")
    assert {item.name for item in await listed(idle, team="red")} == {"a"}


async def test_paused_jobs_and_excluded_days_are_left_out(idle: LiveNode) -> None:
    await idle.service.put_calendar("always", CalendarRequest(days=["2000-01-01/2999-12-31"]))
    await make(idle, "closed", exclude_calendars=["always"])
    await idle.service.pause_job(await make(idle, "paused"))
    assert await listed(idle) == []


async def test_runs_that_are_made_ahead_and_the_ticks_after_them(live: LiveNode) -> None:
    job_id = await make(live, "beat", "@every 2s")
    await live.wait_for_runs(job_id, (RunState.CLAIMED,), 2)
    items = await listed(live, within_s=60)
    assert [item for item in items if item.run is not None], "runs are made five seconds ahead"
    assert [item for item in items if item.run is None]
    dues = [item.due_ms for item in items]
    assert dues == list(range(dues[0], dues[-1] + 1, 2000)), "each tick once, as a run or as a tick"


async def test_what_is_due_already_is_not_to_come(idle: LiveNode) -> None:
    job_id = await make(idle, "a", "@every 300d")
    run = await idle.service.run_now(job_id)
    assert run.state is RunState.QUEUED
    assert await listed(idle) == []
    with idle.service.open_at(await idle.service.stand_at()) as (snapshot, _):
        assert (
            await node.service.upcoming.upcoming(
                snapshot, now_ms=run.release_ms, until_ms=run.release_ms + 1000, team=None, after=None, limit=9
            )
            == []
        ), "not in the very millisecond either"


async def test_too_many_jobs_are_refused(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node.service.upcoming, "JOBS_MAX", 1)
    await make(idle, "a")
    await make(idle, "b")
    for team in (None, "default"):
        with pytest.raises(Invalid) as refused:
            await listed(idle, team=team)
        assert [error.path for error in refused.value.errors] == ["within"]


async def test_a_cursor_that_is_none_is_refused(idle: LiveNode) -> None:
    with pytest.raises(Malformed):
        await idle.service.upcoming(within_s=60, cursor=encode_cursor(UPCOMING, "x:y"))
