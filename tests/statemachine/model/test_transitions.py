"""Properties of the transition table, and its diagram."""

from pathlib import Path

import pytest

from statemachine.model import transitions
from statemachine.model.records import FINAL_STATES, Run, RunKind, RunState
from statemachine.model.transitions import INITIAL_STATES, TRANSITIONS, WAITS_AFTER, Transition
from statemachine.runs.lifecycle import allows, change, create
from statemachine.store.apply_context import ApplyContext
from tests.support.statemachine.driver import Driver

DESIGN = Path(transitions.__file__).parents[1] / "DESIGN.md"


def a_run(state: RunState, **fields: object) -> Run:
    usual = {
        "run_id": "000000001388-A",
        "job_id": "A",
        "job_version": 1,
        "team": "t",
        "kind": RunKind.SCHEDULED,
        "due_ms": 5000,
        "release_ms": 5000,
        "priority": 5,
        "created_ms": 1,
        "retry_at_ms": 6000,
        "reason": "misfire",
        "node": "n1",
        "session": 1,
    }
    waits_for = next(WAITS_AFTER[move] for (_, move), end in TRANSITIONS.items() if end is state)
    return Run(state=state, waits_for=waits_for, lane=bytes((4, 0)), **(usual | fields))  # type: ignore[arg-type]


def diagram() -> str:
    """Return the table as a Mermaid state diagram."""
    initial = [f"    [*] --> {state}" for state in INITIAL_STATES]
    moves = [f"    {state} --> {end}: {move}" for (state, move), end in TRANSITIONS.items()]
    ends = [
        f"    {state} --> [*]" for state in (RunState.SUCCEEDED, RunState.DEAD, RunState.CANCELLED, RunState.SKIPPED)
    ]
    return "\n".join(["stateDiagram-v2", *initial, *moves, *ends])


def test_the_design_page_shows_the_table() -> None:
    assert f"```mermaid\n{diagram()}\n```" in DESIGN.read_text(), "paste diagram() into DESIGN.md"


def test_every_state_is_reachable_and_can_reach_a_terminal_state() -> None:
    reached = set(INITIAL_STATES)
    while grown := {end for (state, _), end in TRANSITIONS.items() if state in reached} - reached:
        reached |= grown
    assert reached == set(RunState)
    ending = set(FINAL_STATES)
    while grown := {state for (state, _), end in TRANSITIONS.items() if end in ending} - ending:
        ending |= grown
    assert ending == set(RunState)


def test_only_rearm_and_redrive_leave_a_terminal_state() -> None:
    left = {(state, move) for state, move in TRANSITIONS if state in FINAL_STATES}
    assert left == {
        (RunState.SKIPPED, Transition.REARM),
        (RunState.DEAD, Transition.REDRIVE),
        (RunState.DEAD, Transition.FAN_OUT),  # the redrive of a parent
    }


def test_a_claimed_run_can_end_like_a_running_one() -> None:
    """Short runs never report `running`."""
    ends = {state: {} for state in (RunState.CLAIMED, RunState.RUNNING)}
    for (state, move), end in TRANSITIONS.items():
        if state in ends and end is not RunState.RUNNING:
            ends[state][move] = end
    assert ends[RunState.RUNNING].items() <= ends[RunState.CLAIMED].items()
    assert set(ends[RunState.CLAIMED]) - set(ends[RunState.RUNNING]) == {
        Transition.WITHDRAW,
        Transition.REARM,
    }


@pytest.mark.parametrize("state", RunState)
def test_a_transition_missing_from_the_table_is_illegal(driver: Driver, state: RunState) -> None:
    run = a_run(state)
    for move in Transition:
        assert allows(run, move) == ((state, move) in TRANSITIONS), move
        if not allows(run, move):
            with driver.machine.begin() as transaction, pytest.raises(AssertionError, match=state.value):
                change(ApplyContext(transaction, transaction.tables, "n1"), run, move)


@pytest.mark.parametrize("state", sorted(set(RunState) - set(INITIAL_STATES)))
def test_a_run_can_be_created_only_in_an_initial_state(driver: Driver, state: RunState) -> None:
    with driver.machine.begin() as transaction, pytest.raises(AssertionError):
        create(ApplyContext(transaction, transaction.tables, "n1"), a_run(state))


@pytest.mark.parametrize("state", [RunState.QUEUED, RunState.CLAIMED, RunState.SCHEDULED, RunState.RETRYING])
def test_a_transition_fails_if_the_index_row_is_missing(driver: Driver, state: RunState) -> None:
    move = next(move for (start, move), end in TRANSITIONS.items() if start is state and end is not RunState.RUNNING)
    with pytest.raises(AssertionError, match="must"), driver.machine.begin(write=True) as transaction:
        change(ApplyContext(transaction, transaction.tables, "n1"), a_run(state), move, retry_at_ms=7000)
