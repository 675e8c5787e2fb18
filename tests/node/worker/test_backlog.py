"""Fair ordering of attempts that wait for a slot."""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import replace

import pytest
from msgspec.structs import replace as replaced

from node.worker.assignment import ClaimedAttempt
from node.worker.backlog import Backlog, Slots
from statemachine.model.targets import ContainerTarget
from tests.support.node.worker import claimed


def of_team(run_id: str, team: str, *, release_ms: int = 0, priority: int = 5) -> ClaimedAttempt:
    one = claimed(run_id, priority=priority)
    job = replaced(one.definition.job, team=team)
    return replace(one, claim=replaced(one.claim, release_ms=release_ms), definition=replace(one.definition, job=job))


def order(backlog: Backlog) -> list[str]:
    taken = []
    while (one := backlog.pop()) is not None:
        taken.append(one.claim.run_id)
    return taken


def test_large_backlog_of_one_team_does_not_block_another() -> None:
    """This holds even though the backlog is older."""
    backlog = Backlog(Slots(1, {}))
    for number in range(10_000):
        backlog.push(of_team(f"a{number:05}", "crowd", release_ms=number))
    backlog.push(of_team("b", "single", release_ms=20_000))
    assert backlog.pop() is not None
    assert (one := backlog.pop()) is not None and one.claim.run_id == "b"
    assert len(backlog) == 9_999


def test_teams_take_turns_and_priority_counts_within_a_team() -> None:
    backlog = Backlog(Slots(1, {}))
    for run_id, team, release_ms, priority in (
        *(("a1", "a", 1, 5), ("a2", "a", 2, 5), ("b9", "b", 9, 5)),
        *(("low", "c", 0, 1), ("high", "c", 99, 9)),
    ):
        backlog.push(of_team(run_id, team, release_ms=release_ms, priority=priority))
    assert order(backlog) == ["a1", "b9", "high", "a2", "low"]
    assert not len(backlog)


def start_all(backlog: Backlog, slots: Slots) -> list[ClaimedAttempt]:
    started = []
    while (one := backlog.pop()) is not None:
        slots.count(one, 1)
        started.append(one)
    return started


@pytest.mark.parametrize(
    ("total", "by_kind", "shares"),
    [(256, {}, [224, 16, 8, 4]), (256, {"http": 32}, [28, 2, 1, 1]), (2048, {}, [1792, 128, 64, 32])],
    ids=["slots", "kind", "default"],
)
def test_greedy_teams_leave_headroom(total: int, by_kind: dict[str, int], shares: list[int]) -> None:
    slots = Slots(total, by_kind)
    backlog = Backlog(slots)
    for team, share in zip("abcd", shares, strict=True):
        for number in range(share + 10):
            backlog.push(of_team(f"{team}{number}", team))
        assert len(start_all(backlog, slots)) == share


def test_freed_slots_converge_on_weighted_shares() -> None:
    slots = Slots(32, {})
    backlog, running = Backlog(slots), deque[ClaimedAttempt]()
    for team, weight, priority in (("first", 1, 9), ("late", 3, 0)):
        for number in range(200):
            backlog.push(replace(of_team(f"{team}{number}", team, priority=priority), weight=weight))
        running += start_all(backlog, slots)
    for _ in range(100):
        slots.count(running.popleft(), -1)
        running += start_all(backlog, slots)
    assert Counter(item.definition.job.team for item in running) == pytest.approx({"first": 7.5, "late": 22.5}, abs=0.5)


def test_target_type_without_free_slots_is_skipped() -> None:
    slots = Slots(8, {"container": 1})
    backlog = Backlog(slots)
    for run_id in ("c1", "c2"):
        backlog.push(claimed(run_id, ContainerTarget(image="x"), priority=9))
    backlog.push(claimed("h"))
    started = start_all(backlog, slots)
    assert [item.claim.run_id for item in started] == ["c1", "h"]
    slots.count(started[0], -1)
    assert order(backlog) == ["c2"]


def test_removed_attempts_leave_the_backlog() -> None:
    backlog = Backlog(Slots(1, {}))
    for run_id in ("a", "b", "c"):
        backlog.push(claimed(run_id))
    assert backlog.remove(lambda one: one.claim.run_id == "x") == []
    assert [one.claim.run_id for one in backlog.remove(lambda one: one.claim.run_id != "b")] == ["a", "c"]
    assert order(backlog) == ["b"]
