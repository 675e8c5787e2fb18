"""Nothing rests past its deadline, and nothing begins after it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from chaos.checkers.timing import deadlines_are_enforced, no_starts_after_deadline
from chaos.checkers.verdict import Checker
from chaos.history.events import History
from node.interface import Run, RunState
from tests.support.chaos.histories import EPOCH_MS, GOOD, claimed, create, effect, finished, job, run, state


def left(one: Run) -> History:
    return replace(GOOD, states=[state([one])], calls=[])


def begun(at_s: float, version: int = 1, *, effect_s: float | None = None, ended: bool = True) -> History:
    """A run that is released at 4 s, of a job that gives it 6 s to begin, and is handed out at `at_s`."""
    limited = job(start_deadline_s=6.0, version=version)
    truth = [claimed(4, at_s=at_s), *([finished(4)] if ended else [])]
    effects = [] if effect_s is None else [effect(4, at_s=effect_s)]
    return replace(GOOD, truth=truth, calls=effects, states=[state([], jobs={"job1": limited})])


SOON_MS = EPOCH_MS + 6000
LATER_MS = EPOCH_MS + 10_000_000
BAD: list[tuple[str, Checker, History, str]] = [
    ("a run that never began", deadlines_are_enforced, left(run(4, RunState.QUEUED, start_by_ms=SOON_MS)), "queued"),
    ("one that goes on", deadlines_are_enforced, left(run(4, RunState.RETRYING, end_by_ms=SOON_MS)), "retrying"),
    ("one that begins too late", no_starts_after_deadline, begun(23.0), "13.0 s after"),
    ("one whose job was resumed", no_starts_after_deadline, begun(23.0, version=3), "13.0 s after"),
    ("one that waits at its node", no_starts_after_deadline, begun(5.0, effect_s=24.0, ended=False), "14.0 s after"),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "one that has ended": (deadlines_are_enforced, left(run(4, end_by_ms=SOON_MS))),
    "one that has time": (deadlines_are_enforced, left(run(4, RunState.QUEUED, start_by_ms=LATER_MS))),
    "one that has begun": (
        deadlines_are_enforced,
        left(run(4, RunState.RUNNING, start_by_ms=SOON_MS, end_by_ms=LATER_MS)),
    ),
    "one that begins in time": (no_starts_after_deadline, begun(9.0)),
    "one that was withdrawn": (no_starts_after_deadline, begun(23.0, ended=False)),
    "one whose deadline was changed": (
        no_starts_after_deadline,
        replace(begun(23.0, version=2), operations=[create(), replace(create(start_deadline_s=6.0), kind="update")]),
    ),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []
