"""What was missed is made good: all of it, in order, one at a time."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.concurrency import catch_up_drops_no_ticks, catch_up_runs_in_order
from chaos.checkers.verdict import Checker
from chaos.history.events import History, Redriven
from node.interface import Run, RunKind
from tests.support.chaos.histories import GOOD, JOB, claimed, finished, job, run, skip, state

MISSED = [run(due_s, catch_up=True) for due_s in (2, 4)]
NEWER = run(6)
BY_HAND = run(8, kind=RunKind.MANUAL)
ALLOWED = run(8, kind=RunKind.MANUAL, overlap_policy="allow")


def caught_up(
    *due_s: float, runs: Sequence[Run] = (*MISSED, NEWER), more: Sequence[Any] = (), **changes: Any
) -> History:
    """A run's first claim at each whole number, its end at the half after it."""
    truth = [claimed(int(at_s)) if at_s == int(at_s) else finished(int(at_s)) for at_s in due_s]
    states = [state(runs, jobs={JOB: job(**{"misfire_policy": "catch_up", **changes})})]
    return replace(GOOD, truth=[*more, *truth], states=states)


BAD: list[tuple[str, Checker, History, str]] = [
    ("ticks that are given up", catch_up_drops_no_ticks, caught_up(runs=[skip(count=41)]), "is skipped (misfire)"),
    ("two at a time", catch_up_runs_in_order, caught_up(2, 4, 2.5, 4.5), "was handed out while"),
    ("the later first", catch_up_runs_in_order, caught_up(4, 4.5, 2, 2.5), "before 2-job1"),
    ("a newer one before", catch_up_runs_in_order, caught_up(2, 2.5, 6, 6.5, 4, 4.5), "before 4-job1"),
    ("a newer one beside", catch_up_runs_in_order, caught_up(2, 2.5, 4, 6, 4.5, 6.5), "was handed out while"),
    (
        "one that is asked for by hand beside it",
        catch_up_runs_in_order,
        caught_up(2, 8, 2.5, 8.5, runs=[*MISSED, BY_HAND]),
        "was handed out while",
    ),
    (
        "one that does not wait for it",
        catch_up_runs_in_order,
        caught_up(8, 2, 2.5, 8.5, runs=[*MISSED, BY_HAND]),
        "was made good while",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "all in order": (catch_up_runs_in_order, caught_up(2, 2.5, 4, 4.5, 6, 6.5)),
    "newer ones beside each other": (
        catch_up_runs_in_order,
        caught_up(2, 2.5, 6, 8, 6.5, 8.5, runs=[MISSED[0], NEWER, run(8)]),
    ),
    "whoever allowed it": (catch_up_runs_in_order, caught_up(2, 8, 2.5, 8.5, runs=[*MISSED, ALLOWED])),
    "what was redriven": (
        catch_up_runs_in_order,
        caught_up(4, 4.5, 2, 2.5, more=[Redriven(index=1, at_s=1.0, run_id=MISSED[0].run_id)]),
    ),
    "nothing given up": (catch_up_drops_no_ticks, caught_up()),
    "what is too old": (catch_up_drops_no_ticks, caught_up(runs=[skip(count=41)], misfire_window_s=9.0)),
    "another policy": (catch_up_drops_no_ticks, caught_up(runs=[skip(count=41)], misfire_policy="skip")),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_or_excused_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []
