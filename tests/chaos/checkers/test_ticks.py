"""Tests of the checkers for ticks, calendars and stored definitions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import date
from typing import Any

import pytest

from chaos.checkers.ticks import (
    calendars_are_durable,
    calendars_are_obeyed,
    every_tick_is_recorded,
    one_run_per_tick,
    stored_jobs_match_requests,
    verify_finds_nothing,
)
from chaos.checkers.verdict import Checker
from chaos.history.calendar_oracle import is_excluded
from chaos.history.events import CalendarSet, Defined, Fired, History, Operation
from node.interface.responses import TickRangeResponse, VerificationResponse
from statemachine.model.records import Run, RunState
from tests.support.chaos.cases import (
    THREE_RUNS,
    InvalidCase,
    ValidCase,
    assert_violation,
    at_ms,
    dead_run_history,
    job_history,
    params,
)
from tests.support.chaos.histories import (
    EPOCH_MS,
    GOOD,
    JOB,
    RUNS,
    job,
    run,
    skip,
    state,
    with_runs,
    with_truth,
)

DAY = date(2001, 9, 9).toordinal()
"""The day of EPOCH_MS in UTC."""
HOUR_MS = 3600_000


def calendar(at_s: float, *days: int, version: int = 1, tz: str | None = "UTC", name: str = "c") -> CalendarSet:
    spans = [(day, day) for day in days]
    return CalendarSet(index=int(at_s), at_s=at_s, name=name, version=version, tz=tz, spans=spans)


def fired_with(
    *truth: CalendarSet,
    runs_s: Sequence[int] = (),
    skip_s: tuple[int, int] | None = None,
    at_s: float = 30.0,
    calendars: tuple[str, ...] = ("c",),
    operations: Sequence[Operation] = (),
    **changes: Any,
) -> History:
    skips = [] if skip_s is None else [(EPOCH_MS + skip_s[0] * 1000, EPOCH_MS + skip_s[1] * 1000, 2, "calendar")]
    entry = Fired(index=99, job_id=JOB, at_s=at_s, runs_ms=[EPOCH_MS + due_s * 1000 for due_s in runs_s], skips=skips)
    states = [state([], jobs={JOB: job(exclude_calendars=calendars, **changes)})]
    return replace(GOOD, truth=[*truth, entry], states=states, operations=list(operations))


def put_calendar(version: int) -> Operation:
    return Operation(kind="calendar", node="n1", invoked_s=1.0, ended_s=2.0, result="ok", subject="c", version=version)


EXCLUDED, ALLOWED = calendar(1.0, DAY), calendar(1.0, DAY + 1)


DEFINED = Defined(index=1, job_id=JOB, version=1, first_ms=at_ms(2), misfire_grace_s=60.0)

LOST = TickRangeResponse(job_id=JOB, job_name="a", team="t", reason="lost", first_at="", last_at="", ticks=1)
PAGE = VerificationResponse(**dict.fromkeys(VerificationResponse.__struct_fields__, 1) | {"unaccounted_ranges": [LOST]})


def stopped_until_update(reason: str, skipped_s: int, max_runs: int = 2) -> History:
    """Return a history without the tick at 6 s. The one at 4 s was skipped, and an update continues at 8 s."""
    skipped = run(4, RunState.SKIPPED, reason=reason, finished_ms=at_ms(skipped_s))
    truth = [DEFINED, replace(DEFINED, version=2, first_ms=at_ms(8))]
    later = (run(due_s) for due_s in range(8, 6 + 2 * max_runs, 2))
    return job_history(run(2), skipped, *later, max_runs=max_runs, first_due_ms=None, version=2, truth=truth)


INVALID: list[InvalidCase] = [
    ("unaccounted tick", verify_finds_nothing, replace(GOOD, verification=[PAGE]), "as lost"),
    ("run on an excluded day", calendars_are_obeyed, fired_with(EXCLUDED, runs_s=(32,)), "on an excluded day"),
    (
        "day excluded by the second calendar",
        calendars_are_obeyed,
        fired_with(ALLOWED, calendar(2.0, DAY, name="d"), runs_s=(32,), calendars=("c", "d")),
        "on an excluded day",
    ),
    (
        "outdated calendar version",
        calendars_are_obeyed,
        fired_with(ALLOWED, calendar(5.0, DAY, version=2), runs_s=(32,)),
        "on an excluded day",
    ),
    ("skip on an allowed day", calendars_are_obeyed, fired_with(ALLOWED, skip_s=(32, 34)), "on an allowed day"),
    (
        "day excluded only in another zone",
        calendars_are_obeyed,
        fired_with(calendar(1.0, DAY, tz=None), skip_s=(32, 34), tz="Pacific/Honolulu"),
        "on an allowed day",
    ),
    ("calendar never set", calendars_are_durable, fired_with(EXCLUDED, operations=[put_calendar(2)]), "never set"),
    (
        "missing calendar version",
        calendars_are_durable,
        fired_with(EXCLUDED, calendar(2.0, version=3), operations=[put_calendar(3)]),
        "never set",
    ),
    (
        "fired twice",
        one_run_per_tick,
        with_truth(Fired(index=9, job_id=JOB, runs_ms=[EPOCH_MS + 4000], skips=[])),
        "fired 2 times",
    ),
    (
        "fired and skipped",
        one_run_per_tick,
        with_truth(Fired(index=9, job_id=JOB, runs_ms=[], skips=[(EPOCH_MS + 8000, EPOCH_MS + 8000, 1, "misfire")])),
        "fired and skipped",
    ),
    ("tick lost", every_tick_is_recorded, with_runs(*RUNS[:1], *RUNS[2:]), "neither a run nor a skip"),
    ("last ticks lost", every_tick_is_recorded, with_runs(*RUNS[:-1]), "neither a run nor a skip"),
    ("tick invented", every_tick_is_recorded, with_runs(*RUNS, run(5)), "is not a tick"),
    ("tick also in a skipped range", every_tick_is_recorded, with_runs(*RUNS, run(12)), "wrong tick count"),
    (
        "wrong count in a skipped range",
        every_tick_is_recorded,
        with_runs(*RUNS[:-1], skip(count=40)),
        "wrong tick count",
    ),
    (
        "first tick too late",
        every_tick_is_recorded,
        replace(GOOD, states=[state(RUNS, jobs={JOB: job(first_due_ms=EPOCH_MS + 20_000)})]),
        "first tick",
    ),
    ("other retries", stored_jobs_match_requests, dead_run_history("", max_retries=0), "durability"),
    ("other schedule", stored_jobs_match_requests, dead_run_history("", schedule="@every 3s"), "durability"),
    (
        "stopped before max_runs",
        every_tick_is_recorded,
        job_history(*THREE_RUNS, max_runs=4),
        "neither a run nor a skip",
    ),
    (
        "stopped before ends_at",
        every_tick_is_recorded,
        job_history(*THREE_RUNS, ends_at_ms=at_ms(9)),
        "neither a run nor a skip",
    ),
    ("no restart after a skip", every_tick_is_recorded, stopped_until_update("overlap", 7), "neither a run nor"),
    ("no restart by an update", every_tick_is_recorded, stopped_until_update("superseded", 5), "neither a run nor"),
    ("stopped with runs left", every_tick_is_recorded, stopped_until_update("superseded", 7, 3), "neither a run nor"),
    (
        "tick lost before the last run",
        every_tick_is_recorded,
        job_history(run(2), run(6), max_runs=2, first_due_ms=None, truth=[DEFINED]),
        "neither a run nor a skip",
    ),
]
VALID: list[ValidCase] = [
    ("run on an allowed day", calendars_are_obeyed, fired_with(ALLOWED, runs_s=(32,))),
    ("skip on an excluded day", calendars_are_obeyed, fired_with(EXCLUDED, skip_s=(32, 34))),
    (
        "recent calendar change",
        calendars_are_obeyed,
        fired_with(ALLOWED, calendar(29.0, DAY, version=2), runs_s=(32,), skip_s=(34, 36)),
    ),
    ("calendar of another job", calendars_are_obeyed, fired_with(EXCLUDED, runs_s=(32,), calendars=())),
    (
        "calendar was set",
        calendars_are_durable,
        fired_with(EXCLUDED, calendar(2.0, version=2), operations=[put_calendar(2)]),
    ),
    ("ticks just before the end", every_tick_is_recorded, replace(GOOD, states=[state([*RUNS[:-1]])], end_s=19.0)),
    ("job matches its request", stored_jobs_match_requests, dead_run_history("")),
    (
        "no tick after max_runs",
        every_tick_is_recorded,
        job_history(*THREE_RUNS, max_runs=3, first_due_ms=None, truth=[DEFINED]),
    ),
    ("no tick while max_runs was reserved", every_tick_is_recorded, stopped_until_update("superseded", 7)),
    ("no tick after ends_at", every_tick_is_recorded, job_history(*THREE_RUNS, ends_at_ms=at_ms(6))),
    (
        "no tick before starts_at",
        every_tick_is_recorded,
        job_history(*THREE_RUNS[1:], starts_at_ms=at_ms(3), ends_at_ms=at_ms(6), first_due_ms=at_ms(4)),
    ),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def test_days_follow_the_calendar_zone_or_else_the_job_zone() -> None:
    midnight_ms = EPOCH_MS // (24 * HOUR_MS) * 24 * HOUR_MS
    utc, own = calendar(1.0, DAY), calendar(1.0, DAY, tz=None)
    assert [is_excluded(utc, "Atlantic/Cape_Verde", at_ms) for at_ms in (midnight_ms - 1, midnight_ms)] == [False, True]
    later_ms = midnight_ms + HOUR_MS
    assert [is_excluded(own, "Atlantic/Cape_Verde", at_ms) for at_ms in (later_ms - 1, later_ms)] == [False, True]


def test_later_definition_may_fire_a_tick_again() -> None:
    def fired(index: int, version: int) -> Fired:
        return Fired(index=index, job_id=JOB, runs_ms=[EPOCH_MS + 4000], skips=[], version=version)

    assert list(one_run_per_tick(replace(GOOD, truth=[fired(1, 1), fired(2, 2)]))) == []
    assert len(list(one_run_per_tick(replace(GOOD, truth=[fired(1, 2), fired(2, 2)])))) == 1


def test_ticks_of_a_changed_job_are_checked_from_its_creation() -> None:
    """Ticks during a pause need no record yet, but all earlier ticks do."""
    defined = Defined(index=1, job_id=JOB, version=1, first_ms=EPOCH_MS + 2000, misfire_grace_s=60.0)
    paused = job(version=2, first_due_ms=EPOCH_MS + 8000, paused_ms=EPOCH_MS + 7000)
    runs = [run(2), run(4), run(6)]

    def violations(*kept: Run) -> list[str]:
        final = state(list(kept), jobs={JOB: paused})
        return [entry.message for entry in every_tick_is_recorded(replace(GOOD, truth=[defined], states=[final]))]

    assert violations(*runs) == []
    assert len(violations(runs[0], runs[2])) == 1
    assert len(violations(*runs[1:])) == 1


def test_skipped_range_excludes_ticks_with_their_own_record() -> None:
    defined = Defined(index=1, job_id=JOB, version=1, first_ms=EPOCH_MS + 2000, misfire_grace_s=60.0)
    resumed = job(version=3, first_due_ms=EPOCH_MS + 92_000)
    withdrawn = [run(due_s, RunState.SKIPPED, reason="paused") for due_s in (6, 8)]
    withdrawn.append(run(12, RunState.CANCELLED, reason="cancelled: chaos"))

    def violations(count: int, *runs: Run) -> list[str]:
        final = state([run(2), run(4), *runs, skip(count=count)], jobs={JOB: resumed})
        return [entry.message for entry in every_tick_is_recorded(replace(GOOD, truth=[defined], states=[final]))]

    assert violations(40, *withdrawn) == []
    assert violations(40, withdrawn[0], withdrawn[1], run(12)) == []
    assert len(violations(41, *withdrawn)) == 1
    assert len(violations(40, *withdrawn[1:])) == 1


def test_fire_cut_short_by_max_runs_is_continued_but_not_repeated() -> None:
    first = Fired(index=1, job_id=JOB, runs_ms=[at_ms(2), at_ms(4)], skips=[])
    rest = replace(first, runs_ms=[at_ms(4)])
    limited = replace(DEFINED, max_runs=1)
    for jobs in ({JOB: job(max_runs=1)}, {JOB: job()}, {}):  # at the end: limited, no longer limited, deleted
        history = replace(GOOD, states=[state([], jobs=jobs)])
        assert not any(one_run_per_tick(replace(history, truth=[limited, first, rest])))
        assert any(one_run_per_tick(replace(history, truth=[limited, first, first])))
        assert any(one_run_per_tick(replace(history, truth=[DEFINED, first, rest])))
