"""Tests of the linearizability search, including a comparison with brute force."""

from itertools import permutations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.checkers.linearizability import Call, linearize
from tests.support.marks import example_count

Act = tuple[str, int]
INFINITE = float("inf")


class Register:
    """A read/write register that holds an integer."""

    initial = 0

    def after(self, state: int, act: Act) -> int | None:
        kind, value = act
        if kind == "write":
            return value
        return state if state == value else None

    def is_read(self, act: Act) -> bool:
        return act[0] == "read"


def call(invoked_s: float, returned_s: float, kind: str, value: int) -> Call[Act]:
    return Call(invoked_s=invoked_s, returned_s=returned_s, act=(kind, value))


def holds(*calls: Call[Act]) -> bool:
    return linearize(calls, Register()).unexplained is None


def test_read_sees_the_last_write() -> None:
    assert holds(call(0, 1, "write", 1), call(2, 3, "read", 1))
    assert not holds(call(0, 1, "write", 1), call(2, 3, "read", 0))


def test_concurrent_calls_may_take_either_order() -> None:
    assert holds(call(0, 5, "write", 1), call(1, 2, "read", 0), call(3, 4, "read", 1))
    assert not holds(call(0, 5, "write", 1), call(1, 2, "read", 1), call(3, 4, "read", 0))


def test_calls_that_touch_are_concurrent() -> None:
    assert holds(call(0, 1, "write", 1), call(1, 2, "read", 0))


def test_indeterminate_call_may_take_effect_late_or_never() -> None:
    lost = call(0, INFINITE, "write", 7)
    assert holds(lost, call(1, 2, "read", 0), call(8, 9, "read", 7))
    assert holds(lost, call(1, 2, "read", 0), call(8, 9, "read", 0))
    assert not holds(lost, call(1, 2, "read", 7), call(8, 9, "read", 0))


def test_result_names_the_unexplained_call_and_the_possible_states() -> None:
    unexplained = call(4, 5, "read", 3)
    result = linearize([call(0, 3, "write", 1), call(0, 3, "write", 2), unexplained], Register())
    assert result.unexplained is unexplained
    assert result.states == [1, 2]


def test_search_above_its_limit_is_undecided() -> None:
    concurrent = [call(0, 3, "write", value) for value in range(1, 15)]
    result = linearize([*concurrent, call(1, 2, "read", 99)], Register(), configurations_max=1000)
    assert not result.decided
    assert result.unexplained is None


@pytest.mark.slow
def test_many_indeterminate_calls_stay_within_the_limit() -> None:
    lost = [call(0, INFINITE, "write", value) for value in range(1, 80)]
    reads = [call(value, value + 0.5, "read", value) for value in range(1, 80)]
    result = linearize([*lost, *reads, call(300, 301, "read", 1)], Register(), configurations_max=32_000)
    assert result.decided
    assert result.unexplained == call(300, 301, "read", 1)


@st.composite
def few_calls(draw: st.DrawFn) -> list[Call[Act]]:
    calls = []
    for _ in range(draw(st.integers(1, 5))):
        invoked, duration = draw(st.integers(0, 8)), draw(st.integers(1, 6))
        returned = INFINITE if draw(st.booleans()) and draw(st.booleans()) else float(invoked + duration)
        calls.append(call(invoked, returned, draw(st.sampled_from(["read", "write"])), draw(st.integers(0, 2))))
    return calls


@pytest.mark.slow
@settings(max_examples=example_count(400), deadline=None)
@given(calls=few_calls())
def test_search_agrees_with_brute_force(calls: list[Call[Act]]) -> None:
    assert holds(*calls) == any_order(calls)


def any_order(calls: list[Call[Act]]) -> bool:
    returned = {number for number, one in enumerate(calls) if one.returned_s != INFINITE}
    return any(
        is_valid_order(calls, order)
        for size in range(len(returned), len(calls) + 1)
        for order in permutations(range(len(calls)), size)
        if returned <= set(order)
    )


def is_valid_order(calls: list[Call[Act]], order: tuple[int, ...]) -> bool:
    state = 0
    for position, number in enumerate(order):
        if any(calls[later].returned_s < calls[number].invoked_s for later in order[position + 1 :]):
            return False
        after = Register().after(state, calls[number].act)
        if after is None:
            return False
        state = after
    return True
