"""The word about each promise, from all checkers."""

from __future__ import annotations

from dataclasses import replace

from chaos.checkers.verdict import CHECKS, PROMISES, has_passed, judge, one_line, violations_of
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
    GOOD, operations=[], truth=[], effects=[], effect_ends=[], states=[], leader_again_s=50.0, caught_up_s=50.0
)


def word(history: History, promise: str) -> str:
    return next(verdict.word for verdict in judge(history) if verdict.promise == promise)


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
    assert {check.promise for check in CHECKS} == set(PROMISES)


def test_a_good_history_passes() -> None:
    verdicts = judge(GOOD)
    assert has_passed(verdicts)
    assert word(GOOD, "I1") == "kept"
    assert one_line(verdicts).startswith(f"passed: of {len(PROMISES)} promises")


def test_what_was_not_looked_at_was_not_kept() -> None:
    assert violations_of(NOTHING) == []
    assert {verdict.word for verdict in judge(NOTHING)} == {"not exercised"}
    assert one_line(judge(NOTHING)).startswith(
        f"passed: of {len(PROMISES)} promises {len(PROMISES)} not exercised (I1, I2,"
    )


def test_what_is_broken_is_named() -> None:
    bad = replace(GOOD, broken=["n1: KeyError"], effects=[*GOOD.effects, GOOD.effects[0]])
    verdicts = judge(bad)
    assert not has_passed(verdicts)
    assert word(bad, "I1") == "broken"
    assert word(bad, "broken") == "broken"
    assert one_line(verdicts).startswith(f"FAILED: of {len(PROMISES)} promises 2 broken (I1, broken), ")


def test_what_could_not_be_decided_is_no_pass() -> None:
    [verdict] = [verdict for verdict in judge(GOOD) if verdict.promise == "I10"]
    gave_up = Violation(promise="I10", what="too many orders", decided=False)
    undecided = replace(verdict, checks=[replace(verdict.checks[0], violations=[gave_up]), *verdict.checks[1:]])
    assert undecided.word == "not decided"
    assert not has_passed([undecided])
    assert one_line([undecided]) == "FAILED: of 1 promises 1 not decided (I10)"
