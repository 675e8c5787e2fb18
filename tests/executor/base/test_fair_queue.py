"""Tests for the fair queue."""

import math

import pytest

from executor.base.fair_queue import FairQueue


def queue_of(items: str, quantum: float = 1) -> FairQueue[str, str]:
    """Return a queue of the words in `items`. The first letter of each is its flow."""
    queue = FairQueue[str, str](quantum)
    for item in items.split():
        queue.push(item[0], item)
    return queue


@pytest.mark.parametrize(("quantum", "order"), [(1, "a1 b1 c1 a2 c2 a3"), (2, "a1 a2 b1 c1 c2 a3")])
def test_flows_take_turns(quantum: int, order: str) -> None:
    queue = queue_of("a1 a2 a3 b1 c1 c2", quantum)
    assert queue.take(4) + queue.take(9) == order.split()
    assert not queue.flows
    with pytest.raises(IndexError):
        queue.pop()


def test_a_cost_ends_only_the_turn_of_its_own_flow() -> None:
    queue = queue_of("a1 a2 b1 b2", quantum=10)
    assert queue.pop(10) == "a1"
    queue.charge("a", math.inf)
    assert queue.pop(4) == "b1"
    queue.charge("b", 6)
    assert queue.peek() == ("a", "a2")


def test_removing_a_flow_gives_the_next_one_a_whole_turn() -> None:
    queue = queue_of("a1 a2 b1 b2 c1 d1", quantum=2)
    queue.pop()
    queue.extend("e", ())
    assert [queue.discard("a", "a2"), queue.discard("a", "a2"), queue.discard("b", "b3")] == [True, False, False]
    assert list(queue.pop_flow("d")) == ["d1"]
    assert (len(queue), list(queue.flows)) == (3, ["b", "c"])
    assert queue.take(3) == ["b1", "b2", "c1"]
