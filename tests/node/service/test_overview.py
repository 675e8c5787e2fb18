"""The load forecast."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime
from typing import Any

import pytest

from node.service import overview
from node.service.calendars import CalendarRequest
from node.service.overview import Forecast
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import NoopTarget
from tests.support.node.fixtures import LiveNode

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


@pytest.mark.parametrize(("limit", "value"), [("SAMPLE_JOBS", 20), ("IDS_MAX", 10), ("WORK_MAX", 1)])
async def test_a_sample_is_extrapolated(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    for number in range(60):
        await make(idle, f"hourly-{number}")
    monkeypatch.setattr(overview, limit, value)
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
    monkeypatch.setattr(overview, "SAMPLE_JOBS", 2)
    for team, jobs in ((None, 2), ("red", 1)):
        found = await forecast_of(idle, team)
        assert (max(found.runs), found.jobs, found.jobs_examined) == (jobs, jobs, jobs)


async def test_an_expensive_forecast_is_reused_for_a_while(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    await make(idle, "first")
    service: Any = idle.service.overview
    now_ms = [(await forecast_of(idle, "nobody")).start_ms + 5 * MINUTE_MS]

    compute = overview.forecast_of

    async def slow(*arguments: Any) -> Forecast:
        now_ms[0] += 4000
        return await compute(*arguments)

    monkeypatch.setattr(overview, "forecast_of", slow)
    monkeypatch.setattr(service, "_clock", type("Clock", (), {"wall_ms": lambda _: now_ms[0]})())
    before = await forecast_of(idle)
    await make(idle, "second")
    now_ms[0] += 2 * MINUTE_MS
    reused = await forecast_of(idle)
    assert (reused.start_ms, reused.runs[:-2]) == (before.start_ms + 2 * MINUTE_MS, before.runs[2:])
    now_ms[0] += 2 * MINUTE_MS
    assert max((await forecast_of(idle)).runs) == 2
