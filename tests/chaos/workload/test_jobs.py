"""What clients ask for is what it is meant to be: good jobs are taken, some tick at odd instants, bad ones are bad."""

from __future__ import annotations

import asyncio
import random
from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import pytest

from chaos.history.tick_oracle import ticks_of
from chaos.sim.plan import EPOCHS_MS
from chaos.workload.calendars import ZONES, Calendars
from chaos.workload.jobs import CRON_SCHEDULES, INVALID_CHANGES, JobGenerator
from chaos.workload.policies import PolicyJobGenerator
from chaos.workload.requests import Requests
from node.interface import Calendar, CalendarRequest, Invalid, JobRequest
from node.policy.validation import admit
from node.service.calendars import calendar_of

SOON_MS = 90_000


def taken(draft: JobRequest) -> bool:
    try:
        admit(draft, job_id="01ARZ3NDEKTSV4RRFFQ69G5FAV", now_ms=EPOCHS_MS[0] + 5000, allow_link_local=False)
    except Invalid:
        return False
    return True


def drafts_of(seed: int) -> JobGenerator:
    return JobGenerator("c0", random.Random(seed), EPOCHS_MS[0])


def test_good_drafts_are_taken() -> None:
    drafts = drafts_of(1)
    valid = [drafts.valid(number, 5.0) for number in range(1000)]
    assert all(map(taken, valid[:200]))
    assert {draft.run_at is None for draft in valid} == {True, False}
    usual = [draft for draft in valid if not draft.exclude_calendars]
    assert {(draft.schedule, draft.tz) for draft in usual if draft.tz is not None} == set(CRON_SCHEDULES)
    assert all(map(taken, map(drafts.other, valid[:200])))
    assert taken(drafts.steady(1))


def test_the_rarer_policies_are_taken_too() -> None:
    drafts = PolicyJobGenerator("c0", random.Random(3), EPOCHS_MS[0])
    valid = [drafts.definition(number, 5.0) for number in range(200)]
    assert all(map(taken, valid))
    assert {"catch_up", "skip", "run_once"} <= {draft.misfire_policy for draft in valid}
    for field in ("max_runs", "starts_at", "ends_at", "run_at", "pause_on_failure", "exclude_calendars"):
        assert any(getattr(draft, field) for draft in valid), field
    assert {draft.after_completion for draft in valid if draft.max_runs} == {"keep", "delete"}


def test_the_days_of_a_calendar_are_days() -> None:
    """And in one of the zones, a day ends soon after each epoch."""
    rng = random.Random(4)
    for epoch_ms in EPOCHS_MS:
        drafted: list[CalendarRequest] = []

        async def keep(node: str, call: Any, drafted: list[CalendarRequest] = drafted) -> Any:
            return await call(Keeps(drafted))

        requests = Requests("c0", ("n1",), keep, lambda: 20.0, rng)
        for _ in range(20):
            asyncio.run(Calendars(requests, epoch_ms).set_any())
        assert all(calendar_of("c", draft).spans for draft in drafted)
        assert any(_ends_soon(epoch_ms, zone) for zone in ZONES)


def _ends_soon(epoch_ms: int, zone: str) -> bool:
    days = {
        datetime.fromtimestamp(at_ms / 1000, UTC).astimezone(ZoneInfo(zone)).date()
        for at_ms in (epoch_ms, epoch_ms + SOON_MS)
    }
    return len(days) > 1


class Keeps:
    """A scheduler that takes calendars."""

    def __init__(self, drafted: list[CalendarRequest]) -> None:
        self._drafted = drafted

    async def put_calendar(self, name: str, draft: CalendarRequest) -> Calendar:
        self._drafted.append(draft)
        return Calendar(name=name, version=1)


def test_whatever_is_too_much_is_refused_for_that() -> None:
    drafts = drafts_of(2)
    assert not any(taken(drafts.invalid(number, 5.0)) for number in range(200))
    valid = msgspec.structs.replace(drafts.valid(1, 5.0), schedule="@every 5s", run_at=None, tz=None)
    assert not any(taken(msgspec.structs.replace(valid, **change)) for change in INVALID_CHANGES)


@pytest.mark.parametrize(("expression", "tz"), CRON_SCHEDULES)
def test_each_expression_ticks_soon_after_one_of_the_epochs(expression: str, tz: str) -> None:
    assert any(ticks_of([expression], tz, epoch_ms, epoch_ms + SOON_MS) for epoch_ms in EPOCHS_MS)
