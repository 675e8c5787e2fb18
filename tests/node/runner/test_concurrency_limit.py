"""The adaptive limit, with several nodes that call one simulated server."""

import heapq
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random

import pytest

from node.runner.concurrency_limit import WINDOW_INITIAL, ConcurrencyLimit
from tests.support.marks import slow_cases

LARGE = 100_000
SLOTS = 1792
STEP_S = 0.1
PHASES_S = (0.3, 5.9, 11.5)
"""Cluster times at which a test begins. They decide when its probes fall."""


@dataclass
class Call:
    due_s: float
    share: float
    """The fraction of the calls that precedes it."""
    sent_s: float = 0.0
    wait_s: float = 0.0
    """Its time in the server's queue."""
    work_s: float = 0.0
    is_open: bool = True
    is_timed_out: bool = False
    is_refused: bool = False

    @property
    def delay_s(self) -> float:
        return self.sent_s - self.due_s


Work = Callable[[Call, Random], float]
"""Returns the seconds that a call takes."""


@dataclass(eq=False)
class Node:
    limit: ConcurrencyLimit = field(default_factory=ConcurrencyLimit)
    waiting: deque[Call] = field(default_factory=deque)
    has_backlog: bool = False


class Network:
    """Nodes that start `skew_s` after each other, and a server that queues the calls beyond its workers."""

    def __init__(self, workers: int = LARGE, nodes: int = 3, skew_s: float = 0.01, wall_s: float = PHASES_S[0]):
        self.nodes = [Node() for _ in range(nodes)]
        self.free, self.skew_s, self.wall_s = workers, skew_s, wall_s
        self.timeout_s = 60.0
        self.refuses: Callable[[Call, Random], bool] = lambda *_: False
        self.now_s, self.rng, self.numbers = 0.0, Random(1), count()
        self.events: list[tuple[float, int, Callable[[], None]]] = []
        self.queue: deque[tuple[Node, Call]] = deque()

    def after(self, delay_s: float, action: Callable[..., None], *arguments: object) -> None:
        heapq.heappush(self.events, (self.now_s + delay_s, next(self.numbers), partial(action, *arguments)))

    def run(self, times_s: Sequence[float], work: Work | float) -> list[Call]:
        """Make a call at each of these times. The times of the returned calls count from the start of this run."""
        self.work = work if callable(work) else lambda *_: work
        self.start_s = self.now_s
        calls = [Call(due_s, number / len(times_s)) for number, due_s in enumerate(times_s)]
        for number, call in enumerate(calls):
            index = number % len(self.nodes)
            self.after(call.due_s + index * self.skew_s, self.arrive, self.nodes[index], call)
        while self.events:
            self.now_s, _, action = heapq.heappop(self.events)
            action()
        return calls

    def arrive(self, node: Node, call: Call) -> None:
        if not node.waiting:
            self.after(0, self.poll, node)
        node.waiting.append(call)

    def poll(self, node: Node) -> None:
        self.send(node)
        if node.waiting:
            self.after(STEP_S, self.poll, node)

    def send(self, node: Node) -> None:
        limit = node.limit
        if node.has_backlog or len(node.waiting) > max(limit.room(self.now_s), 0):
            node.has_backlog = True
            limit.note_backlog(self.now_s, self.now_s + self.wall_s)
        for _ in range(min(len(node.waiting), limit.room(self.now_s), SLOTS - limit.in_flight)):
            call = node.waiting.popleft()
            limit.sent(id(call), self.now_s)
            call.sent_s = self.now_s - self.start_s
            call.is_refused = self.refuses(call, self.rng)
            if call.is_refused:
                self.after(0.002, self.end, node, call, limit.dropped)
                continue
            call.work_s = self.work(call, self.rng)
            self.after(self.timeout_s, self.time_out, node, call)
            self.queue.append((node, call))
            self.serve()
        if node.has_backlog and not node.waiting:
            node.has_backlog = False
            limit.end_backlog()

    def serve(self) -> None:
        if self.free and self.queue:
            self.free -= 1
            node, call = self.queue.popleft()
            call.wait_s = self.now_s - self.start_s - call.sent_s
            self.after(call.work_s, self.answer, node, call)

    def answer(self, node: Node, call: Call) -> None:
        self.free += 1
        self.serve()
        self.end(node, call, partial(node.limit.answered, now_s=self.now_s))

    def time_out(self, node: Node, call: Call) -> None:
        call.is_timed_out = call.is_open
        self.end(node, call, node.limit.timed_out)

    def end(self, node: Node, call: Call, tell_limit: Callable[[int], None]) -> None:
        if call.is_open:
            call.is_open = False
            tell_limit(id(call))
            self.send(node)


def burst(calls: int) -> list[float]:
    return [0.0] * calls


def steady(per_s: int, seconds: int) -> list[float]:
    return [number / per_s for number in range(per_s * seconds)]


def longest_delay_s(calls: Sequence[Call]) -> float:
    return max(call.delay_s for call in calls)


def wait_s(calls: Sequence[Call], quantile: float) -> float:
    return sorted(call.wait_s for call in calls)[int(quantile * (len(calls) - 1))]


def busy_share(calls: Sequence[Call], workers: int) -> float:
    end_s = max(call.sent_s + call.wait_s + call.work_s for call in calls)
    return sum(call.work_s for call in calls) / workers / end_s


PATHS_S = (0.01, 0.05, 0.2, 1, 5)
SLOW_WORK: dict[str, Work | float] = {
    "20 s": 20,
    "3 s": 3,
    "mixed paths": lambda _, rng: rng.choice(PATHS_S),
    "uniform": lambda _, rng: rng.uniform(0.01, 5),
    "mostly slow": lambda _, rng: 0.01 if rng.random() < 0.05 else 5,
    "fast paths first": lambda call, _: PATHS_S[int(call.share * len(PATHS_S))],
    "slow paths first": lambda call, _: PATHS_S[-1 - int(call.share * len(PATHS_S))],
    "a few fast calls first": lambda call, _: 0.01 if call.share < 0.02 else 20,
}


@pytest.mark.parametrize("name", SLOW_WORK)
def test_slow_is_not_mistaken_for_overloaded(name: str) -> None:
    network = Network()
    first, second = (longest_delay_s(network.run(burst(1000), SLOW_WORK[name])) for _ in range(2))
    assert first < 3 and second < 1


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
    """Each schedule is given as (jobs, period in seconds, seconds per call)."""
    ticks = [(at_s, work_s) for jobs, every_s, work_s in schedules for at_s in [*range(0, 120, every_s)] * jobs]
    rng = Random(1)
    ticks.sort(key=lambda tick: (tick[0], rng.random()))
    calls = Network(nodes=1).run([at_s for at_s, _ in ticks], lambda call, _: ticks[round(call.share * len(ticks))][1])
    assert longest_delay_s(calls) < 2.1


@pytest.mark.slow
def test_the_limit_grows_quickly_and_is_remembered() -> None:
    network = Network()
    assert longest_delay_s(network.run(burst(10_000), 0.2)) < 1.5
    assert longest_delay_s(network.run(burst(10_000), 0.2)) < 0.5


@pytest.mark.each_value_once
@pytest.mark.parametrize("wall_s", PHASES_S)
@pytest.mark.parametrize("nodes", [1, 3, 5])
@pytest.mark.parametrize(("workers", "work"), [(4, 0.1), (4, lambda _, rng: rng.expovariate(10)), (16, 0.3)])
def test_a_small_server_is_kept_busy_with_a_short_queue(wall_s: float, nodes: int, workers: int, work: Work) -> None:
    calls = Network(workers, nodes, wall_s=wall_s).run(burst(5000), work)
    assert busy_share(calls, workers) > 0.9
    assert wait_s(calls, 0.9) < 2


@pytest.mark.slow
@pytest.mark.each_value_once
@pytest.mark.parametrize("wall_s", PHASES_S)
@pytest.mark.parametrize("skew_s", [0.3, 1, 5])
@pytest.mark.parametrize("work", [0.1, lambda _, rng: rng.expovariate(10)])
def test_probes_correct_a_node_that_took_the_queue_of_others_for_the_base_latency(
    wall_s: float, skew_s: float, work: Work
) -> None:
    calls = Network(4, skew_s=skew_s, wall_s=wall_s).run(burst(12_000), work)
    assert busy_share(calls, 4) > 0.9
    assert wait_s(calls[8000:], 0.9) < 2


@pytest.mark.parametrize("wall_s", [PHASES_S[0], *slow_cases(*PHASES_S[1:])])
def test_a_steady_overload_waits_on_the_nodes(wall_s: float) -> None:
    calls = Network(4, wall_s=wall_s).run(steady(50, 120), 0.1)
    assert busy_share(calls, 4) > 0.9 and wait_s(calls, 0.9) < 2


def test_a_server_whose_calls_become_slower_stays_busy() -> None:
    assert busy_share(Network(64).run(burst(8000), lambda call, _: 0.1 if call.share < 0.5 else 1), 64) > 0.8


def test_a_small_server_recovers_from_timeouts() -> None:
    """Its calls take a second, so it gets too many before the first answer."""
    network = Network(4)
    network.timeout_s = 8
    calls = network.run(burst(1500), 1)
    assert not any(call.is_timed_out for call in calls[500:])


def slowing(ramp_s: float) -> Work:
    return lambda call, _: 0.05 + 7.95 * min(call.sent_s / ramp_s, 1)


@pytest.mark.each_value_once
@pytest.mark.parametrize("wall_s", PHASES_S)
@pytest.mark.parametrize(
    ("nodes", "times_s", "ramp_s"),
    [
        (3, steady(15, 125), 30),
        (1, steady(15, 125), 30),
        (3, sorted([*range(125)] * 15), 30),
        (3, steady(100, 60), 30),
        (3, steady(45, 220), 200),
        (3, steady(15, 60), 1),
    ],
    ids=["steady", "one node", "ticks", "many", "slowly", "at once"],
)
def test_calls_to_a_large_server_that_slows_down_start_within_three_times_its_latency(
    wall_s: float, nodes: int, times_s: list[float], ramp_s: float
) -> None:
    calls = Network(nodes=nodes, skew_s=0, wall_s=wall_s).run(times_s, slowing(ramp_s))
    assert max(call.delay_s / call.work_s for call in calls) < 3


@pytest.mark.parametrize("wall_s", [PHASES_S[0], *slow_cases(*PHASES_S[1:])])
def test_the_queue_of_an_earlier_burst_does_not_explain_a_slowdown(wall_s: float) -> None:
    network = Network(4, skew_s=0, wall_s=wall_s)
    network.run(burst(1000), 0.1)
    assert all(node.limit.is_small for node in network.nodes)
    network.free = LARGE
    assert max(call.delay_s / call.work_s for call in network.run(steady(15, 125), slowing(30))) < 3


@pytest.mark.each_value_once
@pytest.mark.parametrize("work_s", [0.02, 0.2, 2])
@pytest.mark.parametrize("is_in_front", [False, True])
def test_refused_calls_do_not_delay_the_others(work_s: float, is_in_front: bool) -> None:
    alone = longest_delay_s(Network().run(burst(1000), work_s))
    network = Network()
    network.refuses = lambda call, rng: (call.share if is_in_front else rng.random()) < 0.75
    assert longest_delay_s(network.run(burst(4000), work_s)) < alone + 0.5


def test_calls_that_hang_do_not_hold_up_the_others() -> None:
    network = Network()
    network.timeout_s = 3
    calls = network.run(steady(60, 60), lambda _, rng: 1000 if rng.random() < 0.9 else 0.05)
    assert longest_delay_s(calls) < 0.5


def test_a_quick_error_that_overtakes_other_calls_does_not_widen_the_window() -> None:
    limit = ConcurrencyLimit()
    for call in range(WINDOW_INITIAL):
        limit.sent(call, 0)
    limit.failed(WINDOW_INITIAL - 1, 0.001)
    assert limit.room(0.001) == 1
    for call in range(WINDOW_INITIAL - 1):
        limit.failed(call, 0.1)
    assert limit.room(0.1) > WINDOW_INITIAL


def probing() -> ConcurrencyLimit:
    """Return a limit with ten calls in flight, whose latency has risen from 0.1 s to 2 s, at the start of a probe."""
    limit = ConcurrencyLimit()
    limit.sent("quick", 0)
    limit.sent("late", 0)
    limit.answered("quick", 0.1)
    limit.answered("late", 2)
    for call in range(WINDOW_INITIAL):
        limit.sent(call, 2)
    limit.note_backlog(3, 3)
    limit.note_backlog(4, 4)
    return limit


@pytest.mark.parametrize(("second_s", "window"), [(0.1, 4), (2, 32)])
def test_a_probe_keeps_a_reduction_only_if_it_lowered_the_latency(second_s: float, window: int) -> None:
    limit = probing()
    for call, sent_s, latency_s in (("first", 4, 2), ("second", 6, second_s)):
        assert limit.room(sent_s) == 1
        limit.sent(call, sent_s)
        limit.answered(call, sent_s + latency_s)
    assert limit.room(8) == window


def test_a_probe_outlasts_a_call_that_hangs() -> None:
    limit = probing()
    limit.sent("hangs", 4)
    assert (limit.room(5), limit.room(9)) == (0, 1)
