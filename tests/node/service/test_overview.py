"""The load forecast."""

import asyncio
from collections import Counter
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any

import pytest

from node.interface.jobs import Forecast
from node.policy.resources import CalendarRequest
from node.service.search import forecast, forecast_cache
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import NoopTarget
from tests.support.node.fixtures import LiveNode
from tests.support.statemachine.driver import NOW_MS, put_job, scratch_driver

MINUTE_MS = 60_000


async def make(idle: LiveNode, name: str, schedule: Any = "0 * * * *", **fields: Any) -> str:
    request = JobRequest(name=name, schedule=schedule, target=NoopTarget(), **({"tz": "UTC"} | fields))
    return (await idle.service.jobs.create(request)).job_id


async def forecast_of(idle: LiveNode, team: str | None = None) -> Forecast:
    return (await idle.service.overview.forecast(team=team))[0]


@pytest.mark.parametrize("team", [None, "red"])
async def test_the_forecast_agrees_with_the_upcoming_runs(idle: LiveNode, team: str | None) -> None:
    today = datetime.fromtimestamp((await forecast_of(idle, "nobody")).start_ms / 1000, UTC).date()
    await idle.service.calendars.put("today", CalendarRequest(days=[today.isoformat()]))
    await make(idle, "excluded", exclude_calendars=("today",), team="red")
    await make(idle, "several", ["@every 45s", "*/7 * * * *"], team="red")
    await make(idle, "nepal", "30 2 * * *", tz="Asia/Kathmandu")
    await idle.service.jobs.pause(await make(idle, "paused", team="red"))
    for number in range(5):
        await make(idle, f"hashed-{number}", "H * * * *", team="red")
        await make(idle, f"jittered-{number}", jitter_s=1800)

    found = await forecast_of(idle, team)
    page = await idle.service.jobs.upcoming(within_s=86_400, from_ms=found.start_ms, team=team, limit=5000)
    starts = Counter((item.at_ms - found.start_ms) // MINUTE_MS for item in page.items)
    assert page.next_cursor is None
    # The schedule alone does not tell that a job was created after a tick whose jitter has not passed yet.
    assert found.runs[30:] == [starts[minute] for minute in range(30, 1440)]
    assert found.jobs_examined == found.jobs


@pytest.mark.parametrize(("limit", "value"), [("SAMPLE_JOBS", 20), ("WORK_MAX", 1)])
async def test_a_sample_is_extrapolated(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    for number in range(60):
        await make(idle, f"hourly-{number}")
    monkeypatch.setattr(forecast, limit, value)
    found = await forecast_of(idle)
    assert 0 < found.jobs_examined < found.jobs
    assert Counter(found.runs) == {60: 24, 0: 1416}


async def test_a_few_active_jobs_among_many_are_counted_exactly(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(20):
        await idle.service.jobs.pause(await make(idle, f"paused-{number}", team="red"))
    await make(idle, "active", team="red")
    await make(idle, "other")
    monkeypatch.setattr(forecast, "SAMPLE_JOBS", 2)
    for team, jobs in ((None, 2), ("red", 1)):
        found = await forecast_of(idle, team)
        assert (max(found.runs), found.jobs, found.jobs_examined) == (jobs, jobs, jobs)


async def make_many(idle: LiveNode, name: str, schedule: str, jobs: int, team: str = "default") -> None:
    await asyncio.gather(*(make(idle, f"{name}-{number}", schedule, team=team) for number in range(jobs)))


async def daily_in(idle: LiveNode, minutes: int) -> str:
    """Return a daily schedule whose next tick is in the given minute of the forecast."""
    at = datetime.fromtimestamp((await forecast_of(idle, "nobody")).start_ms / 1000 + minutes * 60, UTC)
    return f"{at.minute} {at.hour} * * *"


@pytest.mark.parametrize("team", [None, "default"])
async def test_jobs_that_run_often_or_together_are_found_among_many_others(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch, team: str | None
) -> None:
    month = datetime.fromtimestamp((await forecast_of(idle, "nobody")).start_ms / 1000, UTC).month
    await make_many(idle, "yearly", f"0 0 1 {(month + 5) % 12 + 1} *", 60)
    await make_many(idle, "daily", await daily_in(idle, 600), 40)
    await make(idle, "lone", await daily_in(idle, 900))
    await make(idle, "frequent", "@every 1s")
    monkeypatch.setattr(forecast, "SAMPLE_JOBS", 5)
    found = await forecast_of(idle, team)
    assert (Counter(found.runs), found.runs[600], found.runs[900]) == ({60: 1438, 100: 1, 61: 1}, 100, 61)


async def test_a_minute_is_counted_even_if_none_of_its_jobs_is_examined(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    await make_many(idle, "early", await daily_in(idle, 100), 3)
    await make_many(idle, "late", await daily_in(idle, 700), 7)
    monkeypatch.setattr(forecast, "SAMPLE_JOBS", 1)
    found = await forecast_of(idle)
    assert (found.runs[100], found.runs[700], sum(found.runs), found.jobs_examined) == (3, 7, 10, 1)


@pytest.mark.slow
def test_a_burst_is_estimated_from_a_part_of_its_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forecast, "EXACT_ROWS", 0)
    burst = [put_job(sha256(b"%d" % number).hexdigest()[:20], first_due_ms=NOW_MS + 1000) for number in range(3000)]
    with scratch_driver() as driver:
        driver.apply(*burst, put_job("after", first_due_ms=NOW_MS + 2000))
        with driver.read_view() as view:
            *sampled, (last, weight) = forecast._due_rows(view, NOW_MS + 2000)
    assert len(sampled) < 200
    assert sum(weight for _, weight in sampled) == pytest.approx(3000, rel=0.2)
    assert (last.job_id, weight) == ("after", 1)


async def test_an_expensive_forecast_is_reused_for_a_while(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    await make(idle, "first")
    forecasts: Any = idle.service.overview._forecasts
    now_ms = [(await forecast_of(idle, "nobody")).start_ms + 5 * MINUTE_MS]
    compute = forecast.forecast_of

    async def slow(*arguments: Any) -> Forecast:
        now_ms[0] += 4000
        return await compute(*arguments)

    monkeypatch.setattr(forecast_cache, "forecast_of", slow)
    monkeypatch.setattr(forecasts, "_clock", type("Clock", (), {"wall_ms": lambda _: now_ms[0]})())
    before = await forecast_of(idle)
    await make(idle, "second")
    now_ms[0] += 2 * MINUTE_MS
    reused = await forecast_of(idle)
    assert (reused.start_ms, reused.runs[:-2]) == (before.start_ms + 2 * MINUTE_MS, before.runs[2:])
    now_ms[0] += 2 * MINUTE_MS
    assert max((await forecast_of(idle)).runs) == 1, "nobody waits for the refresh"
    await forecasts._tasks.wait_idle()
    assert max((await forecast_of(idle)).runs) == 2
    await make(idle, "third")
    now_ms[0] += 11 * MINUTE_MS
    assert max((await forecast_of(idle)).runs) == 3


async def test_a_forecast_is_completed_although_its_request_gives_up(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, may_finish, finished = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def slow(*arguments: Any) -> Forecast:
        started.set()
        await may_finish.wait()
        finished.set()
        return await forecast.forecast_of(*arguments)

    monkeypatch.setattr(forecast_cache, "forecast_of", slow)
    request = asyncio.create_task(forecast_of(idle))
    await started.wait()
    request.cancel()
    await asyncio.wait([request])
    may_finish.set()
    await idle.service.overview._forecasts._tasks.wait_idle()
    assert finished.is_set()
