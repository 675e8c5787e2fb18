"""Tests of the checkers for backfills and overrides."""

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
    overrides_match_requests,
    targets_receive_args,
    targets_receive_due_time,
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
from statemachine.model.records import Backfill, RunKind, RunState
from tests.support.chaos.cases import (
    InvalidCase,
    ValidCase,
    assert_violation,
    manual_history,
    manual_run,
    params,
    redrive_of,
    run_now_op,
)
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import EPOCH_MS, GOOD, JOB, claimed, job, run, state, target_call

BACKFILL_ID = "F1"
DUE_S = (10, 12, 14, 16)
RANGE = BackfillRange(job_id=JOB, from_ms=EPOCH_MS + 9_000, to_ms=EPOCH_MS + 18_000)
EPOCH_DAY = date(2001, 9, 9).toordinal()
"""The day of EPOCH_MS."""


def backfill_run(due_s: int, final: RunState = RunState.SUCCEEDED, **changes: Any) -> Any:
    run_id = f"{due_s}-{JOB}-b{BACKFILL_ID}"
    ended_ms = EPOCH_MS + 60_000
    return run(due_s, final, run_id=run_id, kind=RunKind.BACKFILL, **{"finished_ms": ended_ms, **changes})


def backfill_record(**changes: Any) -> Backfill:
    values: dict[str, Any] = {
        "backfill_id": BACKFILL_ID,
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


def backfill_op(kind: Any, **changes: Any) -> Operation:
    values: dict[str, Any] = {
        "kind": kind,
        "node": "n1",
        "invoked_s": 30.0,
        "ended_s": 31.0,
        "result": "ok",
        "subject": BACKFILL_ID,
        "backfill_range": RANGE,
    }
    return Operation(**{**values, **changes})


def backfilled(
    due_s: Sequence[int] = DUE_S,
    *,
    backfill: Backfill | None = None,
    runs: Sequence[Any] | None = None,
    operations: Sequence[Operation] = (backfill_op("backfill"),),
    truth: Sequence[Any] = (),
    calendars: tuple[str, ...] = (),
) -> History:
    final = state(
        [backfill_run(at_s) for at_s in due_s] if runs is None else runs,
        jobs={JOB: job(exclude_calendars=calendars)},
        backfills={} if backfill is None else {BACKFILL_ID: backfill},
    )
    return replace(GOOD, operations=list(operations), states=[final], truth=list(truth))


def pruned_backfill() -> History:
    """Return a history in which a deleted job's backfill, requested at 30 s, is missing."""
    history = backfilled()
    return replace(history, states=[replace(history.states[0], jobs={JOB: job(deleted_ms=EPOCH_MS + 40_000)})])


def excluding(day: int, *, version: int = 1) -> CalendarSet:
    return CalendarSet(index=version, at_s=float(version), name="c", version=version, tz="UTC", spans=[(day, day)])


CANCELLED = backfill_record(state="cancelled", reason="chaos", made=2)
PLANNED = BackfillPlanned(count=4, first_ms=EPOCH_MS + 10_000, last_ms=EPOCH_MS + 16_000)
DRY_RUN = backfill_op("plan", subject=None, planned=PLANNED)
STEPPED = BackfillStepped(index=40, backfill_id=BACKFILL_ID, ticks_ms=[EPOCH_MS + 10_000])
CANCEL = backfill_op("cancel_backfill")
CANCEL_APPLIED = BackfillCancelled(index=50, backfill_id=BACKFILL_ID)
BACKFILL_CLAIM = claimed(10, index=60, run_id=backfill_run(10).run_id)


def with_due_time(due_at: str | None) -> History:
    return replace(GOOD, calls=[target_call(4, due_at=due_at)])


BACKFILL_RUN = manual_run(run_id=f"4-{JOB}-bF1", kind=RunKind.BACKFILL, overlap_policy="queue_all")

INVALID: list[InvalidCase] = [
    (
        "wrong policy before a redrive",
        overrides_match_requests,
        manual_history(None, manual_run(), truth=[redrive_of(manual_run(overlap_policy="skip"))]),
        "policy skip",
    ),
    (
        "missing tick",
        backfills_cover_their_range,
        backfilled((10, 14, 16), backfill=backfill_record(made=3)),
        "no run for tick",
    ),
    (
        "no runs at all",
        backfills_cover_their_range,
        backfilled((), backfill=backfill_record(made=0)),
        "no run for tick",
    ),
    (
        "run after the range",
        backfills_cover_their_range,
        backfilled((*DUE_S, 18), backfill=backfill_record(made=5)),
        "not a tick in its range",
    ),
    (
        "run before the range",
        backfills_cover_their_range,
        backfilled((8, *DUE_S), backfill=backfill_record(made=5)),
        "not a tick in its range",
    ),
    (
        "run between ticks",
        backfills_cover_their_range,
        backfilled((*DUE_S, 11), backfill=backfill_record(made=5)),
        "not a tick in its range",
    ),
    (
        "gap before a cancellation",
        backfills_cover_their_range,
        backfilled((10, 14), backfill=CANCELLED),
        "no run for tick",
    ),
    ("wrong run count", backfills_cover_their_range, backfilled(backfill=backfill_record(made=3)), "reports 3"),
    (
        "run on an excluded day",
        backfills_cover_their_range,
        backfilled(backfill=backfill_record(), truth=[excluding(EPOCH_DAY)], calendars=("c",)),
        "excluded",
    ),
    ("unrequested cancellation", backfills_finish, backfilled((10, 12), backfill=CANCELLED), "without a request"),
    (
        "stuck backfill",
        backfills_finish,
        backfilled((10, 12), backfill=backfill_record(state="running", made=2)),
        "still running",
    ),
    (
        "completed before its runs",
        backfills_finish,
        backfilled(backfill=backfill_record(), runs=[backfill_run(10, RunState.QUEUED)]),
        "is queued",
    ),
    ("lost backfill", backfills_match_requests, backfilled(), "stored as None"),
    (
        "lost backfill of a deleted job",
        backfills_match_requests,
        replace(pruned_backfill(), end_s=89.0),
        "stored as None",
    ),
    (
        "wrong range",
        backfills_match_requests,
        backfilled(backfill=backfill_record(to_ms=EPOCH_MS + 19_000)),
        "was acknowledged",
    ),
    (
        "dry run creates a backfill",
        backfills_match_requests,
        backfilled(backfill=backfill_record(), operations=[DRY_RUN]),
        "never requested",
    ),
    (
        "rejected request creates a backfill",
        backfills_match_requests,
        backfilled(backfill=backfill_record(), operations=[backfill_op("backfill", result="fail", subject=None)]),
        "never requested",
    ),
    (
        "dry run with a wrong count",
        dry_runs_are_accurate,
        backfilled(operations=[replace(DRY_RUN, planned=BackfillPlanned(count=3, first_ms=None, last_ms=None))]),
        "reported (3",
    ),
    (
        "dry run with a wrong last tick",
        dry_runs_are_accurate,
        backfilled(operations=[replace(DRY_RUN, planned=replace(PLANNED, last_ms=EPOCH_MS + 18_000))]),
        "reported (4",
    ),
    (
        "dry run above the upper bound",
        dry_runs_are_accurate,
        backfilled(
            operations=[replace(DRY_RUN, planned=BackfillPlanned(count=5, first_ms=None, last_ms=None))],
            truth=[excluding(EPOCH_DAY)],
            calendars=("c",),
        ),
        "reported (5",
    ),
    (
        "run created after cancellation",
        cancelled_backfills_stop,
        backfilled(truth=[CANCEL_APPLIED, replace(STEPPED, index=51)]),
        "at index 51",
    ),
    (
        "run dispatched after cancellation",
        cancelled_backfills_stop,
        backfilled(truth=[CANCEL_APPLIED, BACKFILL_CLAIM]),
        "at index 60",
    ),
    (
        "lost cancellation",
        cancelled_backfills_stop,
        backfilled(backfill=backfill_record(), operations=[CANCEL]),
        "is completed",
    ),
    ("override ignored", targets_receive_args, manual_history('{"job":1}', manual_run()), "was called with"),
    ("wrong override", targets_receive_args, manual_history('{"a":2}', manual_run()), "was called with"),
    (
        "override applied to another run",
        targets_receive_args,
        manual_history('{"a":1}', manual_run(args=None)),
        "was called with",
    ),
    (
        "wrong due time",
        targets_receive_due_time,
        with_due_time("2001-09-09T01:46:46.000Z"),
        "expected 2001-09-09T01:46:44",
    ),
    ("args override lost", overrides_match_requests, manual_history(None, manual_run(args=None)), "has args None"),
    (
        "policy override lost",
        overrides_match_requests,
        manual_history(None, manual_run(overlap_policy=None)),
        "has overlap policy None",
    ),
    (
        "backfill args lost",
        overrides_match_requests,
        manual_history(
            None, BACKFILL_RUN, operation=run_now_op(kind="backfill", subject="F1", args='{"a":2}', overlap_policy=None)
        ),
        "has args",
    ),
]
VALID: list[ValidCase] = [
    ("all ticks", backfills_cover_their_range, backfilled(backfill=backfill_record())),
    ("prefix of a cancelled backfill", backfills_cover_their_range, backfilled((10, 12), backfill=CANCELLED)),
    (
        "temporarily excluded day",
        backfills_cover_their_range,
        backfilled(
            (10, 16),
            backfill=backfill_record(made=2),
            truth=[excluding(EPOCH_DAY), excluding(EPOCH_DAY + 1, version=2)],
            calendars=("c",),
        ),
    ),
    (
        "requested cancellation",
        backfills_finish,
        backfilled((10, 12), backfill=CANCELLED, operations=[backfill_op("backfill"), replace(CANCEL, result="info")]),
    ),
    (
        "cancelled by job deletion",
        backfills_finish,
        backfilled((10, 12), backfill=CANCELLED, operations=[backfill_op("delete", subject=JOB)]),
    ),
    (
        "in progress",
        backfills_finish,
        backfilled(
            backfill=backfill_record(state="running"), runs=[backfill_run(10, RunState.CLAIMED, finished_ms=None)]
        ),
    ),
    (
        "last run just finished",
        backfills_finish,
        backfilled(
            (10,), backfill=backfill_record(state="running"), runs=[backfill_run(10, finished_ms=EPOCH_MS + 90_000)]
        ),
    ),
    (
        "run redriven after completion",
        backfills_finish,
        backfilled(
            backfill=backfill_record(),
            runs=[backfill_run(10, RunState.QUEUED)],
            truth=[redrive_of(backfill_run(10))],
        ),
    ),
    ("acknowledged request", backfills_match_requests, backfilled(backfill=backfill_record())),
    (
        "indeterminate request",
        backfills_match_requests,
        backfilled(backfill=backfill_record(), operations=[backfill_op("backfill", result="info", subject=None)]),
    ),
    ("pruned with its deleted job", backfills_match_requests, replace(pruned_backfill(), end_s=91.0)),
    ("correct dry run", dry_runs_are_accurate, backfilled(operations=[DRY_RUN])),
    (
        "dry run of an empty range",
        dry_runs_are_accurate,
        backfilled(
            operations=[
                replace(
                    DRY_RUN,
                    backfill_range=replace(RANGE, to_ms=RANGE.from_ms + 500),
                    planned=BackfillPlanned(count=0, first_ms=None, last_ms=None),
                )
            ]
        ),
    ),
    (
        "dry run with an excluded day",
        dry_runs_are_accurate,
        backfilled(
            operations=[replace(DRY_RUN, planned=BackfillPlanned(count=0, first_ms=None, last_ms=None))],
            truth=[excluding(EPOCH_DAY)],
            calendars=("c",),
        ),
    ),
    (
        "runs before cancellation",
        cancelled_backfills_stop,
        backfilled(
            (10,),
            backfill=CANCELLED,
            operations=[CANCEL],
            truth=[STEPPED, replace(BACKFILL_CLAIM, index=41), CANCEL_APPLIED, replace(STEPPED, index=51, ticks_ms=[])],
        ),
    ),
    (
        "redrive after cancellation",
        cancelled_backfills_stop,
        backfilled(truth=[CANCEL_APPLIED, Redriven(index=55, at_s=55.0, run_id=BACKFILL_CLAIM.run_id), BACKFILL_CLAIM]),
    ),
    ("overridden args", targets_receive_args, manual_history('{"a":1}', manual_run())),
    ("job's args", targets_receive_args, manual_history('{"job":1}', manual_run(args=None))),
    ("correct due time", targets_receive_due_time, with_due_time("2001-09-09T01:46:44.000Z")),
    ("due time not recorded", targets_receive_due_time, with_due_time(None)),
    ("args not recorded", targets_receive_args, manual_history(None, manual_run())),
    ("overrides as requested", overrides_match_requests, manual_history(None, manual_run())),
    (
        "policy reset by a redrive",
        overrides_match_requests,
        manual_history(None, manual_run(overlap_policy="queue_all"), truth=[redrive_of(manual_run())]),
    ),
    (
        "backfill with the default policy",
        overrides_match_requests,
        manual_history(None, BACKFILL_RUN, operation=run_now_op(kind="backfill", subject="F1", overlap_policy=None)),
    ),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


@pytest.mark.parametrize(("deleted", "end_s", "lost"), [(True, 91.0, False), (True, 89.0, True), (False, 91.0, True)])
def test_only_retention_excuses_a_missing_cancelled_backfill(deleted: bool, end_s: float, lost: bool) -> None:
    """Simulator seed 96: the job was deleted, and its cancelled backfill was pruned a minute later."""
    history = pruned_backfill() if deleted else backfilled()
    history = replace(history, operations=[*history.operations, replace(CANCEL, backfill_range=None)], end_s=end_s)
    assert [violation.guarantee for violation in cancelled_backfills_stop(history)] == ["effective-changes"] * lost


STUCK = backfilled((10, 12), backfill=backfill_record(state="running", made=2))
EDGES = [Edge("backfill", "ADVANCE_S", backfills_finish, lambda s: replace(STUCK, healed_s=STUCK.end_s - s), 12)]
