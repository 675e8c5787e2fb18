"""Attempts that their targets complete: what must not be is caught, what may be passes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from chaos.checkers.attempts import (
    completions_are_durable,
    heartbeats_extend_leases,
    silent_targets_time_out,
    stale_completions_are_fenced,
    successes_match_target,
)
from chaos.checkers.concurrency import exclusive_runs_do_not_overlap
from chaos.checkers.verdict import Checker
from chaos.history.events import Completed, Detached, History, Operation, TargetCallEnd
from node.interface import Attempt, AttemptOutcome, HttpTarget, Lease, Run, RunState
from tests.support.chaos.histories import EPOCH_MS, GOOD, claimed, finished, job, operation, run, state

RUN_ID = claimed(2).run_id


def detached(token: int = 1, code: str = "ok") -> Detached:
    return Detached(index=3, run_id=RUN_ID, token=token, code=code)


def completed(token: int = 1, outcome: str = "succeeded", code: str = "ok") -> Completed:
    return Completed(index=4, run_id=RUN_ID, token=token, outcome=outcome, code=code)


def attempt(number: int, outcome: str, token: int | None = None, **changes: Any) -> Attempt:
    values = {"attempt": number, "node": "n1", "outcome": AttemptOutcome(outcome), "token": token, **changes}
    return Attempt(**values)


def ended(state_: RunState, *attempts: Attempt, **changes: Any) -> Run:
    return run(2, state_, **{"attempts": attempts, "attempt": len(attempts), **changes})


def told(outcome: str = "succeeded", token: int = 1, result: Any = "ok") -> Operation:
    return replace(operation("complete", RUN_ID), token=token, outcome=outcome, result=result)


def asked(what: Operation, *runs: Run) -> History:
    return replace(GOOD, operations=[what], states=[state(runs)])


def replayed(*truth: Any, runs: tuple[Run, ...] = ()) -> History:
    return replace(GOOD, truth=list(truth), states=[state(runs)])


def beaten(until_ms: int, *runs: Run) -> History:
    beat = replace(operation("heartbeat", RUN_ID), token=1, until_ms=until_ms)
    return replace(GOOD, operations=[beat], states=[state(runs)])


def exclusive(*truth: Any) -> History:
    return replace(GOOD, truth=list(truth), states=[state([], jobs={"job1": job(overlap_policy="skip")})])


def called(how: str, *operations: Operation) -> History:
    over = state([run(2)], jobs={"job1": job(target=HttpTarget(url="http://sink.example/later"))})
    end = TargetCallEnd(at_s=2.2, node="n1", run_id=RUN_ID, token=1, outcome=how)
    return replace(GOOD, operations=operations, call_ends=[end], states=[over])


SUCCEEDED = ended(RunState.SUCCEEDED, attempt(1, "succeeded", 1))
LEASE = Lease(until_ms=EPOCH_MS + 6000, ends_ms=EPOCH_MS + 9000, heartbeat_ms=5000, backoff_ms=1000)
RESTING = run(2, RunState.RUNNING, lease=LEASE)
SILENT = (claimed(2), detached())
MUCH_LATER_MS = EPOCH_MS + 3_600_000
LAPSED_MS = EPOCH_MS + 6000
LAPSED = ended(RunState.DEAD, attempt(1, "timed_out", finished_ms=LAPSED_MS))
COUNTS, FENCED, HEARD, EXTENDS = (
    completions_are_durable,
    stale_completions_are_fenced,
    silent_targets_time_out,
    heartbeats_extend_leases,
)

BAD: list[tuple[str, Checker, History, str]] = [
    ("a completed run that is lost", COUNTS, asked(told()), "is not known"),
    ("a completion that nothing came of", COUNTS, asked(told(), LAPSED), "no attempt that succeeded"),
    (
        "a success that was tried again",
        COUNTS,
        asked(told(), ended(RunState.DEAD, attempt(1, "succeeded", 1), attempt(2, "failed"), token=2)),
        "is dead under token 2",
    ),
    (
        "a success that is dead",
        COUNTS,
        asked(told(), ended(RunState.DEAD, attempt(1, "succeeded", 1))),
        "is dead under",
    ),
    ("a failure that became a success", COUNTS, asked(told("failed"), SUCCEEDED), "no attempt that failed"),
    (
        "an old token that counted",
        FENCED,
        replayed(claimed(2), claimed(2, 2), completed(1)),
        "a completion of token 1 counted, 2 holds",
    ),
    ("a token that nobody was given", FENCED, replayed(claimed(2), completed(3)), "1 holds"),
    (
        "a target that contradicted itself",
        FENCED,
        replayed(claimed(2), completed(), completed(outcome="failed")),
        "failed, and was succeeded",
    ),
    (
        "a completion after the report of the node",
        FENCED,
        replayed(claimed(2), finished(2), completed()),
        "was reported by its node",
    ),
    ("a silent target that is waited for", HEARD, replayed(*SILENT, runs=(RESTING,)), "rests 45 s"),
    (
        "a silent target whose attempt was lost with a session",
        HEARD,
        replayed(*SILENT, runs=(ended(RunState.DEAD, attempt(1, "lost")),)),
        "attempt 1 lost",
    ),
    ("a silent target that succeeded", HEARD, replayed(*SILENT, runs=(SUCCEEDED,)), "attempt 1 succeeded"),
    ("a lease that lapsed early", EXTENDS, beaten(LAPSED_MS + 1, LAPSED), "1 ms before"),
    ("a success that no target told of", successes_match_target, called("accepted"), "no target said so"),
    (
        "a success of another outcome",
        successes_match_target,
        called("accepted", told("failed")),
        "no target said so",
    ),
    (
        "a run that had time yet",
        COUNTS,
        asked(told(), ended(RunState.DEAD, attempt(1, "succeeded", 1), reason="run_timeout", end_by_ms=MUCH_LATER_MS)),
        "is dead",
    ),
    (
        "a run beside one that its target completed",
        exclusive_runs_do_not_overlap,
        exclusive(claimed(2), detached(), claimed(4), completed()),
        "was handed out while",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "a replica that is an entry behind": (
        COUNTS,
        replace(
            asked(told()),
            states=[state([run(2, RunState.RUNNING)], node="n2", applied_index=1), state([SUCCEEDED])],
        ),
    ),
    "what was completed": (COUNTS, asked(told(), SUCCEEDED)),
    "what was completed and cancelled": (
        COUNTS,
        asked(told(), ended(RunState.CANCELLED, attempt(1, "succeeded", 1))),
    ),
    "what was completed when its time was over": (
        COUNTS,
        asked(told(), ended(RunState.DEAD, attempt(1, "succeeded", 1), reason="run_timeout")),
    ),
    "a failure that was tried again": (
        COUNTS,
        asked(told("failed"), ended(RunState.SUCCEEDED, attempt(1, "failed", 1), attempt(2, "succeeded"), token=2)),
    ),
    "a refusal": (COUNTS, asked(told(result="fail"), LAPSED)),
    "a repeat": (FENCED, replayed(claimed(2), completed(), completed())),
    "a repeat that comes late": (
        FENCED,
        replayed(claimed(2), completed(outcome="failed"), claimed(2, 2), completed(outcome="failed")),
    ),
    "an old token that was fenced": (FENCED, replayed(claimed(2), claimed(2, 2), completed(1, code="fenced"))),
    "a silent target that timed out": (HEARD, replayed(*SILENT, runs=(LAPSED,))),
    "a silent target whose run was cancelled": (
        HEARD,
        replayed(*SILENT, runs=(ended(RunState.CANCELLED, attempt(1, "cancelled")),)),
    ),
    "a target that may still be silent": (
        HEARD,
        replayed(
            *SILENT, runs=(run(2, RunState.RUNNING, lease=msgspec.structs.replace(LEASE, until_ms=EPOCH_MS + 93_000)),)
        ),
    ),
    "one that was heard": (HEARD, replayed(*SILENT, completed(), runs=(SUCCEEDED,))),
    "a lease that lapsed in time": (EXTENDS, beaten(LAPSED_MS, LAPSED)),
    "a lapse of another token": (
        EXTENDS,
        beaten(LAPSED_MS + 1, ended(RunState.DEAD, attempt(1, "timed_out", finished_ms=LAPSED_MS), token=2)),
    ),
    "a success that its target told of": (successes_match_target, called("accepted", told())),
    "one of which nobody knows whether it was told": (successes_match_target, called("accepted", told(result="info"))),
    "a run after one that its target completed": (
        exclusive_runs_do_not_overlap,
        exclusive(claimed(2), detached(), completed(), claimed(4), completed()),
    ),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []
