"""Fair ordering of attempts that wait for a slot."""

from collections import Counter, deque
from copy import replace

import pytest
from msgspec.structs import replace as replaced

from node.runner.assignment import ClaimedAttempt
from node.runner.backlog import TURN_CALLS, Backlog, Slots
from node.runner.concurrency_limit import WINDOW_INITIAL
from statemachine.model.targets import ContainerTarget
from tests.support.node.runner import claimed


def of_team(run_id: str, team: str, *, release_ms: int = 0, priority: int = 5) -> ClaimedAttempt:
    one = claimed(run_id, priority=priority)
    job = replaced(one.definition.job, team=team)
    return replace(one, claim=replaced(one.claim, release_ms=release_ms), definition=replace(one.definition, job=job))


def pop(backlog: Backlog) -> ClaimedAttempt | None:
    return next(backlog.batches(1, 0, 0), [None])[0]


def order(backlog: Backlog) -> list[str]:
    taken = []
    while (one := pop(backlog)) is not None:
        taken.append(one.claim.run_id)
    return taken


def test_large_backlog_of_one_team_does_not_block_another() -> None:
    """This holds even though the backlog is older."""
    backlog = Backlog(Slots(1, {}))
    for number in range(10_000):
        backlog.push(of_team(f"a{number:05}", "crowd", release_ms=number))
    backlog.push(of_team("b", "single", release_ms=20_000))
    assert pop(backlog) is not None
    assert (one := pop(backlog)) is not None and one.claim.run_id == "b"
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


def start_all(backlog: Backlog, slots: Slots, now_s: float = 0) -> list[ClaimedAttempt]:
    started = []
    for batch in backlog.batches(len(backlog), now_s, now_s):
        slots.count(batch[0], len(batch))
        started += batch
        for one in batch:
            if one.limit is not None:
                one.limit.sent(one.key, now_s)
    return started


def push_calls(backlog: Backlog, team: str, destination: str, count: int) -> None:
    for number in range(count):
        one = of_team(f"{team}-{destination}-{number}", team)
        one.definition.destination = destination
        backlog.push(replace(one))


def test_a_full_destination_holds_no_slots_and_delays_no_other_destination_or_single_call() -> None:
    backlog = Backlog(slots := Slots(32, {}))
    push_calls(backlog, "a", "small", 1000)
    assert len(start_all(backlog, slots) + start_all(backlog, slots, 0.2)) == WINDOW_INITIAL
    push_calls(backlog, "a", "other", 1)
    push_calls(backlog, "b", "small", 5)
    assert {one.claim.run_id for one in start_all(backlog, slots, 0.2)} == {"a-other-0", "b-small-0"}


def test_teams_share_one_limit_and_take_turns() -> None:
    backlog = Backlog(slots := Slots(2048, {}))
    for team in range(100):
        push_calls(backlog, f"t{team}", "small", 10)
    running, served = deque(start_all(backlog, slots)), Counter[str]()
    for _ in range(300):
        running += start_all(backlog, slots, 0.2)
        assert len(running) <= 2 * WINDOW_INITIAL
        slots.count(one := running.popleft(), -1)
        one.limit.dropped(one.key)
        served[one.team] += 1
    assert len(served) == 100 and max(served.values()) <= 4


def test_a_team_with_a_connection_keeps_its_place_for_a_few_calls() -> None:
    backlog = Backlog(slots := Slots(2048, {}))
    for team in range(100):
        push_calls(backlog, f"t{team}", "small", 20)
    running, teams = start_all(backlog, slots), []
    for one in running[WINDOW_INITIAL:]:
        one.limit.dropped(one.key)
    one = running[0]
    for _ in range(TURN_CALLS + 1):
        teams.append(one.team)
        slots.count(one, -1)
        one.limit.dropped(one.key)
        backlog.extend_turn(one)
        [one] = start_all(backlog, slots, 0.2)
    assert teams.count(teams[0]) == TURN_CALLS


def test_only_idle_destinations_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.runner.backlog.DESTINATIONS_KEPT_MAX", 3)
    backlog = Backlog(slots := Slots(2048, {}))
    push_calls(backlog, "a", "busy", 1)
    start_all(backlog, slots)
    for number in range(20):
        push_calls(backlog, "a", f"host{number}", 1)
        backlog.remove(lambda _: True)
    assert "busy" in backlog._destinations and len(backlog._destinations) <= 4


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


@pytest.mark.parametrize("stuck", [WINDOW_INITIAL, 5 * WINDOW_INITIAL])
def test_one_teams_stuck_calls_do_not_hold_up_the_first_call_of_another(stuck: int) -> None:
    """They fill the window exactly, or were admitted before it shrank."""
    backlog = Backlog(slots := Slots(2048, {}))
    push_calls(backlog, "a", "host", stuck)
    for one in backlog.remove(lambda _: True):
        slots.count(one, 1)
        one.limit.reserved += 1
    push_calls(backlog, "b", "host", 5)
    assert [one.team for one in start_all(backlog, slots)] == ["b"]
