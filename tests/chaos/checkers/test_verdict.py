"""Tests of the verdict over all checkers."""

from dataclasses import replace
from importlib import import_module
from pathlib import Path

from chaos.checkers.verdict import CHECKS, GUARANTEES, check_history, find_violations, has_passed, summary_line
from chaos.history.events import History, Violation
from tests.support.chaos.histories import GOOD

NOTHING = replace(
    GOOD, operations=[], truth=[], calls=[], call_ends=[], states=[], leader_agreed_s=50.0, caught_up_s=50.0
)


def status(history: History, guarantee: str) -> str:
    return next(verdict.status for verdict in check_history(history) if verdict.guarantee == guarantee)


def test_every_checker_has_an_invalid_history() -> None:
    """Each test module checks that the histories in its INVALID table are caught."""
    modules = [import_module(f"tests.chaos.checkers.{path.stem}") for path in Path(__file__).parent.glob("test_*.py")]
    tested = {checker for module in modules for _, checker, _, _ in getattr(module, "INVALID", ())}
    assert tested == {check.checker for check in CHECKS}


def test_every_guarantee_has_a_checker() -> None:
    assert {check.guarantee for check in CHECKS} == set(GUARANTEES)


def test_valid_history_passes() -> None:
    assert find_violations(GOOD) == []
    verdicts = check_history(GOOD)
    assert has_passed(verdicts)
    assert status(GOOD, "one-run-per-tick") == "valid"
    assert summary_line(verdicts).startswith("passed: 12 valid, 11 not exercised (")


def test_empty_history_exercises_no_guarantee() -> None:
    assert find_violations(NOTHING) == []
    assert {verdict.status for verdict in check_history(NOTHING)} == {"not exercised"}
    assert summary_line(check_history(NOTHING)) == f"passed: {len(GUARANTEES)} not exercised ({', '.join(GUARANTEES)})"


def test_summary_names_the_violated_guarantees() -> None:
    bad = replace(GOOD, errors=["n1: KeyError"], calls=[*GOOD.calls, GOOD.calls[0]])
    verdicts = check_history(bad)
    assert not has_passed(verdicts)
    assert status(bad, "one-run-per-tick") == "violated"
    assert status(bad, "no-errors") == "violated"
    assert summary_line(verdicts).startswith("FAILED: 2 violated (one-run-per-tick, no-errors), ")


def test_unknown_verdict_is_not_a_pass() -> None:
    [verdict] = [verdict for verdict in check_history(GOOD) if verdict.guarantee == "linearizable-reads"]
    abandoned = Violation(guarantee="linearizable-reads", message="too many orders", decided=False)
    undecided = replace(verdict, checks=[replace(verdict.checks[0], violations=[abandoned]), *verdict.checks[1:]])
    assert undecided.status == "unknown"
    assert not has_passed([undecided])
    assert summary_line([undecided]) == "FAILED: 1 unknown (linearizable-reads)"
