"""The deadline watch."""

from collections.abc import Iterable
from dataclasses import dataclass, field

import pytest

from node.scheduling import deadline_watch
from node.scheduling.deadline_watch import REPEAT_AFTER_S, DeadlineWatch
from statemachine.protocol.commands import Deadline

OWNED = {7}


@dataclass
class View:
    clock: int | None = 1000
    deadlines: list[tuple[int, int, str]] = field(default_factory=list)

    def clock_at_ms(self, now_ms: int) -> int | None:
        return self.clock

    def deadlines_until(self, until_ms: int) -> Iterable[tuple[int, int, str]]:
        return [due for due in sorted(self.deadlines) if due[0] <= until_ms]


def ids(proposed: list[Deadline]) -> list[str]:
    return [item.run_id for item in proposed]


def test_expired_deadlines_in_owned_buckets_are_proposed() -> None:
    watch = DeadlineWatch()
    view = View(deadlines=[(900, 7, "a"), (900, 8, "not-owned"), (1001, 7, "later")])
    assert watch.step(0.0, 5000, view, OWNED) == [Deadline(now_ms=5000, run_id="a", at_ms=900)]
    view.clock = 1001
    assert ids(watch.step(0.1, 5000, view, OWNED)) == ["later"], "the first is still in flight"


def test_nothing_is_proposed_without_a_clock_or_buckets() -> None:
    view = View(clock=None, deadlines=[(0, 7, "a")])
    assert DeadlineWatch().step(0.0, 5000, view, OWNED) == []
    view.clock = 1000
    assert DeadlineWatch().step(0.0, 5000, view, set()) == []


def test_deadline_is_proposed_again_while_it_remains_in_the_state() -> None:
    watch, view = DeadlineWatch(), View(deadlines=[(900, 7, "a")])
    [proposed] = watch.step(0.0, 5000, view, OWNED)
    watch.on_result(1.0, proposed)
    assert watch.step(1.0 + REPEAT_AFTER_S / 2, 5000, view, OWNED) == []
    assert ids(watch.step(1.0 + REPEAT_AFTER_S, 5000, view, OWNED)) == ["a"]


def test_deadlines_in_flight_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deadline_watch, "IN_FLIGHT_MAX", 2)
    watch, view = DeadlineWatch(), View(deadlines=[(900, 7, name) for name in "abc"])
    first = watch.step(0.0, 5000, view, OWNED)
    assert (ids(first), watch.step(0.0, 5000, view, OWNED)) == (["a", "b"], [])
    watch.on_result(0.0, first[0])
    assert ids(watch.step(0.1, 5000, view, OWNED)) == ["c"]
