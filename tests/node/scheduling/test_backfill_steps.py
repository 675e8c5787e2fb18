"""The steps that create the runs of a backfill."""

import datetime
from collections.abc import Iterable

import pytest
from msgspec.structs import replace

from node.scheduling.backfill_steps import BACKLOG_MS, ERROR_DELAY_MS, POLL_EVERY_MS, BackfillSteps
from statemachine.model.limits import BACKFILL_OUTSTANDING_MAX
from statemachine.model.records import Backfill, Calendar, Job
from statemachine.model.targets import NoopTarget
from statemachine.store.keys import bucket_of

NOW_MS = 1_796_004_000_000
HOUR_MS = 3_600_000


class State:
    """A fake read view with one job and one backfill."""

    def __init__(self, **fields: object) -> None:
        usual = {"name": "a", "team": "t", "target": NoopTarget(), "created_ms": 0, "updated_ms": 0}
        self.known: Job | None = Job(job_id="A", **(usual | {"expressions": ("@every 1h",)} | fields))  # type: ignore[arg-type]
        range_ = {"from_ms": 0, "to_ms": 100 * HOUR_MS, "next_ms": 0}
        self.backfills = [Backfill(backfill_id="b", job_id="A", team="t", created_ms=0, **range_)]
        self.outstanding = 0

    def job(self, job_id: str) -> Job | None:
        return self.known

    def calendar(self, name: str) -> Calendar | None:
        return Calendar(name=name, tz="UTC", spans=((datetime.date(1970, 1, 1).toordinal(),) * 2,))

    def active_backfills(self) -> Iterable[Backfill]:
        return self.backfills

    def backfill_outstanding(self, backfill_id: str) -> int:
        return self.outstanding


OWNED = {bucket_of("A"): 7}


def steps() -> BackfillSteps:
    return BackfillSteps(node="n1")


def test_step_creates_runs_up_to_the_outstanding_limit() -> None:
    state = State()
    (step,) = steps().step(NOW_MS, state, OWNED)
    assert (step.node, step.epoch, step.backfill_id, step.job_version, step.expected_ms) == ("n1", 7, "b", 1, 0)
    assert step.due_ms == tuple(number * HOUR_MS for number in range(BACKFILL_OUTSTANDING_MAX))
    assert step.next_ms == BACKFILL_OUTSTANDING_MAX * HOUR_MS
    state.outstanding = BACKFILL_OUTSTANDING_MAX - 2
    assert len(steps().step(NOW_MS, state, OWNED)[0].due_ms) == 2
    state.outstanding = BACKFILL_OUTSTANDING_MAX
    assert steps().step(NOW_MS, state, OWNED) == []
    assert steps().step(NOW_MS, state, {}) == []


def test_step_skips_excluded_days() -> None:
    state = State(exclude_calendars=("x",))
    assert steps().step(NOW_MS, state, OWNED)[0].due_ms[0] == 24 * HOUR_MS


def test_backfill_completes_only_after_its_last_run_finishes() -> None:
    state = State()
    state.backfills = [Backfill(backfill_id="b", job_id="A", team="t", from_ms=0, to_ms=9, next_ms=None, created_ms=0)]
    state.outstanding = 1
    assert steps().step(NOW_MS, state, OWNED) == []
    state.outstanding = 0
    (step,) = steps().step(NOW_MS, state, OWNED)
    assert (step.expected_ms, step.due_ms, step.next_ms) == (None, (), None)


def test_backfill_of_a_deleted_job_is_ended() -> None:
    state = State()
    state.known = None
    (step,) = steps().step(NOW_MS, state, OWNED)
    assert (step.expected_ms, step.due_ms, step.next_ms) == (0, (), None)


def test_one_step_is_in_flight_and_a_rejected_step_backs_off() -> None:
    state, stepper = State(), steps()
    now_ms = NOW_MS
    assert len(stepper.step(now_ms, state, OWNED)) == 1
    now_ms += POLL_EVERY_MS
    assert stepper.step(now_ms, state, OWNED) == []
    now_ms += POLL_EVERY_MS
    stepper.on_result(now_ms, "b", "ok")
    assert len(stepper.step(now_ms, state, OWNED)) == 1
    now_ms += POLL_EVERY_MS
    for code in ("backlog", None):
        stepper.on_result(now_ms, "b", code)
        assert stepper.step(now_ms, state, OWNED) == []
        now_ms += BACKLOG_MS + POLL_EVERY_MS
        assert len(stepper.step(now_ms, state, OWNED)) == 1
        now_ms += POLL_EVERY_MS
    stepper.on_result(now_ms, "b", "backlog")
    assert stepper.step(now_ms, state, OWNED) == []
    assert len(stepper.step(now_ms - 10**9, state, OWNED)) == 1, "the clock was set back"


@pytest.mark.plants_bug
def test_schedule_error_delays_the_backfill(caplog: pytest.LogCaptureFixture) -> None:
    state, stepper = State(expressions=("nonsense",)), steps()
    assert stepper.step(NOW_MS, state, OWNED) == []
    assert "internal error in backfill" in caplog.text
    state.known = State().known
    assert stepper.step(NOW_MS + POLL_EVERY_MS, state, OWNED) == []
    assert len(stepper.step(NOW_MS + ERROR_DELAY_MS + POLL_EVERY_MS, state, OWNED)) == 1


@pytest.mark.parametrize(
    ("fields", "next_h", "previous_h"),
    [
        ({}, 30, 29),
        ({"expressions": ("0 3 * * *", "0 20 * * *")}, 21, 20),
        ({"starts_at_ms": 30 * HOUR_MS}, 5, 0),
        ({"exclude_calendars": ("first day",)}, 5, 0),
        ({"uses_previous_success": False}, 30, 0),
    ],
)
def test_a_step_names_the_previous_tick(fields: dict[str, object], next_h: int, previous_h: int) -> None:
    state = State(**{"uses_previous_success": True} | fields)
    state.backfills = [replace(state.backfills[0], next_ms=next_h * HOUR_MS)]
    [step] = steps().step(NOW_MS, state, OWNED)
    assert step.due_ms and step.previous_ms == previous_h * HOUR_MS
