"""What was redriven is attempted again under a higher token, as often as it was asked for, and comes to an end."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.attempts import attempts_are_sequential
from chaos.checkers.concurrency import exclusive_runs_do_not_overlap
from chaos.checkers.convergence import no_stuck_runs
from chaos.checkers.operations import (
    no_unrequested_redrives,
    redriven_runs_are_dispatched,
    redriven_runs_finish,
    redrives_are_durable,
)
from chaos.checkers.reads import run_reads_are_monotonic
from chaos.checkers.verdict import Checker
from chaos.history.events import History, Observation, Operation, Redriven
from node.interface import Attempt, AttemptOutcome, Run, RunState
from tests.support.chaos.histories import EPOCH_MS, GOOD, JOB, claimed, finished, job, run, state

RUN = run(4, RunState.SUCCEEDED, token=2, attempt=2)
AGAIN = Redriven(index=40, at_s=40.0, run_id=RUN.run_id)


def asked(kind: Any = "redrive", **changes: Any) -> Operation:
    subject = RUN.run_id if kind == "redrive" else JOB
    values = {"kind": kind, "node": "n1", "invoked_s": 39.9, "ended_s": 40.1, "result": "ok", "subject": subject}
    return Operation(**{**values, **changes})


def redriven(
    *truth: Any, found: Run = RUN, operations: Sequence[Operation] = (asked(),), exclusive: bool = False
) -> History:
    policy = "skip" if exclusive else "allow"
    states = [state([found, run(6)], jobs={JOB: job(overlap_policy=policy)})]
    return replace(GOOD, operations=list(operations), truth=list(truth), states=states)


DEAD = run(4, RunState.DEAD)
LATER_END = replace(finished(4, 2), index=43)
FIRST, SECOND = claimed(4, index=4), claimed(4, 2, index=41, at_s=41.0)
RESTS = run(4, RunState.QUEUED)
SUCCESS, FAILURE = (
    Attempt(attempt=number, node="n1", outcome=outcome)
    for number, outcome in ((1, AttemptOutcome.SUCCEEDED), (2, AttemptOutcome.FAILED))
)
LATE = Attempt(attempt=2, node="n1", outcome=AttemptOutcome.FAILED, finished_ms=EPOCH_MS + 90_000)
TWICE = run(4, RunState.DEAD, attempts=(SUCCESS, FAILURE))


def seen(at_s: float, found: str, token: int) -> Operation:
    what = Observation(applied_index=int(at_s), stale_s=0.0, jobs={}, run=(found, token))
    return asked("read_run", subject=RUN.run_id, invoked_s=at_s, ended_s=at_s + 0.1, observed=what)


BAD: list[tuple[str, Checker, History, str]] = [
    ("one that dies at once", redriven_runs_are_dispatched, redriven(FIRST, AGAIN, found=DEAD), "without an attempt"),
    (
        "one that is redriven and redriven",
        redriven_runs_are_dispatched,
        redriven(FIRST, AGAIN, replace(AGAIN, index=42), SECOND),
        "index 40 and died without",
    ),
    ("an old token", redriven_runs_are_dispatched, redriven(FIRST, AGAIN, replace(SECOND, token=1)), "under token 1"),
    ("an old attempt", redriven_runs_are_dispatched, redriven(FIRST, AGAIN, replace(SECOND, attempt=1)), "attempt 1"),
    ("an answer for nothing", redrives_are_durable, redriven(FIRST), "it was 0"),
    ("one that happened before", redrives_are_durable, redriven(FIRST, replace(AGAIN, at_s=20.0)), "it was 0"),
    (
        "more than were",
        redrives_are_durable,
        redriven(FIRST, AGAIN, operations=[asked("redrive_dead", redriven=2)]),
        "2 runs of",
    ),
    ("nobody's redrive", no_unrequested_redrives, redriven(FIRST, AGAIN, operations=[]), "0 were asked for"),
    (
        "two for one",
        no_unrequested_redrives,
        redriven(FIRST, AGAIN, SECOND, replace(AGAIN, index=50)),
        "redriven 2 times",
    ),
    ("one that rests", redriven_runs_finish, redriven(FIRST, AGAIN, found=RESTS), "is queued"),
    (
        "one that is to be tried again in a year",
        redriven_runs_finish,
        redriven(FIRST, AGAIN, found=run(4, RunState.RETRYING, retry_at_ms=EPOCH_MS + 365 * 24 * 3_600_000)),
        "is retrying",
    ),
    ("a success that is tried again", attempts_are_sequential, redriven(FIRST, found=TWICE), "after a success"),
    (
        "a later life beside another run",
        exclusive_runs_do_not_overlap,
        redriven(FIRST, finished(4), AGAIN, SECOND, claimed(6, index=42), finished(4, 2), finished(6), exclusive=True),
        "was handed out while",
    ),
    (
        "a success that goes on",
        run_reads_are_monotonic,
        redriven(operations=[seen(10.0, "succeeded", 1), seen(20.0, "queued", 1)]),
        "is queued",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "a further attempt": (redriven_runs_are_dispatched, redriven(FIRST, AGAIN, SECOND)),
    "one that waits": (redriven_runs_are_dispatched, redriven(FIRST, AGAIN, found=RESTS)),
    "one that was cancelled": (redriven_runs_are_dispatched, redriven(FIRST, AGAIN, found=run(4, RunState.CANCELLED))),
    "an answer for one": (redrives_are_durable, redriven(FIRST, AGAIN, SECOND)),
    "an answer for many": (redrives_are_durable, redriven(AGAIN, operations=[asked("redrive_dead", redriven=1)])),
    "none of a job": (redrives_are_durable, redriven(operations=[asked("redrive_dead", redriven=0)])),
    "a refusal": (redrives_are_durable, redriven(operations=[asked(result="fail", error_status=409)])),
    "two for two tries": (
        no_unrequested_redrives,
        redriven(AGAIN, replace(AGAIN, index=50), operations=[asked(tries=2)]),
    ),
    "one by all": (
        no_unrequested_redrives,
        redriven(AGAIN, operations=[asked("redrive_dead", result="info")]),
    ),
    "one that is over": (redriven_runs_finish, redriven(FIRST, AGAIN, SECOND)),
    "one that waited for others and is tried again": (
        redriven_runs_finish,
        redriven(FIRST, AGAIN, found=run(4, RunState.RETRYING, attempts=(LATE,), retry_at_ms=EPOCH_MS + 94_000)),
    ),
    "a late success that was redriven": (attempts_are_sequential, redriven(FIRST, AGAIN, found=TWICE)),
    "another run between two lives": (
        exclusive_runs_do_not_overlap,
        redriven(
            FIRST,
            finished(4),
            claimed(6),
            finished(6),
            AGAIN,
            SECOND,
            replace(finished(4, 2), index=43),
            exclusive=True,
        ),
    ),
    "a dead one that goes on": (
        run_reads_are_monotonic,
        redriven(operations=[seen(10.0, "dead", 1), seen(20.0, "queued", 1)]),
    ),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_or_excused_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []


def test_the_longer_back_offs_of_a_redriven_run_are_no_rest() -> None:
    """Seed 735."""
    retrying = run(4, RunState.RETRYING, attempts=(LATE,), retry_at_ms=EPOCH_MS + 106_000)
    assert any(no_stuck_runs(redriven(FIRST, found=retrying)))
    assert not any(no_stuck_runs(redriven(FIRST, AGAIN, found=retrying)))


@pytest.mark.parametrize(("failures", "rests"), [(2, True), (7, False)])
def test_a_back_off_excuses_as_long_as_the_attempts_so_far_make_it(failures: int, rests: bool) -> None:
    failed = Attempt(attempt=1, node="n1", outcome=AttemptOutcome.FAILED, finished_ms=EPOCH_MS + 41_000)
    retrying = run(4, RunState.RETRYING, attempts=(failed,) * failures, retry_at_ms=EPOCH_MS + 105_000)
    states = [state([retrying], jobs={JOB: job(backoff_base_s=1.0)})]
    assert any(redriven_runs_finish(replace(redriven(FIRST, AGAIN), states=states))) == rests


@pytest.mark.parametrize(("head", "rests"), [(RunState.RETRYING, False), (RunState.DEAD, True)])
def test_a_queue_may_outlast_the_healing_while_its_head_is_under_way(head: RunState, rests: bool) -> None:
    """Live, seed 11: redriven runs of 25 s each, one after another, and a tick every 5 s behind them."""
    queue = [run(due_s, RunState.QUEUED, parked=True) for due_s in (4, 6)]
    first = run(2, head, exclusive=True, release_ms=EPOCH_MS + 90_000)
    history = replace(redriven(FIRST, AGAIN), states=[state([first, *queue])])
    assert any(no_stuck_runs(history)) == any(redriven_runs_finish(history)) == rests
