"""The word about each promise, from all checkers."""

from __future__ import annotations

from dataclasses import replace

from chaos.checkers.verdict import CHECKS, GUARANTEES, check_history, find_violations, has_passed, summary_line
from chaos.history.events import History, Violation
from tests.chaos.checkers import (
    test_backfills,
    test_calendars,
    test_cancels,
    test_catch_up,
    test_changes,
    test_checkers,
    test_completions,
    test_deadlines,
    test_delivery,
    test_fleet,
    test_isolation,
    test_job_end,
    test_notifications,
    test_overrides,
    test_quotas,
    test_reads,
    test_recovery,
    test_redrives,
    test_requests,
    test_retention,
    test_work,
)
from tests.support.chaos.histories import GOOD

NOTHING = replace(
    GOOD, operations=[], truth=[], calls=[], call_ends=[], states=[], leader_agreed_s=50.0, caught_up_s=50.0
)


def word(history: History, promise: str) -> str:
    return next(verdict.status for verdict in check_history(history) if verdict.guarantee == promise)


def test_every_checker_has_a_bad_history() -> None:
    modules = (
        *(test_cancels, test_changes, test_quotas, test_reads, test_recovery),
        *(test_completions, test_deadlines, test_requests, test_work, test_checkers),
        *(test_fleet, test_notifications, test_retention, test_delivery, test_isolation),
        *(
            test_backfills,
            test_redrives,
            test_overrides,
            test_catch_up,
            test_calendars,
            test_job_end,
        ),
    )
    assert {checker for module in modules for _, checker, _, _ in module.BAD} == {check.checker for check in CHECKS}


def test_every_promise_has_checks() -> None:
    assert {check.guarantee for check in CHECKS} == set(GUARANTEES)


def test_a_good_history_passes() -> None:
    verdicts = check_history(GOOD)
    assert has_passed(verdicts)
    assert word(GOOD, "one-run-per-tick") == "kept"
    assert summary_line(verdicts).startswith(f"passed: of {len(GUARANTEES)} promises")


def test_what_was_not_looked_at_was_not_kept() -> None:
    assert find_violations(NOTHING) == []
    assert {verdict.status for verdict in check_history(NOTHING)} == {"not exercised"}
    assert summary_line(check_history(NOTHING)).startswith(
        f"passed: of {len(GUARANTEES)} promises {len(GUARANTEES)} not exercised (I1, I2,"
    )


def test_what_is_broken_is_named() -> None:
    bad = replace(GOOD, errors=["n1: KeyError"], calls=[*GOOD.calls, GOOD.calls[0]])
    verdicts = check_history(bad)
    assert not has_passed(verdicts)
    assert word(bad, "one-run-per-tick") == "broken"
    assert word(bad, "no-errors") == "broken"
    assert summary_line(verdicts).startswith(f"FAILED: of {len(GUARANTEES)} promises 2 broken (I1, broken), ")


def test_what_could_not_be_decided_is_no_pass() -> None:
    [verdict] = [verdict for verdict in check_history(GOOD) if verdict.guarantee == "linearizable-reads"]
    gave_up = Violation(guarantee="linearizable-reads", message="too many orders", decided=False)
    undecided = replace(verdict, checks=[replace(verdict.checks[0], violations=[gave_up]), *verdict.checks[1:]])
    assert undecided.status == "not decided"
    assert not has_passed([undecided])
    assert summary_line([undecided]) == "FAILED: of 1 promises 1 not decided (I10)"
