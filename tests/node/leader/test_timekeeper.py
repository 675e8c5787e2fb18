"""The cluster's time on three members that exchange clock readings and share a real state machine."""

from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from node.leader.timekeeper import Timekeeper
from node.session.clock_skew import CLOCK_EVERY_MS, TRUSTED_MS, ClockSkews
from node.worker.clock import MemberClock
from statemachine.model.timekeeping import ClockJump
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import Driver, scratch_driver

MEMBERS = ("n1", "n2", "n3")
NOW_MS = 1_796_004_000_000
HOLD_S = 300
HOUR, YEAR = 3_600_000, 365 * 24 * 3_600_000
JUMPS_MS = [sign * by_ms for by_ms in (20_000, HOUR, YEAR) for sign in (1, -1)]


@dataclass
class MachineClock:
    cluster: Cluster
    off_ms: int = 0
    frozen_ms: int = 0
    """Time that the monotonic clock has missed."""

    def wall_ms(self) -> int:
        return self.cluster.true_ms + self.off_ms

    def boottime(self) -> float:
        return (self.cluster.true_ms - NOW_MS - self.frozen_ms) / 1000

    monotonic = boottime


class Cluster:
    def __init__(self, driver: Driver) -> None:
        self.driver, self.true_ms, self.leader, self.entries = driver, NOW_MS, "n1", 0
        self.clocks = {node: MachineClock(self) for node in (*MEMBERS, "worker")}
        self.worker = MemberClock(self.clocks["worker"])
        self.skews: dict[str, ClockSkews] = {}
        self.keepers: dict[str, Timekeeper] = {}
        for node in MEMBERS:
            driver.open(node, now_ms=NOW_MS)
        self.start(*MEMBERS)
        self.run(3)

    def start(self, *nodes: str) -> None:
        for node in nodes:
            self.skews[node] = ClockSkews(self.clocks[node], node)
            self.keepers[node] = Timekeeper(self.skews[node], hold_s=HOLD_S)

    def set_clocks(self, off_ms: int, *nodes: str) -> None:
        for node in nodes or self.clocks:
            self.clocks[node].off_ms = off_ms

    def run(self, seconds: int, *, off_ms: int | None = None) -> None:
        """Let time pass. With `off_ms`, assert each second that every node's time is that far from the true time."""
        for _ in range(seconds):
            self.true_ms += 1000
            if off_ms is not None:
                self.assert_time(off_ms)
            self._step()

    def _step(self) -> None:
        for node in self.skews.keys() - {self.leader}:
            self.keepers[node].step_down()
        self._observe_state()
        for sender, reading in [(node, skews.reading()) for node, skews in self.skews.items()]:
            for skews in self.skews.values():
                skews.observe(sender, reading)
        with self.driver.read_view() as view:
            command = self.keepers[self.leader].step(self.clocks[self.leader].boottime(), view, MEMBERS)
        if command is not None:
            self.entries += 1
            self.apply(command)
        self.worker.observe(self.skews[self.leader].time_ms(), 0.0)

    def apply(self, command: c.Command) -> None:
        assert self.driver.apply(command, node=self.leader).reply.code == "ok"
        self._observe_state()

    def _observe_state(self) -> None:
        with self.driver.read_view() as view:
            for skews in self.skews.values():
                skews.observe_cluster_clock(view.clock_ms(), view.timekeeping())

    def assert_time(self, off_ms: int) -> None:
        times_ms = [self.worker.wall_ms(), *(skews.time_ms() for skews in self.skews.values())]
        assert [abs(at_ms - self.true_ms - off_ms) <= TRUSTED_MS for at_ms in times_ms] == [True] * len(times_ms)
        with self.driver.read_view() as view:
            assert -TRUSTED_MS <= self.true_ms + off_ms - view.clock_ms() <= CLOCK_EVERY_MS + TRUSTED_MS

    @property
    def jump(self) -> ClockJump | None:
        with self.driver.read_view() as view:
            return view.clock_jump()


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with scratch_driver() as driver:
        yield Cluster(driver)


def test_idle_cluster_logs_its_time_every_eight_seconds(cluster: Cluster) -> None:
    cluster.entries = 0
    cluster.run(80, off_ms=0)
    assert cluster.entries == 10


@pytest.mark.each_value_once
@pytest.mark.parametrize("nodes", [(), ("n1", "n2"), ("n2", "n3")], ids=["all", "with leader", "followers"])
@pytest.mark.parametrize("by_ms", JUMPS_MS)
def test_short_jump_raises_an_alarm_and_moves_nothing(cluster: Cluster, by_ms: int, nodes: tuple[str, ...]) -> None:
    cluster.set_clocks(by_ms, *nodes)
    cluster.run(12, off_ms=0)
    assert cluster.jump.offset_ms == by_ms
    cluster.set_clocks(0)
    cluster.run(HOLD_S + 5 if by_ms == HOUR else 2, off_ms=0)
    assert cluster.jump is None


def test_staggered_jumps_of_different_sizes_are_not_accepted(cluster: Cluster) -> None:
    for node, by_ms in zip(MEMBERS, (HOUR, -HOUR, YEAR), strict=True):
        cluster.set_clocks(by_ms, node)
        cluster.run(5, off_ms=0)
    cluster.run(HOLD_S + 5, off_ms=0)
    assert cluster.jump is not None


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
@pytest.mark.parametrize("by_ms", [3000, -10_000, YEAR])
def test_one_wrong_clock_never_moves_the_cluster(cluster: Cluster, node: str, by_ms: int) -> None:
    cluster.set_clocks(by_ms, node)
    cluster.run(20, off_ms=0)
    del cluster.skews["n3"]
    cluster.run(HOLD_S + 5, off_ms=0)
    assert cluster.jump is None


@pytest.mark.parametrize("by_ms", [1500, -1500, 10_000, -10_000])
def test_small_step_is_followed_without_an_alarm(cluster: Cluster, by_ms: int) -> None:
    cluster.set_clocks(by_ms)
    cluster.run(2)
    cluster.run(20, off_ms=by_ms)
    assert cluster.jump is None


@pytest.mark.parametrize("by_ms", [HOUR, -HOUR])
def test_lasting_jump_is_accepted_on_time_despite_restarts_and_elections(cluster: Cluster, by_ms: int) -> None:
    cluster.set_clocks(by_ms)
    cluster.run(90, off_ms=0)
    for leader, restarted in (("n2", ("n1",)), ("n3", ("n3",)), ("n1", MEMBERS)):
        cluster.leader = leader
        cluster.start(*restarted)
        cluster.run(2)
        cluster.run(68, off_ms=0)
    assert cluster.jump is not None
    cluster.run(1)
    cluster.run(10, off_ms=by_ms)
    assert cluster.jump is None


def test_leader_that_restarts_at_the_jump_takes_the_time_of_the_others(cluster: Cluster) -> None:
    cluster.set_clocks(YEAR)
    cluster.start("n1")
    cluster.run(1)
    cluster.run(10, off_ms=0)


@pytest.mark.parametrize("off_ms", [HOUR, 0], ids=["jumped", "corrected"])
def test_member_that_starts_during_the_alarm_has_the_time_before_it_hears_the_leader(
    cluster: Cluster, off_ms: int
) -> None:
    cluster.set_clocks(HOUR)
    cluster.run(30)
    cluster.set_clocks(off_ms, "n2")
    cluster.start("n2")
    with cluster.driver.read_view() as view:
        cluster.skews["n2"].observe_cluster_clock(None, view.timekeeping())
    cluster.assert_time(0)


def test_second_jump_starts_the_wait_again(cluster: Cluster) -> None:
    for by_ms in (HOUR, YEAR):
        cluster.set_clocks(by_ms)
        cluster.run(HOLD_S - 10, off_ms=0)


def test_accepted_jump_forward_is_undone_as_soon_as_the_clocks_return(cluster: Cluster) -> None:
    cluster.set_clocks(YEAR)
    cluster.run(2)
    cluster.apply(c.AcceptClock(now_ms=cluster.true_ms))
    cluster.run(1)
    cluster.run(10, off_ms=YEAR)
    cluster.set_clocks(0)
    cluster.run(1)
    cluster.run(10, off_ms=0)
    cluster.set_clocks(YEAR)
    cluster.run(10, off_ms=0)


@pytest.mark.parametrize("wrong_ms", [0, YEAR, -YEAR])
@pytest.mark.parametrize("back", [MEMBERS, MEMBERS[:2]], ids=["all", "majority"])
def test_long_outage_resumes_unattended_despite_one_wrong_clock(
    cluster: Cluster, wrong_ms: int, back: tuple[str, ...]
) -> None:
    cluster.skews.clear()
    cluster.true_ms += 24 * HOUR
    cluster.set_clocks(wrong_ms, "n1")
    cluster.start(*back)
    cluster.run(5)
    cluster.run(10, off_ms=0)
    assert cluster.jump is None


@pytest.mark.each_value_once
@pytest.mark.parametrize("leader", ["n1", "n2"])
@pytest.mark.parametrize("remedy", ["correct the clock", "start the third member"])
@pytest.mark.parametrize(("outage_ms", "wrong_ms"), [(8000, -20_000), (60_000, -20_000), (24 * HOUR, -HOUR)])
def test_estimate_from_a_slow_clock_yields_to_the_first_majority(
    cluster: Cluster, outage_ms: int, wrong_ms: int, remedy: str, leader: str
) -> None:
    cluster.skews.clear()
    cluster.true_ms += outage_ms
    cluster.set_clocks(wrong_ms, "n1")
    cluster.start("n1", "n2")
    cluster.run(10)
    cluster.leader = leader
    cluster.run(2)
    if remedy == "correct the clock":
        cluster.set_clocks(0)
    else:
        cluster.start("n3")
    cluster.run(2)
    cluster.run(10, off_ms=0)
    assert cluster.jump is None


@pytest.mark.parametrize(("back", "by_ms"), [(MEMBERS, HOUR), (MEMBERS[:2], YEAR)], ids=["settled", "other time"])
def test_jump_after_an_outage_with_a_fast_clock_is_held(cluster: Cluster, back: tuple[str, ...], by_ms: int) -> None:
    cluster.skews.clear()
    cluster.set_clocks(HOUR, "n1")
    cluster.start(*back)
    cluster.run(5)
    cluster.set_clocks(by_ms)
    cluster.run(10, off_ms=0)
    assert cluster.jump.offset_ms == by_ms


def test_start_with_all_clocks_behind_keeps_the_stored_time(cluster: Cluster) -> None:
    with cluster.driver.read_view() as view:
        cluster.true_ms = view.clock_ms() - 1000
    cluster.set_clocks(-YEAR)
    cluster.start(*MEMBERS)
    cluster.run(2)
    cluster.run(10, off_ms=0)
    assert cluster.jump.offset_ms == -YEAR


def test_member_whose_machine_was_paused_does_not_set_the_time_back_as_leader(cluster: Cluster) -> None:
    paused = cluster.skews.pop("n3")
    cluster.run(60)
    cluster.clocks["n3"].frozen_ms, cluster.skews["n3"], cluster.leader = 60_000, paused, "n3"
    cluster.run(1)
    cluster.run(10, off_ms=0)
    assert cluster.jump is None
