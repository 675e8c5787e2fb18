"""Tests of the checkers for overlap, concurrency limits, quotas and catch-up order."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.dispatch import (
    calls_do_not_overlap,
    catch_up_runs_in_order,
    exclusive_runs_do_not_overlap,
    jobs_stay_within_max_concurrent,
    quota_usage_matches_claims,
    sessions_stay_within_capacity,
    teams_stay_within_quota,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import Claimed, History, QuotaSet, Released, RunChanged, SessionEnded, Withdrawn
from chaos.recording.recorder import job_changed
from statemachine.model.records import Run, RunKind, RunState
from tests.support.chaos.cases import (
    FIRST_CLAIM,
    MANUAL_RUN_ID,
    REDRIVE,
    SECOND_CLAIM,
    InvalidCase,
    ValidCase,
    assert_violation,
    completed,
    detached,
    manual_history,
    manual_run,
    params,
    redrive_of,
    redriven,
)
from tests.support.chaos.histories import (
    EPOCH_MS,
    GOOD,
    JOB,
    claimed,
    finished,
    job,
    run,
    state,
    target_call_end,
    with_truth,
)

MISSED = [run(due_s, catch_up=True) for due_s in (2, 4)]
NEWER = run(6)
MANUAL = run(8, kind=RunKind.MANUAL)
ALLOWED = run(8, kind=RunKind.MANUAL, overlap_policy="allow")


def caught_up(
    *due_s: float, runs: Sequence[Run] = (*MISSED, NEWER), more: Sequence[Any] = (), **changes: Any
) -> History:
    """Return a history in which each whole number is a run's first claim, and that number + 0.5 is its result."""
    truth = [claimed(int(at_s)) if at_s == int(at_s) else finished(int(at_s)) for at_s in due_s]
    states = [state(runs, jobs={JOB: job(**{"misfire_policy": "catch_up", **changes})})]
    return replace(GOOD, truth=[*more, *truth], states=states)


def claimed_ahead(*, created_s: int = 0, is_over: bool = True) -> History:
    """Return a history in which a manual run starts during a tick's first claim, or its second as a catch-up run."""
    tick = run(4, catch_up=True, token=2, created_ms=EPOCH_MS + 1000 * created_s)
    again = [TAKEN_BACK, Released(index=6, run_id=tick.run_id), claimed(4, 2, index=7)]
    truth = [claimed(4), claimed(8), finished(8), *again] if is_over else [claimed(4), *again, claimed(8)]
    return caught_up(runs=[tick, MANUAL], more=[*truth, replace(finished(4, 2), index=9)], misfire_grace_s=2.0)


TAKEN_BACK = Withdrawn(index=5, run_id=f"4-{JOB}", token=1, code="ok")
RESUMED = replace(GOOD, states=[state([], jobs={JOB: job(overlap_policy="skip", version=3)})])
OVERLAPPING = (
    claimed(6),
    claimed(4, run_id=MANUAL_RUN_ID, index=7),
    replace(finished(4), run_id=MANUAL_RUN_ID, index=8),
    finished(6),
)


def quota(limit: int | None) -> QuotaSet:
    return QuotaSet(index=1, team="t", max_concurrent=limit)


def team_history(*truth: Any) -> History:
    return replace(GOOD, truth=list(truth), states=[state([], jobs={"job1": job(team="t")})])


def limited_job(*truth: Any) -> History:
    return replace(GOOD, truth=list(truth), states=[state([], jobs={"job1": job(max_concurrent=2)})])


def claims(*due_s: int) -> list[Claimed]:
    return [claimed(item) for item in due_s]


def with_usage(held: int, *runs: Any) -> History:
    return replace(GOOD, states=[state(list(runs), held={"t": held})])


WITHDRAWN = Withdrawn(index=1, run_id=claimed(2).run_id, token=1, code="ok")
ENDED = SessionEnded(index=1, at_s=3.0, node=claimed(2).node, incarnation=claimed(2).session)
HELD = (run(2, RunState.CLAIMED), run(4, RunState.RUNNING), run(6), run(8, RunState.QUEUED))


def exclusive(*truth: Any) -> History:
    """Return a history with these events, for a job that skips overlaps."""
    return replace(GOOD, truth=truth, states=[state([], jobs={JOB: job(overlap_policy="skip")})])


def allowed_until(token: int) -> History:
    """Return a history in which a manual run overlaps with token 1. It had `allow` until a redrive after `token`."""
    truth = [redrive_of(manual_run(token=token)), *OVERLAPPING]
    return manual_history(None, manual_run(overlap_policy="queue_all"), run(6), truth=truth)


def beside_an_allowed_run(*queued: str) -> History:
    """Return a history in which these runs are queued in turn, and then a tick is claimed during a manual run."""
    changes = [RunChanged(index=1, at_s=1.0, run_id=run_id, state=RunState.QUEUED) for run_id in queued]
    truth = [*changes, OVERLAPPING[1], OVERLAPPING[0], *OVERLAPPING[2:]]
    return manual_history(None, manual_run(), run(6), truth=truth)


def queued_before_an_allowed_run(tick_s: float, manual_s: float) -> History:
    """Like `beside_an_allowed_run`, with the times at which the tick, due at 6 s, and the manual run are queued."""
    history = beside_an_allowed_run(TICK, MANUAL_RUN_ID)
    tick, manual, *rest = history.truth
    return replace(history, truth=[replace(tick, at_s=tick_s), replace(manual, at_s=manual_s), *rest])


def requeued(job_state: str, *states: RunState) -> list[Any]:
    """Return the events in which a tick passes through some states, and is queued again while its job is in one."""
    changes = [RunChanged(index=6, at_s=7.0, run_id=TICK, state=one) for one in (*states, RunState.QUEUED)]
    return [replace(job_changed(6, 7.0, job()), state=job_state), *changes]


def after_lost_attempt(job_state: str, *states: RunState) -> History:
    """Return a history in which a manual run executes between a tick's lost attempt and its next one."""
    between = [*requeued(job_state, *states), *OVERLAPPING[1:3]]
    return exclusive(claimed(6), replace(finished(6), outcome="lost"), *between, claimed(6, 2), finished(6, 2))


TICK = run(6).run_id
INVALID: list[InvalidCase] = [
    ("between two attempts", exclusive_runs_do_not_overlap, after_lost_attempt("active"), "while"),
    ("retry in a pause", exclusive_runs_do_not_overlap, after_lost_attempt("paused", RunState.RETRYING), "while"),
    ("before a pause", exclusive_runs_do_not_overlap, exclusive(*OVERLAPPING, *requeued("paused")), "while"),
    ("parked earlier", exclusive_runs_do_not_overlap, beside_an_allowed_run(TICK, MANUAL_RUN_ID), "while"),
    ("queued early, not yet due", exclusive_runs_do_not_overlap, queued_before_an_allowed_run(1, 5), "while"),
    ("parked when due", exclusive_runs_do_not_overlap, queued_before_an_allowed_run(6, 7), "while"),
    ("promoted later", exclusive_runs_do_not_overlap, beside_an_allowed_run(TICK, MANUAL_RUN_ID, TICK), "while"),
    (
        "out of order before a redrive",
        catch_up_runs_in_order,
        caught_up(4, 4.5, 2, 2.5, runs=[run(2), MISSED[1]], more=[redrive_of(MISSED[0])]),
        "earlier catch-up",
    ),
    ("out of order after a resume", catch_up_runs_in_order, caught_up(4, 4.5, 2, 2.5, version=3), "earlier catch-up"),
    ("two claims after a resume", exclusive_runs_do_not_overlap, replace(RESUMED, truth=OVERLAPPING), "while"),
    ("overlap after a redrive", exclusive_runs_do_not_overlap, allowed_until(token=0), "while"),
    ("manual run during the claim of a missed tick", catch_up_runs_in_order, claimed_ahead(created_s=7), "during"),
    ("manual run during the second claim", catch_up_runs_in_order, claimed_ahead(is_over=False), "during"),
    ("two catch-up runs at once", catch_up_runs_in_order, caught_up(2, 4, 2.5, 4.5), "during catch-up run"),
    ("catch-up runs out of order", catch_up_runs_in_order, caught_up(4, 4.5, 2, 2.5), "earlier catch-up run 2-job1"),
    ("newer tick first", catch_up_runs_in_order, caught_up(2, 2.5, 6, 6.5, 4, 4.5), "earlier catch-up run 4-job1"),
    ("newer tick during catch-up", catch_up_runs_in_order, caught_up(2, 2.5, 4, 6, 4.5, 6.5), "during catch-up run"),
    (
        "manual run during catch-up",
        catch_up_runs_in_order,
        caught_up(2, 8, 2.5, 8.5, runs=[*MISSED, MANUAL]),
        "during catch-up run",
    ),
    (
        "catch-up during a manual run",
        catch_up_runs_in_order,
        caught_up(8, 2, 2.5, 8.5, runs=[*MISSED, MANUAL]),
        "8-job1 was active",
    ),
    (
        "overlap with a task's backoff",
        exclusive_runs_do_not_overlap,
        exclusive(
            claimed(2),
            completed(outcome="failed"),
            Released(index=5, run_id=f"2-{JOB}"),
            claimed(4),
            finished(4),
            claimed(2, 2),
        ),
        "was dispatched while",
    ),
    (
        "overlap with an asynchronous attempt",
        exclusive_runs_do_not_overlap,
        exclusive(claimed(2), detached(), claimed(4), completed()),
        "was dispatched while",
    ),
    (
        "overlap after a resume",
        calls_do_not_overlap,
        replace(RESUMED, call_ends=[target_call_end(2, at_s=5.0)]),
        "concurrency-limits",
    ),
    (
        "unrequested overlap",
        exclusive_runs_do_not_overlap,
        manual_history(None, manual_run(overlap_policy="skip"), run(6), truth=OVERLAPPING),
        "was dispatched while",
    ),
    (
        "overlap beside an allowed run",
        exclusive_runs_do_not_overlap,
        manual_history(
            None, manual_run(), run(6), run(8), truth=[*OVERLAPPING[:3], claimed(8, index=9), finished(8), finished(6)]
        ),
        "run 8-job1 was dispatched while 6-job1",
    ),
    ("claim above the quota", teams_stay_within_quota, team_history(quota(2), *claims(2, 4, 6)), "held 3"),
    ("claim above a lowered quota", teams_stay_within_quota, team_history(*claims(2, 4), quota(1), *claims(6)), "is 1"),
    (
        "fenced result releases nothing",
        teams_stay_within_quota,
        team_history(quota(1), *claims(2), finished(2, code="fenced"), *claims(4)),
        "held 2",
    ),
    (
        "another session's end releases nothing",
        teams_stay_within_quota,
        team_history(quota(1), *claims(2), replace(ENDED, node="n9"), *claims(4)),
        "held 2",
    ),
    ("claim above max_concurrent", jobs_stay_within_max_concurrent, limited_job(*claims(2, 4, 6)), "held 3"),
    ("claim never released", quota_usage_matches_claims, with_usage(3, *HELD), "usage of 3"),
    ("claim released twice", quota_usage_matches_claims, with_usage(1, *HELD), "usage of 1, but holds 2"),
    (
        "redriven run overlaps another",
        exclusive_runs_do_not_overlap,
        redriven(
            FIRST_CLAIM,
            finished(4),
            REDRIVE,
            SECOND_CLAIM,
            claimed(6, index=42),
            finished(4, 2),
            finished(6),
            exclusive=True,
        ),
        "was dispatched while",
    ),
    ("two runs at once", exclusive_runs_do_not_overlap, exclusive(claimed(2), claimed(4), finished(2)), "while 2-job1"),
    (
        "run during another's backoff",
        exclusive_runs_do_not_overlap,
        exclusive(claimed(2), claimed(4), claimed(2, 2)),
        "while",
    ),
    (
        "a retry's release does not end its run",
        exclusive_runs_do_not_overlap,
        exclusive(claimed(2), finished(2), claimed(4), Released(index=99, run_id=f"2-{JOB}"), claimed(2, 2)),
        "while",
    ),
    (
        "run before the withdrawal of an early claim",
        exclusive_runs_do_not_overlap,
        exclusive(claimed(4), claimed(2), TAKEN_BACK),
        "while 4-job1",
    ),
    (
        "session above its capacity",
        sessions_stay_within_capacity,
        replace(GOOD, truth=[*GOOD.truth[:-1], *(claimed(100 + due_s) for due_s in range(9))]),
        "held 9 claims",
    ),
]
VALID: list[ValidCase] = [
    (
        "manual run between an unused claim and a pause",
        exclusive_runs_do_not_overlap,
        exclusive(claimed(6), replace(TAKEN_BACK, run_id=TICK), *OVERLAPPING[1:3], *requeued("paused")),
    ),
    ("manual run while a tick waits for a resume", exclusive_runs_do_not_overlap, after_lost_attempt("paused")),
    ("promoted before an allowed run", exclusive_runs_do_not_overlap, beside_an_allowed_run(TICK, TICK, MANUAL_RUN_ID)),
    ("due before an allowed run", exclusive_runs_do_not_overlap, queued_before_an_allowed_run(1, 6)),
    ("requested overlap before a redrive", exclusive_runs_do_not_overlap, allowed_until(token=1)),
    ("manual run before a tick is missed", catch_up_runs_in_order, claimed_ahead()),
    ("catch-up in order", catch_up_runs_in_order, caught_up(2, 2.5, 4, 4.5, 6, 6.5)),
    (
        "newer ticks overlap each other",
        catch_up_runs_in_order,
        caught_up(2, 2.5, 6, 8, 6.5, 8.5, runs=[MISSED[0], NEWER, run(8)]),
    ),
    (
        "manual run with allow during catch-up",
        catch_up_runs_in_order,
        caught_up(2, 8, 2.5, 8.5, runs=[*MISSED, ALLOWED]),
    ),
    (
        "redriven catch-up run",
        catch_up_runs_in_order,
        caught_up(4, 4.5, 2, 2.5, runs=[run(2), MISSED[1]], more=[redrive_of(run(2, catch_up=True, token=0))]),
    ),
    (
        "run after an asynchronous completion",
        exclusive_runs_do_not_overlap,
        exclusive(claimed(2), detached(), completed(), claimed(4), completed()),
    ),
    ("no overlap after a resume", calls_do_not_overlap, RESUMED),
    (
        "early claim taken back",
        exclusive_runs_do_not_overlap,
        exclusive(claimed(4), TAKEN_BACK, claimed(2), finished(2), Released(index=9, run_id=f"4-{JOB}"), claimed(4, 2)),
    ),
    ("requested overlap", exclusive_runs_do_not_overlap, manual_history(None, manual_run(), run(6), truth=OVERLAPPING)),
    ("no quota", teams_stay_within_quota, team_history(*claims(2, 4, 6))),
    ("exactly at the quota", teams_stay_within_quota, team_history(quota(2), *claims(2, 4))),
    ("quota removed", teams_stay_within_quota, team_history(quota(1), *claims(2), quota(None), *claims(4))),
    ("released by a result", teams_stay_within_quota, team_history(quota(1), *claims(2), finished(2), *claims(4))),
    ("released by a withdrawal", teams_stay_within_quota, team_history(quota(1), *claims(2), WITHDRAWN, *claims(4))),
    ("released by a session end", teams_stay_within_quota, team_history(quota(1), *claims(2), ENDED, *claims(4))),
    ("exactly at max_concurrent", jobs_stay_within_max_concurrent, limited_job(*claims(2, 4), finished(2), *claims(6))),
    ("usage matches the claims", quota_usage_matches_claims, with_usage(2, *HELD)),
    (
        "another run before the redrive",
        exclusive_runs_do_not_overlap,
        redriven(
            FIRST_CLAIM,
            finished(4),
            claimed(6),
            finished(6),
            REDRIVE,
            SECOND_CLAIM,
            replace(finished(4, 2), index=43),
            exclusive=True,
        ),
    ),
    ("sequential runs", exclusive_runs_do_not_overlap, exclusive(claimed(2), finished(2), claimed(4), finished(4))),
    ("overlap allowed", exclusive_runs_do_not_overlap, with_truth(claimed(70), claimed(72), finished(70))),
    (
        "rejected result",
        exclusive_runs_do_not_overlap,
        exclusive(claimed(2), finished(2), claimed(4), finished(2, 1, "fenced"), finished(4)),
    ),
    (
        "capacity reused",
        sessions_stay_within_capacity,
        replace(
            GOOD,
            truth=[
                GOOD.truth[0],
                *(
                    entry
                    for due_s in range(20)
                    for entry in (
                        claimed(due_s),
                        Withdrawn(index=due_s, run_id=f"{due_s}-{JOB}", token=1, code="ok")
                        if due_s % 2
                        else finished(due_s),
                    )
                ),
            ],
        ),
    ),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


@pytest.mark.parametrize(("earlier_ms", "is_caught"), [(0, False), (1, True)])
def test_run_with_allow_may_precede_a_tick_only_if_released_no_earlier(earlier_ms: int, is_caught: bool) -> None:
    """Seeds 167 and 327: one entry unblocked a tick and then a backfill run, and dispatched them in ID order."""
    tick = claimed(6)
    allowed = replace(tick, run_id=MANUAL_RUN_ID, release_ms=tick.release_ms - earlier_ms)
    history = manual_history(None, manual_run(), truth=(allowed, tick, *OVERLAPPING[2:]))
    assert any(exclusive_runs_do_not_overlap(history)) == is_caught
