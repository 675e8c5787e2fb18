"""Tests that generated job and calendar definitions are valid or invalid as intended."""

import asyncio
import random
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import pytest

from chaos.history.tick_oracle import ticks_of
from chaos.sim.plan import EPOCHS_MS
from chaos.workload.jobs import CRON_SCHEDULES, INVALID_CHANGES, JobGenerator
from chaos.workload.policies import ZONES, PolicyJobGenerator
from chaos.workload.workload import Client
from node.interface.errors import Invalid
from node.policy.resources import CalendarRequest, calendar_of
from node.policy.validation import admit
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Calendar

SOON_MS = 90_000


def is_accepted(definition: JobRequest) -> bool:
    try:
        admit(definition, job_id="01ARZ3NDEKTSV4RRFFQ69G5FAV", now_ms=EPOCHS_MS[0] + 5000, allow_link_local=False)
    except Invalid:
        return False
    return True


def job_generator(seed: int) -> JobGenerator:
    return JobGenerator("c0", random.Random(seed), EPOCHS_MS[0])


def test_valid_jobs_are_accepted() -> None:
    generator = job_generator(1)
    valid = [generator.valid(number, 5.0) for number in range(1000)]
    assert all(map(is_accepted, valid[:200]))
    assert {definition.run_at is None for definition in valid} == {True, False}
    usual = [definition for definition in valid if not definition.exclude_calendars]
    assert {(definition.schedule, definition.tz) for definition in usual if definition.tz is not None} == set(
        CRON_SCHEDULES
    )
    assert all(map(is_accepted, map(generator.other, valid[:200])))
    assert is_accepted(generator.steady(1))


def test_jobs_with_rarer_policies_are_accepted() -> None:
    generator = PolicyJobGenerator("c0", random.Random(3), EPOCHS_MS[0])
    valid = [generator.generate(number, 5.0) for number in range(200)]
    assert all(map(is_accepted, valid))
    assert {"catch_up", "skip", "run_once"} <= {definition.misfire_policy for definition in valid}
    for field in ("max_runs", "starts_at", "ends_at", "run_at", "pause_on_failure", "exclude_calendars"):
        assert any(getattr(definition, field) for definition in valid), field
    assert {definition.after_completion for definition in valid if definition.max_runs} == {"keep", "delete"}


def test_calendars_are_valid_and_midnight_follows_each_epoch() -> None:
    rng = random.Random(4)
    for epoch_ms in EPOCHS_MS:
        recorded: list[CalendarRequest] = []

        async def keep(node: str, call: Any, recorded: list[CalendarRequest] = recorded) -> Any:
            return await call(SimpleNamespace(calendars=FakeCalendars(recorded)))

        client = Client("c0", ("n1",), keep, lambda: 20.0, rng, epoch_ms)
        for _ in range(20):
            asyncio.run(client.set_any_calendar())
        assert all(calendar_of("c", definition).spans for definition in recorded)
        assert any(_ends_soon(epoch_ms, zone) for zone in ZONES)


def _ends_soon(epoch_ms: int, zone: str) -> bool:
    days = {
        datetime.fromtimestamp(at_ms / 1000, UTC).astimezone(ZoneInfo(zone)).date()
        for at_ms in (epoch_ms, epoch_ms + SOON_MS)
    }
    return len(days) > 1


class FakeCalendars:
    """Fake calendar service that records its requests."""

    def __init__(self, recorded: list[CalendarRequest]) -> None:
        self._recorded = recorded
        self.calendars = self

    async def put(self, name: str, definition: CalendarRequest) -> Calendar:
        self._recorded.append(definition)
        return Calendar(name=name, version=1)


def test_invalid_jobs_are_rejected() -> None:
    generator = job_generator(2)
    assert not any(is_accepted(generator.invalid(number, 5.0)) for number in range(200))
    valid = msgspec.structs.replace(generator.valid(1, 5.0), schedule="@every 5s", run_at=None, tz=None)
    assert not any(is_accepted(msgspec.structs.replace(valid, **change)) for change in INVALID_CHANGES)


@pytest.mark.parametrize(("expression", "tz"), CRON_SCHEDULES)
def test_each_expression_ticks_soon_after_an_epoch(expression: str, tz: str) -> None:
    assert any(ticks_of([expression], tz, epoch_ms, epoch_ms + SOON_MS) for epoch_ms in EPOCHS_MS)
