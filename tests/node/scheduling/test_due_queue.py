"""The order and the limit of the queue of due ticks."""

import pytest

from node.scheduling.due_queue import SCAN_ROWS_MAX, DueQueue, TickQueue
from statemachine.queries.due_index import DueTick


@pytest.mark.parametrize(
    ("tick", "order", "has_overflowed"),
    [
        (DueTick(9, 0, "C", 1, "t", 0), "CA", True),
        (DueTick(10, 0, "C", 1, "t", 0), "AB", True),
        (DueTick(11, 0, "C", 1, "t", 0), "AB", True),
        (DueTick(10, 1, "A", 1, "t", 0), "AB", False),
        (DueTick(11, 0, "C", 1, "u", 0), "ABC", False),
    ],
)
def test_a_full_queue_takes_only_an_earlier_tick(
    monkeypatch: pytest.MonkeyPatch, tick: DueTick, order: str, has_overflowed: bool
) -> None:
    monkeypatch.setattr("node.scheduling.due_queue.TEAM_TICKS_MAX", 2)
    queue = DueQueue[DueTick]()
    for one in DueTick(10, 0, "B", 1, "t", 0), DueTick(10, 1, "A", 1, "t", 0), tick:
        queue.add(one)
    assert ("".join(queue.pop().job_id for _ in range(len(queue))), queue.has_overflowed) == (order, has_overflowed)


def queue_of(*ticks: tuple[int, str, str]) -> TickQueue:
    queue = TickQueue()
    for due_ms, job_id, team in ticks:
        queue.add(DueTick(due_ms, 0, job_id, 1, team, 0))
    return queue


@pytest.mark.parametrize(("urgent_until_ms", "order"), [(9, "ABCDE"), (10, "ACBED")])
def test_teams_take_turns_only_when_the_earliest_tick_is_urgent(urgent_until_ms: int, order: str) -> None:
    queue = queue_of((10, "D", "big"), (10, "A", "big"), (10, "B", "big"), (20, "E", "small"), (10, "C", "small"))
    taken = ""
    while queue:
        tick = queue.take(urgent_until_ms)
        queue.charge(tick.team, float("inf"))
        taken += tick.job_id
    assert taken == order


def test_ticks_that_pass_a_backlog_are_not_kept_in_memory() -> None:
    queue = queue_of((1, "A", "stuck"))
    for due_ms in range(10, 3 * SCAN_ROWS_MAX):
        queue.add(DueTick(due_ms, 0, "B", 1, "other", 0))
        queue.charge("stuck", float("inf"))
        assert queue.take(urgent_until_ms=1).due_ms == due_ms
    assert len(queue._in_order) < 2 * SCAN_ROWS_MAX
    assert queue.take(urgent_until_ms=0).job_id == "A"
