"""What is asked for by hand is run as it was asked for."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.backfills import (
    overrides_match_requests,
    targets_receive_args,
    targets_receive_due_time,
    waiting_runs_are_not_skipped,
)
from chaos.checkers.concurrency import exclusive_runs_do_not_overlap
from chaos.checkers.verdict import Checker
from chaos.history.events import History, Operation, Redriven
from node.interface import Run, RunKind, RunState
from tests.support.chaos.histories import GOOD, JOB, claimed, effect, finished, job, run, state

RUN_ID = f"4-{JOB}-mN1"


def by_hand(found: RunState = RunState.SUCCEEDED, **changes: Any) -> Run:
    values: dict[str, Any] = {"run_id": RUN_ID, "kind": RunKind.MANUAL, "args": b'{"a":1}', "overlap_policy": "allow"}
    return run(4, found, **{**values, **changes})


def asked(**changes: Any) -> Operation:
    values: dict[str, Any] = {
        "kind": "run_now",
        "node": "n1",
        "invoked_s": 3.0,
        "ended_s": 4.0,
        "result": "ok",
        "subject": RUN_ID,
        "args": '{"a":1}',
        "overlap_policy": "allow",
    }
    return Operation(**{**values, **changes})


def called(args: str | None, *runs: Run, operation: Operation | None = None, truth: Sequence[Any] = ()) -> History:
    return replace(
        GOOD,
        operations=[asked() if operation is None else operation],
        calls=[effect(4, run_id=RUN_ID, args=args)],
        states=[state(runs, jobs={JOB: job(args=b'{"job":1}', overlap_policy="skip")})],
        truth=list(truth),
    )


def told(due_at: str | None) -> History:
    return replace(GOOD, calls=[effect(4, due_at=due_at)])


FILLED = by_hand(run_id=f"4-{JOB}-bF1", kind=RunKind.BACKFILL, overlap_policy="queue_all")
BESIDE = (claimed(6), claimed(4, run_id=RUN_ID, index=7), replace(finished(4), run_id=RUN_ID, index=8), finished(6))

BAD: list[tuple[str, Checker, History, str]] = [
    ("the job's args", targets_receive_args, called('{"job":1}', by_hand()), "was called with"),
    ("another's", targets_receive_args, called('{"a":2}', by_hand()), "was called with"),
    ("an override for all", targets_receive_args, called('{"a":1}', by_hand(args=None)), "was called with"),
    ("another time", targets_receive_due_time, told("2001-09-09T01:46:46.000Z"), "it was due at"),
    ("args that are lost", overrides_match_requests, called(None, by_hand(args=None)), "has args None"),
    (
        "a policy that is lost",
        overrides_match_requests,
        called(None, by_hand(overlap_policy=None)),
        "has overlap policy None",
    ),
    (
        "args of a backfill that are lost",
        overrides_match_requests,
        called(None, FILLED, operation=asked(kind="backfill", subject="F1", args='{"a":2}', overlap_policy=None)),
        "has args",
    ),
    (
        "one that is dropped",
        waiting_runs_are_not_skipped,
        called(None, by_hand(RunState.SKIPPED, reason=f"overlap: 6-{JOB}"), run(6)),
        "may wait",
    ),
    (
        "one of a backfill that is dropped",
        waiting_runs_are_not_skipped,
        called(None, by_hand(RunState.SKIPPED, overlap_policy="queue_all", reason=f"overlap: 6-{JOB}"), run(6)),
        "may wait",
    ),
    (
        "an overlap that nobody asked for",
        exclusive_runs_do_not_overlap,
        called(None, by_hand(overlap_policy="skip"), run(6), truth=BESIDE),
        "was handed out while",
    ),
    (
        "a second one beside the first",
        exclusive_runs_do_not_overlap,
        called(None, by_hand(), run(6), run(8), truth=[*BESIDE[:3], claimed(8, index=9), finished(8), finished(6)]),
        f"run 8-{JOB} was handed out while 6-{JOB}",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "its own args": (targets_receive_args, called('{"a":1}', by_hand())),
    "those of the job": (targets_receive_args, called('{"job":1}', by_hand(args=None))),
    "the time of the tick": (targets_receive_due_time, told("2001-09-09T01:46:44.000Z")),
    "a time that nobody saw": (targets_receive_due_time, told(None)),
    "args that nobody saw": (targets_receive_args, called(None, by_hand())),
    "what was asked for": (overrides_match_requests, called(None, by_hand())),
    "a redrive since": (
        overrides_match_requests,
        called(None, by_hand(overlap_policy="queue_all"), truth=[Redriven(index=9, at_s=9.0, run_id=RUN_ID)]),
    ),
    "a backfill as its job": (
        overrides_match_requests,
        called(None, FILLED, operation=asked(kind="backfill", subject="F1", overlap_policy=None)),
    ),
    "one that may be dropped": (
        waiting_runs_are_not_skipped,
        called(None, by_hand(RunState.SKIPPED, overlap_policy="skip", reason=f"overlap: 6-{JOB}"), run(6)),
    ),
    "one that is replaced": (
        waiting_runs_are_not_skipped,
        called(
            None,
            by_hand(RunState.SKIPPED, overlap_policy="queue_all", reason=f"overlap: 6-{JOB}"),
            run(6, overlap_policy="replace"),
        ),
    ),
    "an overlap that was asked for": (exclusive_runs_do_not_overlap, called(None, by_hand(), run(6), truth=BESIDE)),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_or_excused_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []


@pytest.mark.parametrize(("earlier_ms", "is_caught"), [(0, False), (1, True)])
def test_an_allowed_run_may_pass_a_tick_only_if_it_was_not_there_before(earlier_ms: int, is_caught: bool) -> None:
    """Seeds 167 and 327: one apply let a tick go, then a backfill, and handed them out by their ids."""
    tick = claimed(6)
    allowed = replace(tick, run_id=RUN_ID, release_ms=tick.release_ms - earlier_ms)
    history = called(None, by_hand(), truth=(allowed, tick, *BESIDE[2:]))
    assert any(exclusive_runs_do_not_overlap(history)) == is_caught


@pytest.mark.parametrize(("policy", "is_caught"), [("replace", False), ("skip", True)])
def test_a_redriven_run_had_the_policy_that_was_asked_for(policy: str, is_caught: bool) -> None:
    """Seed 500."""
    dropped = run(6, RunState.SKIPPED, overlap_policy="queue_all", reason=f"overlap: {RUN_ID}")
    again = Redriven(index=40, at_s=40.0, run_id=RUN_ID)
    history = called(
        None, by_hand(overlap_policy="queue_all"), dropped, operation=asked(overlap_policy=policy), truth=[again]
    )
    assert any(waiting_runs_are_not_skipped(history)) == is_caught
