"""Helpers for table-driven checker tests, and the histories that several checker modules share."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import msgspec
import pytest
from msgspec import structs

from chaos.checkers.verdict import GUARANTEES, Checker
from chaos.history.events import (
    ClockError,
    Completed,
    Detached,
    Fault,
    History,
    JobAutoChanged,
    Metadata,
    Operation,
    Outage,
    Redriven,
    Started,
    Truth,
)
from statemachine.model.records import Run, RunKind, RunState
from tests.support.chaos.histories import (
    EPOCH_MS,
    GOOD,
    JOB,
    claimed,
    create,
    finished,
    job,
    run,
    state,
    target_call,
    target_call_end,
)

InvalidCase = tuple[str, Checker, History, str]
"""Test ID, checker, history and expected violation (see `assert_violation`)."""
ValidCase = tuple[str, Checker, History]


def params(cases: Sequence[tuple[Any, ...]]) -> list[Any]:
    """Convert cases to pytest parameters, using the first item of each as its ID."""
    return [pytest.param(*case[1:], id=case[0]) for case in cases]


def assert_violation(checker: Checker, history: History, expected: str) -> None:
    """Assert that a violation contains `expected`. If that is a guarantee's name, there must be exactly one."""
    violations = list(checker(history))
    if expected in GUARANTEES:
        assert [violation.guarantee for violation in violations] == [expected], violations
    else:
        assert any(expected in str(violation) for violation in violations), violations


def change_op(kind: Any, invoked_s: float, ended_s: float, **more: Any) -> Operation:
    values = {"kind": kind, "node": "n1", "result": "ok", "subject": JOB, "version": 2, "effective": True}
    return Operation(**{**values, "invoked_s": invoked_s, "ended_s": ended_s, **more})


ASYNC_RUN_ID = claimed(2).run_id


def detached(token: int = 1, code: str = "ok") -> Detached:
    return Detached(index=3, run_id=ASYNC_RUN_ID, token=token, code=code)


def completed(token: int = 1, outcome: str = "succeeded", code: str = "ok") -> Completed:
    return Completed(index=4, run_id=ASYNC_RUN_ID, token=token, outcome=outcome, code=code)


def dead_run_history(steps: str, **requested: Any) -> History:
    """Return the history of one dead run, from a space-separated list of steps.

    A step is a claim that was lost while `unstarted`, after its start was `committed` or after the target was `called`;
    a claim that `failed` at the target, or `refused` a retry; a `phantom` failure with no call; an `unsent` attempt;
    a failure that was `misreported` as unsent; a call that failed with a status, such as `503`; or a `redrive`.
    """
    truth: list[Truth] = []
    calls, ends = [], []
    for token, step in enumerate(steps.split(), start=1):
        truth.append(Redriven(index=1, at_s=0.0, run_id=f"8-{JOB}") if step == "redrive" else claimed(8, token))
        if step in ("committed", "called"):
            truth.append(Started(index=1, run_id=f"8-{JOB}", token=token))
        if step in ("called", "failed", "refused", "misreported"):
            calls.append(target_call(8, token, at_s=8.0 + token))
        if step in ("failed", "phantom"):
            truth.append(replace(finished(8, token), outcome="failed"))
        if step in ("unsent", "misreported"):
            truth.append(replace(finished(8, token), outcome="failed", is_unsent=True))
        if step == "refused":
            truth.append(replace(finished(8, token), outcome="failed", status=410))
            ends.append(replace(target_call_end(8, token, outcome="failed"), refuses_retry=True))
        if step.isdigit():
            calls.append(target_call(8, token, at_s=8.0 + token))
            truth.append(replace(finished(8, token), outcome="failed", status=int(step)))
            ends.append(replace(target_call_end(8, token, outcome="failed"), status=int(step)))
        if step == "failed":
            ends.append(target_call_end(8, token, outcome="failed"))
    states = [state([run(8, RunState.DEAD)])]
    return replace(GOOD, operations=[create(**requested)], truth=truth, calls=calls, call_ends=ends, states=states)


def at_ms(at_s: float) -> int:
    return EPOCH_MS + round(at_s * 1000)


def job_history(
    *runs: Run,
    operations: Sequence[Operation] = (),
    truth: Sequence[Any] = (),
    next_s: float | None = None,
    **changes: Any,
) -> History:
    final = state(
        [with_finish_time(run) for run in runs],
        jobs={JOB: job(**changes)},
        next_ms={JOB: None if next_s is None else at_ms(next_s)},
    )
    return replace(GOOD, operations=list(operations), states=[final], truth=list(truth))


def with_finish_time(record: Run) -> Run:
    """Default the finish time to one second after the due time."""
    return (
        record if record.finished_ms is not None else msgspec.structs.replace(record, finished_ms=record.due_ms + 1000)
    )


THREE_RUNS = [run(due_s) for due_s in (2, 4, 6)]
AUTO_PAUSED = JobAutoChanged(index=50, at_s=50.0, job_id=JOB, version=2)
MANUAL_RUN_ID = f"4-{JOB}-mN1"


def manual_run(final: RunState = RunState.SUCCEEDED, **changes: Any) -> Run:
    values: dict[str, Any] = {
        "run_id": MANUAL_RUN_ID,
        "kind": RunKind.MANUAL,
        "args": b'{"a":1}',
        "overlap_policy": "allow",
    }
    return run(4, final, **{**values, **changes})


def run_now_op(**changes: Any) -> Operation:
    values: dict[str, Any] = {
        "kind": "run_now",
        "node": "n1",
        "invoked_s": 3.0,
        "ended_s": 4.0,
        "result": "ok",
        "subject": MANUAL_RUN_ID,
        "args": '{"a":1}',
        "overlap_policy": "allow",
    }
    return Operation(**{**values, **changes})


def manual_history(
    args: str | None, *runs: Run, operation: Operation | None = None, truth: Sequence[Any] = ()
) -> History:
    return replace(
        GOOD,
        operations=[run_now_op() if operation is None else operation],
        calls=[target_call(4, run_id=MANUAL_RUN_ID, args=args)],
        states=[state(runs, jobs={JOB: job(args=b'{"job":1}', overlap_policy="skip")})],
        truth=list(truth),
    )


REDRIVEN_RUN = run(4, RunState.SUCCEEDED, token=2, attempt=2)
REDRIVE = Redriven(index=40, at_s=40.0, run_id=REDRIVEN_RUN.run_id)


def redrive_of(record: Run) -> Redriven:
    """Return the redrive of a run that died with the other fields of `record`."""
    return replace(REDRIVE, run_id=record.run_id, dead=structs.replace(record, state=RunState.DEAD))


def redrive_op(kind: Any = "redrive", **changes: Any) -> Operation:
    subject = REDRIVEN_RUN.run_id if kind == "redrive" else JOB
    values = {"kind": kind, "node": "n1", "invoked_s": 39.9, "ended_s": 40.1, "result": "ok", "subject": subject}
    return Operation(**{**values, **changes})


def redriven(
    *truth: Any, final: Run = REDRIVEN_RUN, operations: Sequence[Operation] = (redrive_op(),), exclusive: bool = False
) -> History:
    policy = "skip" if exclusive else "allow"
    states = [state([final, run(6)], jobs={JOB: job(overlap_policy=policy)})]
    return replace(GOOD, operations=list(operations), truth=list(truth), states=states)


FIRST_CLAIM, SECOND_CLAIM = claimed(4, index=4), claimed(4, 2, index=41, at_s=41.0)


def paused(from_s: float, until_s: float, **changes: Any) -> Outage:
    return Outage(**{"node": "n1", "from_s": from_s, "until_s": until_s, "kind": "paused", **changes})


def wrong_clock(offset_s: float, until_s: float = 50.0, node: str = "n1") -> ClockError:
    return ClockError(node=node, from_s=until_s - 50, until_s=until_s, offset_s=offset_s)


def partition(until_s: float) -> Fault:
    return Fault(at_s=until_s - 1, description="partition n1", until_s=until_s)


LIVE = Metadata(harness="live", seed=1, nodes=3, commit="", command="")
