"""Tests of the checkers for clock errors, start delay and deadlines."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.timing import (
    deadlines_are_enforced,
    no_early_starts,
    no_starts_after_deadline,
    start_delay,
    start_delay_by_phase,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import (
    ClockError,
    Fault,
    History,
    Started,
    Truth,
    Withdrawn,
)
from statemachine.model.records import Run, RunState
from tests.support.chaos.cases import (
    InvalidCase,
    ValidCase,
    assert_violation,
    params,
    partition,
    paused,
    wrong_clock,
)
from tests.support.chaos.edges import Edge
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
    with_calls,
    with_truth,
)


def ending_with(final: Run) -> History:
    return replace(GOOD, states=[state([final])], calls=[])


def started(at_s: float, version: int = 1, *, call_s: float | None = None, ended: bool = True) -> History:
    """Return a history in which a run, released at 4 s with a 6 s start deadline, is dispatched at `at_s`."""
    limited = job(start_deadline_s=6.0, version=version)
    truth = [claimed(4, at_s=at_s), *([finished(4)] if ended else [])]
    calls = [] if call_s is None else [target_call(4, at_s=call_s)]
    return replace(GOOD, truth=truth, calls=calls, states=[state([], jobs={"job1": limited})])


def redelivered(*events: Truth, claimed_s: float = 5.0) -> History:
    """Return `started`, where the target sees only the claim after `events`, at 24 s."""
    truth = [claimed(4, 2, at_s=claimed_s), *events, claimed(4, 3, at_s=23.9)]
    return replace(started(claimed_s), truth=truth, calls=[target_call(4, 3, at_s=24.0)])


START = Started(index=5, run_id=f"4-{JOB}", token=2)
ABANDONED = replace(finished(4, 2), outcome="lost", is_unconfirmed=True)
UNSENT = replace(finished(4, 2), outcome="failed", is_unsent=True)
WITHDRAWN = Withdrawn(index=6, run_id=f"4-{JOB}", token=2, code="ok")


SOON_MS = EPOCH_MS + 6000
LATER_MS = EPOCH_MS + 10_000_000


INVALID: list[InvalidCase] = [
    (
        "early start",
        no_early_starts,
        replace(GOOD, truth=[claimed(70)], calls=[target_call(70, at_s=63.9)]),
        "6.1 s early",
    ),
    (
        "queued past the start deadline",
        deadlines_are_enforced,
        ending_with(run(4, RunState.QUEUED, start_by_ms=SOON_MS)),
        "queued",
    ),
    (
        "retrying past the run timeout",
        deadlines_are_enforced,
        ending_with(run(4, RunState.RETRYING, end_by_ms=SOON_MS)),
        "retrying",
    ),
    ("start after the deadline", no_starts_after_deadline, started(23.0), "13.0 s after"),
    ("late start of a resumed job", no_starts_after_deadline, started(23.0, version=3), "13.0 s after"),
    (
        "late call after a timely claim",
        no_starts_after_deadline,
        started(5.0, call_s=24.0, ended=False),
        "14.0 s after",
    ),
    ("late call after a lost claim", no_starts_after_deadline, redelivered(), "14.0 s after"),
    ("late call after an unsent one", no_starts_after_deadline, redelivered(START, UNSENT), "14.0 s after"),
    ("late call after a withdrawn start", no_starts_after_deadline, redelivered(START, WITHDRAWN), "14.0 s after"),
    ("late start that was lost", no_starts_after_deadline, redelivered(START, claimed_s=23.0), "13.0 s after"),
]
VALID: list[ValidCase] = [
    ("finished run", deadlines_are_enforced, ending_with(run(4, end_by_ms=SOON_MS))),
    ("deadline not reached", deadlines_are_enforced, ending_with(run(4, RunState.QUEUED, start_by_ms=LATER_MS))),
    (
        "started before the deadline",
        deadlines_are_enforced,
        ending_with(run(4, RunState.RUNNING, start_by_ms=SOON_MS, end_by_ms=LATER_MS)),
    ),
    ("timely start", no_starts_after_deadline, started(9.0)),
    ("node lost while it connected", no_starts_after_deadline, redelivered(START)),
    ("node stopped while it connected", no_starts_after_deadline, redelivered(ABANDONED)),
    ("withdrawn claim", no_starts_after_deadline, started(23.0, ended=False)),
    (
        "deadline changed by an update",
        no_starts_after_deadline,
        replace(started(23.0, version=2), operations=[create(), replace(create(start_deadline_s=6.0), kind="update")]),
    ),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def test_start_delay_counts_only_first_deliveries() -> None:
    history = with_calls(target_call(8, 2, at_s=30.0), target_call(10, 2, at_s=11.5))
    history = replace(history, truth=[*history.truth, claimed(8, 2), claimed(10, 2)])
    late = start_delay(history)
    assert (late.count, late.max_s) == (5, 1.5)
    assert start_delay(history, from_s=7.0).count == 2
    assert start_delay(replace(history, calls=[])).count == 0


def test_start_delay_is_grouped_by_release_time() -> None:
    faults = [Fault(at_s=5.0, description="kill n1")]
    history = replace(with_truth(claimed(70)), faults=faults, calls=[*GOOD.calls, target_call(70, at_s=70.5)])
    parts = start_delay_by_phase(history)
    assert (parts.overall.count, parts.in_faults.count, parts.recovered.count) == (5, 2, 1)
    assert parts.recovered.max_s == 0.5


def early(by_s: float, *errors: ClockError, **changes: Any) -> History:
    return replace(GOOD, truth=[claimed(40)], calls=[target_call(40, at_s=40 - by_s)], clock_errors=errors, **changes)


EDGES = [
    Edge("early start", "", no_early_starts, early, 0.3),
    Edge("early start with a wrong clock", "", no_early_starts, lambda s: early(s, wrong_clock(1)), 1.3),
    Edge("early start with an ignored clock", "", no_early_starts, lambda s: early(s, wrong_clock(60)), 0.3),
    Edge(
        "early start after a restart",
        "",
        no_early_starts,
        lambda s: early(s, wrong_clock(60), outages=[paused(20, 30, kind="down")]),
        6,
    ),
    Edge("start deadline", "", no_starts_after_deadline, lambda s: started(10 + s), 2),
    Edge(
        "start deadline in a fault",
        "UNCONFIRMED_S",
        no_starts_after_deadline,
        lambda s: replace(started(10 + s), faults=[partition(9)]),
        12,
    ),
    Edge(
        "start deadline after a fault",
        "",
        no_starts_after_deadline,
        lambda s: replace(started(20), faults=[partition(20 - s)]),
        30,
    ),
]
