"""Each checker passes a good history and catches the bad ones that it is for."""

from __future__ import annotations

from dataclasses import replace

import pytest

from chaos.checkers.attempts import calls_have_claims, tokens_increase
from chaos.checkers.convergence import (
    acknowledged_writes_are_durable,
    no_errors,
    no_stuck_runs,
    replicas_agree,
)
from chaos.checkers.ticks import every_tick_is_recorded, one_run_per_tick
from chaos.checkers.timing import (
    no_early_misfires,
    no_early_starts,
    start_delay,
    start_delay_by_phase,
    start_delay_is_bounded,
)
from chaos.checkers.verdict import Checker, find_violations
from chaos.history.events import Fault, Fired, History, SessionEnded, SessionOpened
from node.interface import RunState
from tests.support.chaos.histories import (
    EPOCH_MS,
    GONE,
    GOOD,
    JOB,
    RUNS,
    claimed,
    effect,
    finished,
    job,
    operation,
    run,
    skip,
    state,
    with_calls,
    with_runs,
    with_truth,
)

BAD: list[tuple[str, Checker, History, str]] = [
    ("uncaught error", no_errors, replace(GOOD, errors=["n1: KeyError"]), "KeyError"),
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
        "is skipped",
    ),
    ("tick lost", every_tick_is_recorded, with_runs(*RUNS[:1], *RUNS[2:]), "neither run nor skip"),
    ("last ticks lost", every_tick_is_recorded, with_runs(*RUNS[:-1]), "neither run nor skip"),
    ("tick invented", every_tick_is_recorded, with_runs(*RUNS, run(5)), "is no tick"),
    ("tick in a skip too", every_tick_is_recorded, with_runs(*RUNS, run(12)), "without a record of their own"),
    ("wrong count of a skip", every_tick_is_recorded, with_runs(*RUNS[:-1], skip(count=40)), "without a record of"),
    (
        "first tick too late",
        every_tick_is_recorded,
        replace(GOOD, states=[state(RUNS, jobs={JOB: job(first_due_ms=EPOCH_MS + 20_000)})]),
        "first tick",
    ),
    ("token stays", tokens_increase, with_truth(claimed(8, 1)), "token 1 after 1"),
    ("old token counts", tokens_increase, with_truth(claimed(8, 2), finished(8, 1)), "a result of token 1 counted"),
    ("result counts twice", tokens_increase, with_truth(finished(8, 1)), "two results"),
    ("effect without claim", calls_have_claims, with_calls(effect(8, 2)), "without a claim"),
    ("effect on another node", calls_have_claims, with_calls(effect(8, node="n2")), "without a claim"),
    ("started twice", calls_have_claims, with_calls(effect(8)), "started twice"),
    ("stuck", no_stuck_runs, with_runs(*RUNS, run(7, RunState.CLAIMED)), "is claimed"),
    ("job lost", acknowledged_writes_are_durable, replace(GOOD, states=[state(RUNS, jobs={})]), "is lost"),
    (
        "delete lost",
        acknowledged_writes_are_durable,
        replace(GOOD, states=[state(RUNS, jobs={JOB: job(), GONE: job(GONE)})]),
        "delete job2",
    ),
    (
        "run lost",
        acknowledged_writes_are_durable,
        replace(GOOD, operations=[operation("run_now", "manual run")]),
        "run_now manual run",
    ),
    ("replicas differ", replicas_agree, replace(GOOD, states=[state(RUNS), state(RUNS, digest="e")]), "2 different"),
    (
        "left behind",
        replicas_agree,
        replace(GOOD, states=[state(RUNS), state(RUNS, applied_index=10)]),
        "left behind",
    ),
    (
        "given up early",
        no_early_misfires,
        with_truth(
            Fired(index=9, at_s=143.9, job_id=JOB, runs_ms=[], skips=[(EPOCH_MS, EPOCH_MS + 90_000, 46, "misfire")])
        ),
        "given up 6.1 s before it was overdue",
    ),
    ("early", no_early_starts, replace(GOOD, truth=[claimed(70)], calls=[effect(70, at_s=63.9)]), "6.1 s early"),
    (
        "late",
        start_delay_is_bounded,
        replace(with_truth(claimed(70)), calls=[effect(70, at_s=72.5)]),
        "p99 of 1 starts",
    ),
]


def test_a_good_history_passes() -> None:
    assert find_violations(GOOD) == []


@pytest.mark.parametrize(("checker", "history", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, history: History, says: str) -> None:
    found = list(checker(history))
    assert found
    assert any(says in str(violation) for violation in found), found


def test_what_is_excused_is_not_caught() -> None:
    """A result that was refused, a run that had no time yet."""
    assert list(tokens_increase(with_truth(claimed(8, 2), finished(8, 1, "fenced")))) == []
    assert list(no_stuck_runs(with_runs(run(90, RunState.CLAIMED)))) == []
    before_the_end = replace(GOOD, states=[state([*RUNS[:-1]])], end_s=19.0)
    assert list(every_tick_is_recorded(before_the_end)) == []


def test_a_lone_wrong_clock_is_excused_until_three_nodes_have_sessions() -> None:
    given_up = Fired(index=9, at_s=143.9, job_id=JOB, runs_ms=[], skips=[(EPOCH_MS, EPOCH_MS + 90_000, 46, "misfire")])

    def opened(at_s: float, *nodes: str) -> list[SessionOpened]:
        return [SessionOpened(index=1, at_s=at_s, node=node, incarnation=1) for node in nodes]

    def over(at_s: float, *nodes: str) -> list[SessionEnded]:
        return [SessionEnded(index=5, at_s=at_s, node=node, incarnation=1) for node in nodes]

    three = opened(1.0, "n1", "n2", "n3")
    for truth, excused in (
        (three, False),
        ([*three, *over(110.0, "n1")], False),
        ([*three, *over(110.0, "n1", "n2")], True),
        ([*three, *over(120.0, "n1", "n2")], False),
        ([*three, *over(120.0, "n1", "n2", "n3"), *opened(121.0, "n3")], True),
        ([*three, *over(110.0, "n1", "n2"), *opened(140.5, "n1")], True),
        ([*three, *over(110.0, "n1", "n2"), *opened(140.5, "n1", "n2")], False),
    ):
        history = replace(GOOD, truth=[*truth, given_up], end_s=200.0)
        assert (list(no_early_misfires(history)) == []) is excused, truth


def test_lateness_is_that_of_first_deliveries() -> None:
    history = with_calls(effect(8, 2, at_s=30.0), effect(10, 2, at_s=11.5))
    history = replace(history, truth=[*history.truth, claimed(8, 2), claimed(10, 2)])
    late = start_delay(history)
    assert (late.count, late.max_s) == (5, 1.5)
    assert start_delay(history, from_s=7.0).count == 2
    assert start_delay(replace(history, calls=[])).count == 0


def test_lateness_is_told_by_when_a_run_was_released() -> None:
    faults = [Fault(at_s=5.0, description="kill n1")]
    history = replace(with_truth(claimed(70)), faults=faults, calls=[*GOOD.calls, effect(70, at_s=70.5)])
    parts = start_delay_by_phase(history)
    assert (parts.overall.count, parts.in_faults.count, parts.recovered.count) == (5, 2, 1)
    assert parts.recovered.max_s == 0.5
