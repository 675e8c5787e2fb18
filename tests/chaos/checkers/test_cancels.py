"""A cancel that was acknowledged is kept, and what was cancelled is over."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from chaos.checkers.operations import cancelled_runs_stop, cancels_are_durable
from chaos.checkers.verdict import Checker
from chaos.history.events import Completed, History, Operation, Outage
from node.interface import RunState
from tests.support.chaos.histories import GOOD, effect, effect_end, run, state

RUN_ID = run(8).run_id


def cancelled(
    found: RunState = RunState.CANCELLED,
    *,
    effective: bool = True,
    starts_s: float = 8.0,
    ended_s: float | None = 9.5,
    outages: Sequence[Outage] = (),
) -> History:
    """The run was cancelled from 9 to 10 s; its only attempt was made on n1."""
    operation = Operation(
        kind="cancel", node="n1", invoked_s=9.0, ended_s=10.0, result="ok", subject=RUN_ID, effective=effective
    )
    ends = [] if ended_s is None else [effect_end(8, at_s=ended_s, outcome="killed")]
    return replace(
        GOOD,
        operations=[operation],
        states=[state([run(8, found)])],
        calls=[effect(8, at_s=starts_s)],
        call_ends=ends,
        outages=outages,
    )


def away(how: str, until_s: float) -> Outage:
    return Outage(node=effect(8).node, from_s=9.2, until_s=until_s, kind=how)  # type: ignore[arg-type]


BAD: list[tuple[str, Checker, History, str]] = [
    ("a run that succeeded all the same", cancels_are_durable, cancelled(RunState.SUCCEEDED), "succeeded"),
    ("one that is tried again", cancels_are_durable, cancelled(RunState.RETRYING, effective=False), "retrying"),
    ("one that nobody knows", cancels_are_durable, replace(cancelled(), states=[state([])]), "unknown"),
    ("an attempt that begins later", cancelled_runs_stop, cancelled(starts_s=10.5, ended_s=11.0), "started at 10.5"),
    ("an attempt that goes on", cancelled_runs_stop, cancelled(ended_s=12.0), "until 12"),
    ("one that never ends", cancelled_runs_stop, cancelled(ended_s=None), "until"),
    (
        "one of a node that woke",
        cancelled_runs_stop,
        cancelled(ended_s=15.0, outages=[away("paused", 12.0)]),
        "until 15",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "a slow 202 of what is completed": (
        cancelled_runs_stop,
        replace(
            cancelled(ended_s=12.0), truth=[Completed(index=4, run_id=RUN_ID, token=1, outcome="failed", code="ok")]
        ),
    ),
    "a cancel that was kept": (cancels_are_durable, cancelled()),
    "an attempt that was killed": (cancelled_runs_stop, cancelled()),
    "one that is not effective yet": (cancelled_runs_stop, cancelled(effective=False, ended_s=12.0)),
    "a node that was stopped": (cancelled_runs_stop, cancelled(ended_s=12.5, outages=[away("paused", 12.0)])),
    "a node that was killed": (cancelled_runs_stop, cancelled(ended_s=None, outages=[away("down", 12.0)])),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_or_excused_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []
