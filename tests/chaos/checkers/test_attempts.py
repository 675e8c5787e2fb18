"""Tests of the checkers for claims, fencing tokens, attempt results and asynchronous completion."""

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from chaos.checkers.attempts import (
    attempts_are_sequential,
    call_tokens_never_decrease,
    calls_have_claims,
    completions_are_durable,
    heartbeats_extend_leases,
    leases_have_one_holder,
    silent_targets_time_out,
    stale_completions_are_fenced,
    successes_match_target,
    tokens_increase,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import History, Operation, Redriven, TargetCallEnd
from statemachine.model.records import Attempt, AttemptOutcome, Lease, Run, RunState
from statemachine.model.targets import HttpTarget
from tests.support.chaos.cases import (
    ASYNC_RUN_ID,
    FIRST_CLAIM,
    InvalidCase,
    ValidCase,
    assert_violation,
    completed,
    detached,
    params,
    paused,
    redrive_of,
    redriven,
)
from tests.support.chaos.histories import (
    EPOCH_MS,
    GOOD,
    claimed,
    finished,
    job,
    operation,
    run,
    state,
    target_call,
    target_call_end,
    with_calls,
    with_runs,
    with_truth,
)


def attempt(number: int, outcome: str, token: int | None = None, **changes: Any) -> Attempt:
    values = {"attempt": number, "node": "n1", "outcome": AttemptOutcome(outcome), "token": token, **changes}
    return Attempt(**values)


def ended(state_: RunState, *attempts: Attempt, **changes: Any) -> Run:
    return run(2, state_, **{"attempts": attempts, "attempt": len(attempts), **changes})


def complete_op(outcome: str = "succeeded", token: int = 1, result: Any = "ok") -> Operation:
    return replace(operation("complete", ASYNC_RUN_ID), token=token, outcome=outcome, result=result)


def after_request(op: Operation, *runs: Run) -> History:
    return replace(GOOD, operations=[op], states=[state(runs)])


def completed_and_redriven(**dead: Any) -> History:
    success = attempt(1, "succeeded", 1)
    redrive = Redriven(index=9, at_s=9.0, run_id=ASYNC_RUN_ID, dead=ended(RunState.DEAD, success, **dead))
    return replace(after_request(complete_op(), ended(RunState.QUEUED, success)), truth=[redrive])


def replayed(*truth: Any, runs: tuple[Run, ...] = ()) -> History:
    return replace(GOOD, truth=list(truth), states=[state(runs)])


def after_heartbeat(until_ms: int, *runs: Run) -> History:
    beat = replace(operation("heartbeat", ASYNC_RUN_ID), token=1, until_ms=until_ms)
    return replace(GOOD, operations=[beat], states=[state(runs)])


def responded(outcome: str, *operations: Operation) -> History:
    final = state([run(2)], jobs={"job1": job(target=HttpTarget(url="http://sink.example/later"))})
    end = TargetCallEnd(at_s=2.2, node="n1", run_id=ASYNC_RUN_ID, token=1, outcome=outcome)
    return replace(GOOD, operations=operations, call_ends=[end], states=[final])


COMPLETED = ended(RunState.SUCCEEDED, attempt(1, "succeeded", 1))
LEASE = Lease(until_ms=EPOCH_MS + 6000, ends_ms=EPOCH_MS + 9000, heartbeat_ms=5000, backoff_ms=1000)
AWAITING = run(2, RunState.RUNNING, lease=LEASE)
SILENT = (claimed(2), detached())
MUCH_LATER_MS = EPOCH_MS + 3_600_000
TIMED_OUT_MS = EPOCH_MS + 6000
TIMED_OUT = ended(RunState.DEAD, attempt(1, "timed_out", finished_ms=TIMED_OUT_MS))
SUCCESS, FAILURE = (
    Attempt(attempt=number, node="n1", outcome=outcome)
    for number, outcome in ((1, AttemptOutcome.SUCCEEDED), (2, AttemptOutcome.FAILED))
)
RETRIED_SUCCESS = run(4, RunState.DEAD, attempts=(SUCCESS, FAILURE))


def attempts(*outcomes: AttemptOutcome, first: int = 1) -> tuple[Attempt, ...]:
    return tuple(Attempt(attempt=number, node="n1", outcome=one) for number, one in enumerate(outcomes, first))


SUCCEEDED, FAILED = AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED
PREEMPTED = replace(
    with_calls(target_call(8, 2), target_call(8, 1, at_s=9.3)), outages=[paused(8.1, 9.2)], preemptive_pauses=True
)


def held_by(*holders: str) -> History:
    beat = replace(operation("heartbeat", ASYNC_RUN_ID), token=1, until_ms=EPOCH_MS)
    return replace(GOOD, operations=[replace(beat, name=holder) for holder in holders])


INVALID: list[InvalidCase] = [
    (
        "retried after the success of a redrive",
        attempts_are_sequential,
        redriven(redrive_of(run(4)), final=RETRIED_SUCCESS),
        "after a success",
    ),
    ("two holders of a lease", leases_have_one_holder, held_by("p", "q"), "fencing"),
    ("token not increased", tokens_increase, with_truth(claimed(8, 1)), "token 1 issued after 1"),
    ("stale result accepted", tokens_increase, with_truth(claimed(8, 2), finished(8, 1)), "stale token 1"),
    ("result accepted twice", tokens_increase, with_truth(finished(8, 1)), "two results"),
    ("call without a claim", calls_have_claims, with_calls(target_call(8, 2)), "has no claim"),
    ("call from another node", calls_have_claims, with_calls(target_call(8, node="n2")), "has no claim"),
    ("started twice", calls_have_claims, with_calls(target_call(8)), "started twice"),
    ("completed run is missing", completions_are_durable, after_request(complete_op()), "does not exist"),
    (
        "completion not recorded",
        completions_are_durable,
        after_request(complete_op(), TIMED_OUT),
        "no attempt with outcome succeeded",
    ),
    (
        "retried after a successful completion",
        completions_are_durable,
        after_request(complete_op(), ended(RunState.DEAD, attempt(1, "succeeded", 1), attempt(2, "failed"), token=2)),
        "is dead with token 2",
    ),
    (
        "dead after a successful completion",
        completions_are_durable,
        after_request(complete_op(), ended(RunState.DEAD, attempt(1, "succeeded", 1))),
        "is dead with token 1",
    ),
    ("redriven after a timely completion", completions_are_durable, completed_and_redriven(), "is dead with token 1"),
    (
        "failure recorded as success",
        completions_are_durable,
        after_request(complete_op("failed"), COMPLETED),
        "no attempt with outcome failed",
    ),
    (
        "stale completion accepted",
        stale_completions_are_fenced,
        replayed(claimed(2), claimed(2, 2), completed(1)),
        "stale token 1; current is 2",
    ),
    (
        "completion with an unissued token",
        stale_completions_are_fenced,
        replayed(claimed(2), completed(3)),
        "stale token 3; current is 1",
    ),
    (
        "contradictory completion",
        stale_completions_are_fenced,
        replayed(claimed(2), completed(), completed(outcome="failed")),
        "as failed, but was already succeeded",
    ),
    (
        "completion after the node's report",
        stale_completions_are_fenced,
        replayed(claimed(2), finished(2), completed()),
        "reported by its node",
    ),
    ("silent target never times out", silent_targets_time_out, replayed(*SILENT, runs=(AWAITING,)), "still open 45 s"),
    (
        "silent attempt lost with a session",
        silent_targets_time_out,
        replayed(*SILENT, runs=(ended(RunState.DEAD, attempt(1, "lost")),)),
        "attempt 1 is lost",
    ),
    (
        "silent target succeeded",
        silent_targets_time_out,
        replayed(*SILENT, runs=(COMPLETED,)),
        "attempt 1 is succeeded",
    ),
    ("lease expired early", heartbeats_extend_leases, after_heartbeat(TIMED_OUT_MS + 1, TIMED_OUT), "1 ms before"),
    ("success without a completion", successes_match_target, responded("accepted"), "no target reported"),
    (
        "success after a failed completion",
        successes_match_target,
        responded("accepted", complete_op("failed")),
        "no target reported",
    ),
    (
        "run timeout before its deadline",
        completions_are_durable,
        after_request(
            complete_op(),
            ended(RunState.DEAD, attempt(1, "succeeded", 1), reason="run_timeout", end_by_ms=MUCH_LATER_MS),
        ),
        "is dead",
    ),
    (
        "retried after a success without a redrive",
        attempts_are_sequential,
        redriven(FIRST_CLAIM, final=RETRIED_SUCCESS),
        "after a success",
    ),
    ("success without a response", successes_match_target, replace(GOOD, call_ends=GOOD.call_ends[1:]), "no target"),
    (
        "success of another attempt",
        successes_match_target,
        replace(GOOD, call_ends=[*GOOD.call_ends[1:], target_call_end(2, 2)]),
        "with token 1",
    ),
    (
        "failure recorded as a success",
        successes_match_target,
        replace(GOOD, call_ends=[*GOOD.call_ends[1:], target_call_end(2, outcome="failed")]),
        "no target",
    ),
    (
        "gap between attempts",
        attempts_are_sequential,
        with_runs(run(2, attempts=attempts(SUCCEEDED, first=2))),
        "attempts [2]",
    ),
    (
        "retried after a success",
        attempts_are_sequential,
        with_runs(run(2, attempts=attempts(SUCCEEDED, SUCCEEDED))),
        "after a success",
    ),
    (
        "success with a failed last attempt",
        attempts_are_sequential,
        with_runs(run(2, attempts=attempts(FAILED))),
        "did not",
    ),
    (
        "call with a stale token",
        call_tokens_never_decrease,
        with_calls(target_call(8, 2), target_call(8, 1, at_s=9.3)),
        "stale token 1",
    ),
    (
        "stale call after an earlier pause",
        call_tokens_never_decrease,
        replace(PREEMPTED, outages=[paused(2.0, 8.0)]),
        "stale token 1",
    ),
]
VALID: list[ValidCase] = [
    ("stale result rejected", tokens_increase, with_truth(claimed(8, 2), finished(8, 1, "fenced"))),
    (
        "replica one entry behind",
        completions_are_durable,
        replace(
            after_request(complete_op()),
            states=[state([run(2, RunState.RUNNING)], node="n2", applied_index=1), state([COMPLETED])],
        ),
    ),
    ("recorded completion", completions_are_durable, after_request(complete_op(), COMPLETED)),
    (
        "completed and cancelled",
        completions_are_durable,
        after_request(complete_op(), ended(RunState.CANCELLED, attempt(1, "succeeded", 1))),
    ),
    (
        "completed after the run timeout",
        completions_are_durable,
        after_request(complete_op(), ended(RunState.DEAD, attempt(1, "succeeded", 1), reason="run_timeout")),
    ),
    ("redriven after a late completion", completions_are_durable, completed_and_redriven(reason="run_timeout")),
    (
        "failed completion is retried",
        completions_are_durable,
        after_request(
            complete_op("failed"), ended(RunState.SUCCEEDED, attempt(1, "failed", 1), attempt(2, "succeeded"), token=2)
        ),
    ),
    ("rejected completion", completions_are_durable, after_request(complete_op(result="fail"), TIMED_OUT)),
    ("one holder of a lease", leases_have_one_holder, held_by("p", "p")),
    ("repeated completion", stale_completions_are_fenced, replayed(claimed(2), completed(), completed())),
    (
        "late repeated completion",
        stale_completions_are_fenced,
        replayed(claimed(2), completed(outcome="failed"), claimed(2, 2), completed(outcome="failed")),
    ),
    (
        "stale completion fenced",
        stale_completions_are_fenced,
        replayed(claimed(2), claimed(2, 2), completed(1, code="fenced")),
    ),
    ("silent target timed out", silent_targets_time_out, replayed(*SILENT, runs=(TIMED_OUT,))),
    (
        "silent target's run cancelled",
        silent_targets_time_out,
        replayed(*SILENT, runs=(ended(RunState.CANCELLED, attempt(1, "cancelled")),)),
    ),
    (
        "lease not yet expired",
        silent_targets_time_out,
        replayed(
            *SILENT, runs=(run(2, RunState.RUNNING, lease=msgspec.structs.replace(LEASE, until_ms=EPOCH_MS + 93_000)),)
        ),
    ),
    ("target completed", silent_targets_time_out, replayed(*SILENT, completed(), runs=(COMPLETED,))),
    ("lease expired on time", heartbeats_extend_leases, after_heartbeat(TIMED_OUT_MS, TIMED_OUT)),
    (
        "timeout under another token",
        heartbeats_extend_leases,
        after_heartbeat(
            TIMED_OUT_MS + 1, ended(RunState.DEAD, attempt(1, "timed_out", finished_ms=TIMED_OUT_MS), token=2)
        ),
    ),
    ("success by completion", successes_match_target, responded("accepted", complete_op())),
    (
        "success by an indeterminate completion",
        successes_match_target,
        responded("accepted", complete_op(result="info")),
    ),
    (
        "late success redriven",
        attempts_are_sequential,
        redriven(redrive_of(run(4, attempts=(SUCCESS,))), final=RETRIED_SUCCESS),
    ),
    ("unrecorded target type", successes_match_target, replace(GOOD, call_ends=[], recorded_targets=("http",))),
    (
        "success after failures",
        attempts_are_sequential,
        with_runs(run(2, attempts=attempts(FAILED, AttemptOutcome.LOST, SUCCEEDED))),
    ),
    ("suspended between check and call", call_tokens_never_decrease, PREEMPTED),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def test_pause_exempts_a_stale_call_only_if_pauses_are_preemptive() -> None:
    """The simulator never suspends a node between a check and the next step."""
    assert list(call_tokens_never_decrease(replace(PREEMPTED, preemptive_pauses=False)))
