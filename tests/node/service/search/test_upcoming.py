"""The list of upcoming runs."""

import pytest

import node.service.search.upcoming
from node.interface.errors import Invalid, Malformed
from node.interface.jobs import Upcoming
from node.policy.resources import CalendarRequest
from node.service.core.paging import encode_cursor
from node.service.search.upcoming import UPCOMING
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import NoopTarget
from tests.support.node.fixtures import LiveNode

HOUR_S = 3600


async def make(idle: LiveNode, name: str, schedule: str = "@every 10m", **fields: object) -> str:
    request = JobRequest(name=name, schedule=schedule, tz="UTC", target=NoopTarget(), **fields)  # type: ignore[arg-type]
    return (await idle.service.jobs.create(request)).job_id


async def listed(idle: LiveNode, *, within_s: int = HOUR_S, team: str | None = None, limit: int = 50) -> list[Upcoming]:
    """Return the items of all pages."""
    found: list[Upcoming] = []
    cursor = None
    while True:
        page = await idle.service.jobs.upcoming(within_s=within_s, team=team, limit=limit, cursor=cursor)
        assert len(page.items) <= limit
        found += page.items
        cursor = page.next_cursor
        if cursor is None:
            return found


async def test_ticks_of_all_jobs_are_merged_in_order(idle: LiveNode) -> None:
    await make(idle, "often")
    await make(idle, "seldom", "@every 30m")
    await make(idle, "not within", "@every 300d")
    items = await listed(idle)
    assert [item.at_ms for item in items] == sorted(item.at_ms for item in items)
    assert [item.name for item in items].count("often") == 6
    assert [item.name for item in items].count("seldom") == 2
    assert all(item.at_ms == item.due_ms and item.run is None for item in items)


@pytest.mark.slow
@pytest.mark.parametrize("team", [None, "red"])
async def test_pages_have_no_gaps_or_duplicates(idle: LiveNode, team: str | None) -> None:
    for name in "abc":
        await make(idle, name, team="red")
    await make(idle, "d", "@every 7m", team="red", jitter_s=500)
    whole = [(item.at_ms, item.job_id) for item in await listed(idle, team=team)]
    assert len(whole) > 20
    pages = [(item.at_ms, item.job_id) for item in await listed(idle, team=team, limit=3)]
    shared = min(len(whole), len(pages))  # the window moves between the two listings
    assert pages[:shared] == whole[:shared]
    assert len(set(pages)) == len(pages)


async def test_jitter_shifts_the_start_time_and_order(idle: LiveNode) -> None:
    await make(idle, "exact")
    await make(idle, "moved", jitter_s=599)
    items = await listed(idle)
    assert [item.at_ms for item in items] == sorted(item.at_ms for item in items)
    moved = [item for item in items if item.name == "moved"]
    assert len({item.at_ms - item.due_ms for item in moved}) == 1
    assert moved[0].at_ms > moved[0].due_ms


async def test_upcoming_filters_by_team(idle: LiveNode) -> None:
    await make(idle, "a", team="red")
    await make(idle, "b", team="blue")
    assert {item.name for item in await listed(idle, team="red")} == {"a"}


async def test_paused_jobs_and_excluded_days_are_omitted(idle: LiveNode) -> None:
    await idle.service.calendars.put("always", CalendarRequest(days=["2000-01-01/2999-12-31"]))
    await make(idle, "closed", exclude_calendars=["always"])
    await idle.service.jobs.pause(await make(idle, "paused"))
    assert await listed(idle) == []


async def test_runs_created_ahead_are_followed_by_ticks(live: LiveNode) -> None:
    job_id = await make(live, "beat", "@every 2s")
    await live.wait_for_runs(job_id, (RunState.CLAIMED,), 2)
    items = await listed(live, within_s=60)
    assert [item for item in items if item.run is not None], "runs are created five seconds ahead"
    assert [item for item in items if item.run is None]
    dues = [item.due_ms for item in items]
    assert dues == list(range(dues[0], dues[-1] + 1, 2000)), "each tick once, as a run or as a tick"


async def test_run_that_is_already_due_is_omitted(idle: LiveNode) -> None:
    job_id = await make(idle, "a", "@every 300d")
    run = await idle.service.jobs.run_now(job_id)
    assert run.state is RunState.QUEUED
    assert await listed(idle) == []
    with idle.read_view() as state:
        assert (
            await node.service.search.upcoming.upcoming(
                state, now_ms=run.release_ms, until_ms=run.release_ms + 1000, team=None, after=None, limit=9
            )
            == []
        ), "a run due in this millisecond is omitted too"


async def test_too_many_jobs_are_rejected(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node.service.search.upcoming, "JOBS_MAX", 1)
    await make(idle, "a")
    await make(idle, "b")
    for team in (None, "default"):
        with pytest.raises(Invalid) as rejected:
            await listed(idle, team=team)
        assert [error.path for error in rejected.value.errors] == ["within"]


async def test_all_jobs_of_a_large_team_are_considered(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node.service.search.upcoming, "JOBS_MAX", 1)
    for name in ("a", "b"):
        await idle.service.jobs.create(JobRequest(name=name, run_at="2999-01-01T00:00:00Z", target=NoopTarget()))
    await idle.service.jobs.create(JobRequest(name="soon", schedule="@every 10s", target=NoopTarget()))
    page = await idle.service.jobs.upcoming(within_s=60, team="default")
    assert {item.name for item in page.items} == {"soon"}


async def test_cursor_with_an_invalid_position_is_rejected(idle: LiveNode) -> None:
    with pytest.raises(Malformed):
        await idle.service.jobs.upcoming(within_s=60, cursor=encode_cursor(UPCOMING, "x:y"))
