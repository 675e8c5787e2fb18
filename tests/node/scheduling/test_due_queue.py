"""The order and the limit of the queue of due ticks."""

import random
from itertools import groupby, product
from math import inf

import pytest

from node.scheduling.due_queue import FEW_TICKS_MAX, TURN_COST, DueQueue, TickQueue, UrgentTicks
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


def queue_of(*ticks: tuple[int, str, str], urgent_until_ms: int = 0) -> TickQueue:
    queue = TickQueue()
    queue.urgent_until_ms = urgent_until_ms
    for due_ms, job_id, team in ticks:
        queue.add(DueTick(due_ms, 0, job_id, 1, team, 0))
    return queue


def drain(queue: TickQueue, urgent_until_ms: int, *, until_ms: float = inf, cost: float = 1) -> list[DueTick]:
    queue.urgent_until_ms = urgent_until_ms
    taken = []
    while queue.can_take(until_ms):
        taken.append(queue.take(until_ms))
        queue.charge(taken[-1].team, cost)
    return taken


@pytest.mark.parametrize(("urgent_until_ms", "order"), [(9, "ABCDE"), (20, "ACBED")])
def test_teams_take_turns_only_with_urgent_ticks(urgent_until_ms: int, order: str) -> None:
    queue = queue_of((10, "D", "big"), (10, "A", "big"), (10, "B", "big"), (20, "E", "small"), (10, "C", "small"))
    assert "".join(tick.job_id for tick in drain(queue, urgent_until_ms, cost=TURN_COST)) == order


@pytest.mark.each_value_once
@pytest.mark.parametrize("early_teams", [1, 200])
@pytest.mark.parametrize("late_teams", [1, 200])
def test_the_rest_of_a_burst_and_the_next_burst_get_half_each(late_teams: int, early_teams: int) -> None:
    late = [(10, f"{number:05}", f"team-{number % late_teams}") for number in range(1_000)]
    early = [(60_000, f"{number:05}", f"team-{number % early_teams}") for number in range(20_000)]
    taken = drain(queue_of(*early, *late), 10)
    assert sum(tick.due_ms == 10 for tick in taken[:2_000]) == 1_000
    assert sum(tick.due_ms == 10 for tick in taken[1_000:2_000]) > 300
    assert [tick.job_id for tick in taken if tick.due_ms > 10] == [job_id for _, job_id, _ in early]


def backlog(team: str, count: int, due_ms: int = 10) -> list[tuple[int, str, str]]:
    return [(due_ms, f"{team}-{number:05}", team) for number in range(count)]


def test_the_backlog_of_many_teams_keeps_its_order_on_disk() -> None:
    draw, weights = random.Random(1), [1 / rank for rank in range(1, 41)]
    teams = draw.choices([f"team-{rank}" for rank in range(40)], weights, k=8_000)
    ticks = [(draw.choice((10, 20)), f"{number:05}", team) for number, team in enumerate(teams)]
    queue = queue_of(*draw.sample(ticks, len(ticks)), urgent_until_ms=20)
    taken = [(tick.due_ms, tick.job_id, tick.team) for tick in drain(queue, 20)]
    assert taken[:7_800] == sorted(ticks)[:7_800]  # Slices shrink as the teams run out of ticks.
    assert sorted(taken) == sorted(ticks)


def test_a_team_with_few_ticks_does_not_wait_for_the_backlog_of_many_teams() -> None:
    late = [tick for number in range(50) for tick in backlog(f"team-{number}", 100)]
    queue = queue_of(*late, *backlog("small", FEW_TICKS_MAX, 20), urgent_until_ms=20)
    first = drain(queue, 20)[: TURN_COST + FEW_TICKS_MAX]
    assert sum(tick.team == "small" for tick in first) == FEW_TICKS_MAX


def test_two_large_teams_alternate_although_one_is_earlier() -> None:
    taken = drain(queue_of(*backlog("early", 1_000), *backlog("late", 300, 20), urgent_until_ms=20), 20)
    slices = [(team, len(list(ticks))) for team, ticks in groupby(tick.team for tick in taken)]
    assert slices[:4] == [("early", 2 * TURN_COST), ("late", 2 * TURN_COST)] * 2
    assert len(taken) == 1_300


def test_an_urgent_tick_does_not_release_a_held_burst() -> None:
    queue = queue_of((10, "A", "t"), (10, "B", "t"), (30, "C", "u"), (60_000, "D", "v"))
    assert "".join(tick.job_id for tick in drain(queue, 10, until_ms=50)) == "ACB"
    assert len(queue) == 1


def test_a_queue_that_one_team_has_filled_takes_the_tick_of_another(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.scheduling.due_queue.TEAM_TICKS_MAX", 2)
    ticks = [*((10, job_id, "big") for job_id in "ABCDEF"), (11, "S", "small")]
    queue = queue_of(*ticks, *ticks)
    assert (len(queue), queue.urgent.has_overflowed) == (5, True)
    assert "S" in [tick.job_id for tick in drain(queue, 11, cost=TURN_COST)[:2]]


@pytest.mark.parametrize("queued_ms", [0, 100_000])
def test_late_ticks_give_way_but_are_not_starved(queued_ms: int) -> None:
    queue = TickQueue()
    queue.urgent_until_ms = 100_000
    queue.urgent.advance(queued_ms)
    for due_ms, number in product((10, 100_000), range(70)):
        queue.add(DueTick(due_ms, 0, f"{due_ms}-{number}", 1, "t", 0))
    queue.urgent.advance(100_000)
    is_late = [tick.due_ms == 10 for tick in drain(queue, 100_000)]
    assert (sum(is_late[:80]), is_late[80:]) == (10, [True] * 60)


def test_a_burst_becomes_late_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.scheduling.due_queue.SORTED_MAX", 40)
    queue = UrgentTicks()
    for team, number in product("ab", range(50)):
        queue.add(DueTick(10, 0, f"{number:02}{team}", 1, team, 0))
    queue.hold_late(is_held=True)
    has_punctual = []
    for _ in range(3):
        queue.advance(100_000)
        has_punctual.append(queue.can_pop())
    assert (has_punctual, len(queue)) == ([True, True, False], 100)
