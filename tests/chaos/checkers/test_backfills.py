"""A backfill runs each tick of its range once and no other, comes to an end, and is over once it is cancelled."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import date
from typing import Any

import pytest

from chaos.checkers.backfills import (
    backfills_cover_their_range,
    backfills_finish,
    backfills_match_requests,
    cancelled_backfills_stop,
    dry_runs_are_accurate,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import (
    BackfillCancelled,
    BackfillPlanned,
    BackfillRange,
    BackfillStepped,
    CalendarSet,
    History,
    Operation,
    Redriven,
)
from node.interface import Backfill, RunKind, RunState
from tests.support.chaos.histories import EPOCH_MS, GOOD, JOB, claimed, job, run, state

ID = "F1"
DUE_S = (10, 12, 14, 16)
RANGE = BackfillRange(job_id=JOB, from_ms=EPOCH_MS + 9_000, to_ms=EPOCH_MS + 18_000)
EPOCH_DAY = date(2001, 9, 9).toordinal()
"""Of EPOCH_MS."""


def of_backfill(due_s: int, found: RunState = RunState.SUCCEEDED, **changes: Any) -> Any:
    run_id = f"{due_s}-{JOB}-b{ID}"
    ended_ms = EPOCH_MS + 60_000
    return run(due_s, found, run_id=run_id, kind=RunKind.BACKFILL, **{"finished_ms": ended_ms, **changes})


def record(**changes: Any) -> Backfill:
    values: dict[str, Any] = {
        "backfill_id": ID,
        "job_id": JOB,
        "team": "t",
        "from_ms": RANGE.from_ms,
        "to_ms": RANGE.to_ms,
        "next_ms": None,
        "made": len(DUE_S),
        "state": "completed",
        "created_ms": EPOCH_MS + 30_000,
    }
    return Backfill(**{**values, **changes})


def asked(kind: Any, **changes: Any) -> Operation:
    values: dict[str, Any] = {
        "kind": kind,
        "node": "n1",
        "invoked_s": 30.0,
        "ended_s": 31.0,
        "result": "ok",
        "subject": ID,
        "backfill_range": RANGE,
    }
    return Operation(**{**values, **changes})


def filled(
    due_s: Sequence[int] = DUE_S,
    *,
    backfill: Backfill | None = None,
    runs: Sequence[Any] | None = None,
    operations: Sequence[Operation] = (asked("backfill"),),
    truth: Sequence[Any] = (),
    calendars: tuple[str, ...] = (),
) -> History:
    found = state(
        [of_backfill(at_s) for at_s in due_s] if runs is None else runs,
        jobs={JOB: job(exclude_calendars=calendars)},
        backfills={} if backfill is None else {ID: backfill},
    )
    return replace(GOOD, operations=list(operations), states=[found], truth=list(truth))


def of_a_deleted_job() -> History:
    """Whose backfill was asked for at 30 s, and is not there any more."""
    history = filled()
    return replace(history, states=[replace(history.states[0], jobs={JOB: job(deleted_ms=EPOCH_MS + 40_000)})])


def days_off(day: int, *, version: int = 1) -> CalendarSet:
    return CalendarSet(index=version, at_s=float(version), name="c", version=version, tz="UTC", spans=[(day, day)])


CANCELLED = record(state="cancelled", reason="chaos", made=2)
PLANNED = BackfillPlanned(count=4, first_ms=EPOCH_MS + 10_000, last_ms=EPOCH_MS + 16_000)
DRY = asked("plan", subject=None, planned=PLANNED)
MADE = BackfillStepped(index=40, backfill_id=ID, ticks_ms=[EPOCH_MS + 10_000])
STOP = asked("cancel_backfill")
STOPPED = BackfillCancelled(index=50, backfill_id=ID)
ITS_CLAIM = claimed(10, index=60, run_id=of_backfill(10).run_id)

BAD: list[tuple[str, Checker, History, str]] = [
    ("a tick without a run", backfills_cover_their_range, filled((10, 14, 16), backfill=record(made=3)), "no run of"),
    ("none at all", backfills_cover_their_range, filled((), backfill=record(made=0)), "no run of"),
    ("a run beyond it", backfills_cover_their_range, filled((*DUE_S, 18), backfill=record(made=5)), "no tick of its"),
    ("one before it", backfills_cover_their_range, filled((8, *DUE_S), backfill=record(made=5)), "no tick of its"),
    ("one of no tick", backfills_cover_their_range, filled((*DUE_S, 11), backfill=record(made=5)), "no tick of its"),
    ("a gap before a cancel", backfills_cover_their_range, filled((10, 14), backfill=CANCELLED), "no run of"),
    ("a count that is not true", backfills_cover_their_range, filled(backfill=record(made=3)), "says 3"),
    (
        "a day off",
        backfills_cover_their_range,
        filled(backfill=record(), truth=[days_off(EPOCH_DAY)], calendars=("c",)),
        "excluded",
    ),
    ("nobody's cancel", backfills_finish, filled((10, 12), backfill=CANCELLED), "nobody asked"),
    (
        "one that rests",
        backfills_finish,
        filled((10, 12), backfill=record(state="running", made=2)),
        "all its runs are over",
    ),
    (
        "one that is over before its runs",
        backfills_finish,
        filled(backfill=record(), runs=[of_backfill(10, RunState.QUEUED)]),
        "is queued",
    ),
    ("one that is lost", backfills_match_requests, filled(), "was acknowledged and is None"),
    ("lost, of a deleted job", backfills_match_requests, replace(of_a_deleted_job(), end_s=89.0), "is None"),
    ("another range", backfills_match_requests, filled(backfill=record(to_ms=EPOCH_MS + 19_000)), "was acknowledged"),
    ("a dry run that runs", backfills_match_requests, filled(backfill=record(), operations=[DRY]), "nobody asked"),
    (
        "a refusal that runs",
        backfills_match_requests,
        filled(backfill=record(), operations=[asked("backfill", result="fail", subject=None)]),
        "nobody asked",
    ),
    (
        "a wrong count",
        dry_runs_are_accurate,
        filled(operations=[replace(DRY, planned=BackfillPlanned(count=3, first_ms=None, last_ms=None))]),
        "says (3",
    ),
    (
        "a wrong end",
        dry_runs_are_accurate,
        filled(operations=[replace(DRY, planned=replace(PLANNED, last_ms=EPOCH_MS + 18_000))]),
        "says (4",
    ),
    (
        "more than there are",
        dry_runs_are_accurate,
        filled(
            operations=[replace(DRY, planned=BackfillPlanned(count=5, first_ms=None, last_ms=None))],
            truth=[days_off(EPOCH_DAY)],
            calendars=("c",),
        ),
        "says (5",
    ),
    (
        "a run after the cancel",
        cancelled_backfills_stop,
        filled(truth=[STOPPED, replace(MADE, index=51)]),
        "after its cancel",
    ),
    (
        "a run that is handed out all the same",
        cancelled_backfills_stop,
        filled(truth=[STOPPED, ITS_CLAIM]),
        "had been cancelled",
    ),
    (
        "a cancel that is lost",
        cancelled_backfills_stop,
        filled(backfill=record(), operations=[STOP]),
        "is completed",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "all of its ticks": (backfills_cover_their_range, filled(backfill=record())),
    "the first of them": (backfills_cover_their_range, filled((10, 12), backfill=CANCELLED)),
    "a day that was off for a while": (
        backfills_cover_their_range,
        filled(
            (10, 16),
            backfill=record(made=2),
            truth=[days_off(EPOCH_DAY), days_off(EPOCH_DAY + 1, version=2)],
            calendars=("c",),
        ),
    ),
    "a cancel that was asked for": (
        backfills_finish,
        filled((10, 12), backfill=CANCELLED, operations=[asked("backfill"), replace(STOP, result="info")]),
    ),
    "a job that was deleted": (
        backfills_finish,
        filled((10, 12), backfill=CANCELLED, operations=[asked("delete", subject=JOB)]),
    ),
    "one that is under way": (
        backfills_finish,
        filled(backfill=record(state="running"), runs=[of_backfill(10, RunState.CLAIMED, finished_ms=None)]),
    ),
    "one that has just made its last run": (
        backfills_finish,
        filled((10,), backfill=record(state="running"), runs=[of_backfill(10, finished_ms=EPOCH_MS + 90_000)]),
    ),
    "a run that was redriven since": (
        backfills_finish,
        filled(
            backfill=record(),
            runs=[of_backfill(10, RunState.QUEUED)],
            truth=[Redriven(index=70, at_s=70.0, run_id=of_backfill(10).run_id)],
        ),
    ),
    "what was asked for": (backfills_match_requests, filled(backfill=record())),
    "what may have been": (
        backfills_match_requests,
        filled(backfill=record(), operations=[asked("backfill", result="info", subject=None)]),
    ),
    "one of a deleted job": (backfills_match_requests, replace(of_a_deleted_job(), end_s=91.0)),
    "the right count": (dry_runs_are_accurate, filled(operations=[DRY])),
    "an empty range": (
        dry_runs_are_accurate,
        filled(
            operations=[
                replace(
                    DRY,
                    backfill_range=replace(RANGE, to_ms=RANGE.from_ms + 500),
                    planned=BackfillPlanned(count=0, first_ms=None, last_ms=None),
                )
            ]
        ),
    ),
    "fewer, for a day off": (
        dry_runs_are_accurate,
        filled(
            operations=[replace(DRY, planned=BackfillPlanned(count=0, first_ms=None, last_ms=None))],
            truth=[days_off(EPOCH_DAY)],
            calendars=("c",),
        ),
    ),
    "runs before the cancel": (
        cancelled_backfills_stop,
        filled(
            (10,),
            backfill=CANCELLED,
            operations=[STOP],
            truth=[MADE, replace(ITS_CLAIM, index=41), STOPPED, replace(MADE, index=51, ticks_ms=[])],
        ),
    ),
    "a redrive after it": (
        cancelled_backfills_stop,
        filled(truth=[STOPPED, Redriven(index=55, at_s=55.0, run_id=ITS_CLAIM.run_id), ITS_CLAIM]),
    ),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_or_excused_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []


@pytest.mark.parametrize(("deleted", "end_s", "lost"), [(True, 91.0, False), (True, 89.0, True), (False, 91.0, True)])
def test_only_retention_excuses_a_missing_cancelled_backfill(deleted: bool, end_s: float, lost: bool) -> None:
    """Simulator seed 96: the job was deleted, and its cancelled backfill was pruned a minute later."""
    history = of_a_deleted_job() if deleted else filled()
    history = replace(history, operations=[*history.operations, replace(STOP, backfill_range=None)], end_s=end_s)
    assert [violation.guarantee for violation in cancelled_backfills_stop(history)] == ["effective-changes"] * lost
