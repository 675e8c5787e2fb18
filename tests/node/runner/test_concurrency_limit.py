"""The adaptive limit, with several nodes that call one simulated server."""

from __future__ import annotations

import heapq
import random
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count

import pytest

from node.runner.concurrency_limit import WINDOW_INITIAL, ConcurrencyLimit

LARGE = 100_000
SLOTS = 1792
Work = Callable[[float, random.Random], float]
"""Returns the seconds that a call takes, given the fraction of the burst that precedes it."""


@dataclass
class Result:
    starts_s: list[float] = field(default_factory=list)
    waits_s: list[float] = field(default_factory=list)
    """The time that each call spent in the server's queue."""
    work_s: float = 0.0
    end_s: float = 0.0
    refused: int = 0

    def wait_s(self, quantile: float) -> float:
        return sorted(self.waits_s)[int(quantile * (len(self.waits_s) - 1))]


class Network:
    """Nodes that start `skew_s` after each other, and a server that queues or refuses the calls beyond its workers."""

    def __init__(self, workers: int, nodes: int = 3, skew_s: float = 0.01, sheds: bool = False, errors: float = 0):
        self.limits = [ConcurrencyLimit() for _ in range(nodes)]
        self.free, self.skew_s, self.sheds, self.errors = workers, skew_s, sheds, errors
        self.is_final, self.refuse_s = False, 0.002
        self.now_s, self.rng, self.numbers = 0.0, random.Random(1), count()
        self.events: list[tuple[float, int, Callable[[], None]]] = []
        self.queue: deque[tuple[ConcurrencyLimit, object, float, float]] = deque()

    def after(self, delay_s: float, action: Callable[[], None]) -> None:
        heapq.heappush(self.events, (self.now_s + delay_s, next(self.numbers), action))

    def burst(self, calls: int, work: Work | float) -> Result:
        self.work = work if callable(work) else lambda *_: work
        self.now_s = self.due_s = self.now_s + 60
        self.calls, self.result = calls, Result()
        self.left = Counter(self.limits[number % len(self.limits)] for number in range(calls))
        for number, limit in enumerate(self.limits):
            self.after(number * self.skew_s, lambda limit=limit: self.poll(limit))
        return self.run()

    def run(self) -> Result:
        while self.events:
            self.now_s, _, action = heapq.heappop(self.events)
            action()
        return self.result

    def longest_delay_s(self, schedules: list[tuple[int, int, float]]) -> float:
        """Run two minutes of schedules, given as (jobs, period in seconds, seconds per call), on the first node."""

        def add() -> None:
            self.left[limit] += 1
            if self.left[limit] == 1:
                self.after(0, lambda: self.poll(limit))

        calls = [(at_s, work_s) for jobs, every_s, work_s in schedules for at_s in [*range(0, 120, every_s)] * jobs]
        calls.sort(key=lambda call: (call[0], self.rng.random()))
        self.due_s, self.calls, self.result, self.left, limit = 0.0, len(calls), Result(), Counter(), self.limits[0]
        self.work = lambda *_: calls[len(self.result.starts_s)][1]
        for at_s, _ in calls:
            self.after(at_s, add)
        return max(start_s - at_s for start_s, (at_s, _) in zip(self.run().starts_s, calls, strict=True))

    def poll(self, limit: ConcurrencyLimit) -> None:
        self.send(limit)
        if self.left[limit]:
            self.after(0.05, lambda: self.poll(limit))

    def send(self, limit: ConcurrencyLimit) -> None:
        if self.left[limit] > limit.room("team", self.now_s):
            limit.note_backlog(self.now_s, self.now_s)
        for _ in range(min(self.left[limit], limit.room("team", self.now_s), SLOTS - limit.in_flight)):
            self.left[limit] -= 1
            limit.sent(call := object(), self.now_s)
            work_s = self.work(len(self.result.starts_s) / self.calls, self.rng)
            self.result.starts_s.append(self.now_s - self.due_s)
            if (self.sheds and not self.free) or self.rng.random() < self.errors:
                self.result.refused += 1
                self.after(self.refuse_s, lambda call=call: self.refuse(limit, call))
            else:
                self.queue.append((limit, call, self.now_s, work_s))
                self.serve()
        if not self.left[limit]:
            limit.end_backlog()

    def serve(self) -> None:
        if self.free and self.queue:
            self.free -= 1
            limit, call, sent_s, work_s = self.queue.popleft()
            self.result.waits_s.append(self.now_s - sent_s)
            self.result.work_s += work_s
            self.after(work_s, lambda: self.answer(limit, call))

    def refuse(self, limit: ConcurrencyLimit, call: object) -> None:
        limit.refused(call, "team", self.now_s, is_final=self.is_final)
        self.send(limit)

    def answer(self, limit: ConcurrencyLimit, call: object) -> None:
        self.free += 1
        self.result.end_s = self.now_s - self.due_s
        self.serve()
        limit.answered(call, self.now_s)
        self.send(limit)


PATHS_S = (0.01, 0.05, 0.2, 1, 5)
SLOW_WORK: dict[str, Work | float] = {
    "20 s": 20,
    "3 s": 3,
    "mixed paths": lambda _, rng: rng.choice(PATHS_S),
    "uniform": lambda _, rng: rng.uniform(0.01, 5),
    "mostly slow": lambda _, rng: 0.01 if rng.random() < 0.05 else 5,
    "fast paths first": lambda at, _: PATHS_S[int(at * len(PATHS_S))],
    "slow paths first": lambda at, _: PATHS_S[-1 - int(at * len(PATHS_S))],
    "a few fast calls first": lambda at, _: 0.01 if at < 0.02 else 20,
}


@pytest.mark.parametrize("name", SLOW_WORK)
def test_slow_is_not_mistaken_for_overloaded(name: str) -> None:
    network = Network(LARGE)
    assert [max(network.burst(1000, SLOW_WORK[name]).starts_s) < 1.6 for _ in range(2)] == [True, True]


@pytest.mark.parametrize(
    "schedules",
    [
        [(1, 1, 4.4), (1, 5, 3.6), (1, 20, 0.02)],
        [(1, 2, 0.13), (4, 2, 1.06), (1, 2, 2.3), (3, 1, 1.3)],
        [(5, 1, 2.2), (1, 3, 0.13), (170, 60, 0.22)],
        [(1, 3, 0.06), (1, 1, 0.24), (180, 60, 0.63), (16, 60, 1.46)],
        [(80, 20, 0.74), (3, 1, 2.8)],
        [(19, 5, 1.15), (3, 1, 0.9), (1, 15, 0.35), (1, 20, 0.09)],
        [(12, 60, 0.34), (4, 1, 3.1), (5, 60, 0.25)],
    ],
)
def test_recurring_calls_to_fast_and_slow_paths_start_on_time(schedules: list[tuple[int, int, float]]) -> None:
    assert Network(LARGE).longest_delay_s(schedules) < 2


def test_the_limit_grows_quickly_and_is_remembered() -> None:
    network = Network(LARGE)
    assert max(network.burst(10_000, 0.2).starts_s) < 1.5
    assert max(network.burst(10_000, 0.2).starts_s) < 0.5


@pytest.mark.parametrize(("nodes", "skew_s"), [(1, 0), (3, 0.01), (5, 0.01), (3, 0.3)])
@pytest.mark.parametrize(("workers", "work"), [(4, 0.1), (4, lambda _, rng: rng.expovariate(10)), (16, 0.3)])
def test_a_small_server_is_kept_busy_with_a_short_queue(nodes: int, skew_s: float, workers: int, work: Work) -> None:
    result = Network(workers, nodes, skew_s).burst(5000, work)
    assert result.end_s < 1.1 * result.work_s / workers
    assert result.wait_s(0.9) < 2


def test_a_server_whose_calls_become_slower_stays_busy() -> None:
    result = Network(64).burst(8000, lambda at, _: 0.1 if at < 0.5 else 1)
    assert result.end_s < 1.25 * result.work_s / 64


@pytest.mark.parametrize("workers", [4, 64])
def test_a_server_that_sheds_load_accepts_most_calls(workers: int) -> None:
    result = Network(workers, sheds=True).burst(3000, lambda _, rng: rng.uniform(0.09, 0.11))
    assert result.refused < 900 and result.end_s < 1.25 * result.work_s / workers


def test_refusals_that_do_not_depend_on_the_load_slow_down_little() -> None:
    assert max(Network(LARGE, errors=0.05).burst(5000, 0.2).starts_s) < 3


@pytest.mark.parametrize(("from_s", "until_s"), [(0, 1), (0.2, 3), (1, 2), (0.5, 30)])
def test_the_limit_recovers_from_an_outage_in_a_few_round_trips(from_s: float, until_s: float) -> None:
    network = Network(LARGE)
    network.after(60 + from_s, lambda: setattr(network, "errors", 1))
    network.after(60 + until_s, lambda: setattr(network, "errors", 0))
    assert network.burst(6000, 0.3).end_s < until_s + 14 * 0.3


@pytest.mark.parametrize("work_s", [1.8, 5])
@pytest.mark.parametrize(("from_s", "until_s"), [(0.5, 0.8), (0.5, 2.5), (0.5, 8)])
def test_slow_calls_recover_from_a_short_or_long_outage(from_s: float, until_s: float, work_s: float) -> None:
    network = Network(LARGE)
    network.after(60 + from_s, lambda: setattr(network, "errors", 1))
    network.after(60 + until_s, lambda: setattr(network, "errors", 0))
    assert network.burst(6000, lambda _, rng: work_s * rng.uniform(0.5, 1.5)).end_s < until_s + 6 + 4 * work_s


@pytest.mark.parametrize(("from_s", "until_s"), [(0.2, 3), (0.7, 1.8), (0.7, 2.5), (0.5, 8)])
def test_slow_calls_that_cannot_be_repeated_recover_from_an_outage_too(from_s: float, until_s: float) -> None:
    network = Network(LARGE)
    network.is_final = True
    network.after(60 + from_s, lambda: setattr(network, "errors", 1))
    network.after(60 + until_s, lambda: setattr(network, "errors", 0))
    assert network.burst(1000, 1.2).end_s < until_s + 14 * 1.2


def test_a_long_outage_loses_few_calls_that_cannot_be_repeated_and_its_end_is_noticed() -> None:
    network = Network(LARGE, errors=1)
    network.is_final = True
    network.after(60 + 60, lambda: setattr(network, "errors", 0))
    result = network.burst(1000, 0.1)
    assert result.refused < 200 and result.end_s < 60 + 4


@pytest.mark.parametrize("hangs", [0.01, 0.03, 0.1])
def test_calls_that_hang_among_answered_ones_do_not_slow_the_recovery(hangs: float) -> None:
    network = Network(LARGE, errors=1)
    network.is_final = True
    network.after(62.4, lambda: vars(network).update(errors=hangs, refuse_s=3))
    assert network.burst(5000, lambda _, rng: rng.choice((0.055, 0.2, 0.8, 1.4))).end_s < 12


def test_long_calls_from_before_an_outage_are_no_reason_to_send_more() -> None:
    network = Network(LARGE)
    network.is_final = True
    network.after(60.5, lambda: setattr(network, "errors", 1))
    network.after(68, lambda: setattr(network, "errors", 0))
    result = network.burst(1000, 20)
    assert result.refused < 200 and max(result.starts_s) < 8 + 5


@pytest.mark.parametrize("workers", [2, 4, 16, 64])
def test_a_server_that_sheds_load_loses_few_calls_that_cannot_be_repeated(workers: int) -> None:
    network = Network(workers, sheds=True)
    network.is_final = True
    assert network.burst(1500, lambda _, rng: rng.uniform(0.09, 0.11)).refused < 150


@pytest.mark.parametrize("hang_s", [3, 6, 8])
def test_a_server_that_sheds_load_and_then_hangs_gets_few_calls_that_cannot_be_repeated(hang_s: float) -> None:
    network = Network(4, sheds=True)
    network.is_final = True
    network.after(62, lambda: vars(network).update(free=0, serve=lambda: None, sheds=False))
    network.after(62 + hang_s, lambda: (vars(network).pop("serve"), vars(network).update(free=4), network.serve()))
    starts_s = network.burst(2000, 0.02).starts_s
    assert sum(2 < start_s < 2 + hang_s for start_s in starts_s) < 12 * hang_s


def test_refusals_bind_only_the_refused_team_and_an_outage_is_forgotten() -> None:
    limit = ConcurrencyLimit()
    limit.note_backlog(0, 0)
    limit.note_backlog(1, 1)
    for call in range(100):
        limit.sent(call, 1)
        limit.refused(call, "failing", 1)
    assert (limit.room("failing", 1), limit.room("failing", 2), limit.room("other", 1)) == (0, 1, WINDOW_INITIAL)
    limit.end_backlog()
    assert limit.room("failing", 2) == WINDOW_INITIAL


def capped(refusals: int) -> ConcurrencyLimit:
    """Return the limit of a destination that answers in 10 ms, after refusals that have lowered its cap from 10."""
    limit = ConcurrencyLimit()
    limit.sent("call", 0)
    limit.answered("call", 0.01)
    limit.note_backlog(0, 0)
    for _ in range(refusals):
        limit.sent("call", 0)
        limit.refused("call", "team", 0, is_final=True)
    return limit


@pytest.mark.parametrize("committing", [0, 1])
def test_an_unused_cap_grows_unless_a_batch_of_starts_may_arrive(committing: int) -> None:
    """Random seed 303854718: the cap reached 134 with 15 calls in flight, and the next batch lost most of its calls."""
    limit = capped(1)
    limit.end_backlog()
    limit.count_committing(committing)
    for call in range(200):
        limit.sent(call, 1)
        limit.answered(call, 1.01)
    assert limit.cap == WINDOW_INITIAL - 1 if committing else limit.cap > 100


@pytest.mark.parametrize("committing", [0, 1])
def test_a_refusal_without_a_backlog_counts_only_while_starts_are_committed(committing: int) -> None:
    limit = capped(1)
    limit.end_backlog()
    limit.count_committing(committing)
    limit.sent("call", 1)
    limit.refused("call", "other", 1, is_final=True)
    assert (limit.under_cap("other", 1) < WINDOW_INITIAL) == bool(committing)


def test_only_starts_that_need_a_commit_go_ahead_of_the_cap_and_they_leave_room_for_other_teams() -> None:
    limit = capped(8)
    limit.window, limit.commit_s = 40, 0.051
    assert (limit.room("team", 1), limit.room("team", 1, commits=True)) == (2, 10)
    limit.commit_s = 1
    limit.count_committing(limit.room("team", 1, commits=True))
    assert (limit.committing, limit.room("team", 1), limit.room("other", 1)) == (20, 0, 20)


def test_an_outage_is_forgotten_only_after_the_committed_starts() -> None:
    limit = capped(10)
    limit.count_committing(2)
    limit.end_backlog()
    limit.count_committing(-1)
    assert limit.under_cap("team", 5) == 1
    limit.count_committing(-1)
    assert limit.room("team", 5) == WINDOW_INITIAL


@pytest.mark.parametrize("is_final", [False, True])
def test_a_single_refusal_counts_only_if_it_loses_work(is_final: bool) -> None:
    limit = ConcurrencyLimit()
    limit.note_backlog(0, 0)
    limit.sent("call", 0)
    limit.refused("call", "team", 0, is_final=is_final)
    assert (limit.cap < WINDOW_INITIAL) is is_final


@pytest.mark.parametrize(("in_flight", "room"), [(0, 1), (1, 0), (2, WINDOW_INITIAL - 2)])
def test_the_first_call_of_a_backlog_is_measured_only_if_it_is_alone(in_flight: int, room: int) -> None:
    limit = ConcurrencyLimit()
    for call in range(in_flight):
        limit.sent(call, 0)
    limit.note_backlog(0, 0)
    assert limit.room("t", 0) == room


def test_a_large_window_does_not_delay_the_reaction_to_refusals() -> None:
    limit = ConcurrencyLimit()
    limit.window = 3000
    for call in range(64):
        limit.sent(call, 0)
    for call in range(60):
        limit.refused(call, "team", 0)
    assert limit.room("team", 0) <= 2 * WINDOW_INITIAL


def test_other_teams_single_calls_do_not_prolong_a_probe_for_ever() -> None:
    network = Network(4, nodes=1)
    network.burst(120, 0.1)
    [limit], calls = network.limits, deque[object]()
    for step in range(200):  # Two calls are always in flight, so the queue never drains.
        now_s = 1023 + step / 20
        limit.note_backlog(now_s, now_s)
        calls.append(object())
        limit.sent(calls[-1], now_s)
        if len(calls) > 2:
            limit.answered(calls.popleft(), now_s)
    assert limit.room("team", now_s)
