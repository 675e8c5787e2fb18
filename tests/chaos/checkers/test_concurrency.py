"""Tests of the checkers for exclusive calls, capacity and quotas."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.dispatch import (
    calls_do_not_overlap,
    quota_usage_matches_claims,
    sessions_stay_within_capacity,
    teams_stay_within_quota,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import Claimed, History, QuotaSet, SessionEnded, Withdrawn
from statemachine.model.records import RunState
from tests.support.chaos.cases import (
    InvalidCase,
    ValidCase,
    assert_violation,
    params,
)
from tests.support.chaos.histories import (
    GOOD,
    JOB,
    claimed,
    finished,
    job,
    run,
    state,
    target_call_end,
)

RESUMED = replace(GOOD, states=[state([], jobs={JOB: job(overlap_policy="skip", version=3)})])


def quota(limit: int | None) -> QuotaSet:
    return QuotaSet(index=1, team="t", max_concurrent=limit)


def team_history(*truth: Any) -> History:
    return replace(GOOD, truth=list(truth), states=[state([], jobs={"job1": job(team="t")})])


def claims(*due_s: int) -> list[Claimed]:
    return [claimed(item) for item in due_s]


def with_usage(held: int, *runs: Any) -> History:
    return replace(GOOD, states=[state(list(runs), held={"t": held})])


WITHDRAWN = Withdrawn(index=1, run_id=claimed(2).run_id, token=1, code="ok")
ENDED = SessionEnded(index=1, at_s=3.0, node=claimed(2).node, incarnation=claimed(2).session)
HELD = (run(2, RunState.CLAIMED), run(4, RunState.RUNNING), run(6), run(8, RunState.QUEUED))


INVALID: list[InvalidCase] = [
    (
        "overlap after a resume",
        calls_do_not_overlap,
        replace(RESUMED, call_ends=[target_call_end(2, at_s=5.0)]),
        "concurrency-limits",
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
    ("claim never released", quota_usage_matches_claims, with_usage(3, *HELD), "usage of 3"),
    ("claim released twice", quota_usage_matches_claims, with_usage(1, *HELD), "usage of 1, but holds 2"),
    (
        "session above its capacity",
        sessions_stay_within_capacity,
        replace(GOOD, truth=[*GOOD.truth[:-1], *(claimed(100 + due_s) for due_s in range(9))]),
        "held 9 claims",
    ),
]
VALID: list[ValidCase] = [
    ("no overlap after a resume", calls_do_not_overlap, RESUMED),
    ("no quota", teams_stay_within_quota, team_history(*claims(2, 4, 6))),
    ("exactly at the quota", teams_stay_within_quota, team_history(quota(2), *claims(2, 4))),
    ("quota removed", teams_stay_within_quota, team_history(quota(1), *claims(2), quota(None), *claims(4))),
    ("released by a result", teams_stay_within_quota, team_history(quota(1), *claims(2), finished(2), *claims(4))),
    ("released by a withdrawal", teams_stay_within_quota, team_history(quota(1), *claims(2), WITHDRAWN, *claims(4))),
    ("released by a session end", teams_stay_within_quota, team_history(quota(1), *claims(2), ENDED, *claims(4))),
    ("usage matches the claims", quota_usage_matches_claims, with_usage(2, *HELD)),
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
