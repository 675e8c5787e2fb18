"""A team's queue of due ticks at its limit."""

from __future__ import annotations

import pytest

from node.scheduling.due_queue import DueQueue
from statemachine.queries.read_view import DueTick


@pytest.mark.parametrize(
    ("tick", "order", "has_overflowed"),
    [
        (DueTick(9, 0, "C", 1, "t"), "CA", True),
        (DueTick(10, 0, "C", 1, "t"), "AB", True),
        (DueTick(11, 0, "C", 1, "t"), "AB", True),
        (DueTick(10, 1, "A", 1, "t"), "AB", False),
        (DueTick(11, 0, "C", 1, "u"), "ABC", False),
    ],
)
def test_a_full_queue_takes_only_an_earlier_tick(
    monkeypatch: pytest.MonkeyPatch, tick: DueTick, order: str, has_overflowed: bool
) -> None:
    monkeypatch.setattr("node.scheduling.due_queue.TEAM_TICKS_MAX", 2)
    queue = DueQueue[DueTick]()
    for one in DueTick(10, 0, "B", 1, "t"), DueTick(10, 1, "A", 1, "t"), tick:
        queue.add(one)
    assert ("".join(queue.pop().job_id for _ in range(len(queue))), queue.has_overflowed) == (order, has_overflowed)
