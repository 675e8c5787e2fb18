"""Clock skew measurement and correction."""

import pytest

from node.session.clock_skew import (
    TRUSTED_MS,
    ClockSkews,
    CorrectedClock,
)
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import NoopTarget
from statemachine.model.timekeeping import ClockReading, Timekeeping
from tests.support.node.fixtures import LiveNode

EPOCH_MS = 1_796_004_000_000
MINUTE, HOUR, YEAR = 60_000, 3_600_000, 365 * 24 * 3_600_000
JUMPS_MS = [sign * by_ms for by_ms in (1000, MINUTE, HOUR, YEAR) for sign in (1, -1)]


class FakeClock:
    """A fake clock whose wall time is `off_ms` away from the true time."""

    def __init__(self) -> None:
        self.passed_ms = 0
        self.off_ms = 0

    def true_ms(self) -> int:
        return EPOCH_MS + self.passed_ms

    def wall_ms(self) -> int:
        return self.true_ms() + self.off_ms

    def boottime(self) -> float:
        return 77.0 + self.passed_ms / 1000

    monotonic = boottime


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def skews(clock: FakeClock) -> ClockSkews:
    return ClockSkews(clock, "n1")


def renew(skews: ClockSkews, clock: FakeClock, delay_ms: int = 0, **off_ms: int) -> None:
    """Send each given node's reading in turn, one second apart, with the given clock offset. n3 is the leader."""
    skews.observe_cluster_clock(clock.true_ms() - 1000, Timekeeping())
    for node, off in off_ms.items():
        clock.passed_ms += 1000
        reading = ClockReading(wall_ms=clock.true_ms() + off, time_ms=clock.true_ms(), epoch=0, leads=node == "n3")
        clock.passed_ms += delay_ms
        skews.observe(node, reading)


def test_skew_is_measured_against_the_median(clock: FakeClock, skews: ClockSkews) -> None:
    renew(skews, clock, n1=-5, n2=59_993, n3=-3)
    assert skews.skews_s(["n1", "n2", "n3"]) == {"n1": -0.002, "n2": 59.996, "n3": 0.0}


def test_skew_is_reported_only_for_live_nodes_with_renewals(clock: FakeClock, skews: ClockSkews) -> None:
    renew(skews, clock, n1=0, n2=-1_000_000)
    assert skews.skews_s(["n1", "n3"]) == {"n1": 0.0}
    assert skews.skews_s([]) == {}


# Clock correction


@pytest.mark.parametrize("jump_ms", JUMPS_MS)
def test_node_uses_the_cluster_time_when_its_clock_jumps(clock: FakeClock, skews: ClockSkews, jump_ms: int) -> None:
    """The correction applies immediately, without waiting for a renewal, and ends when the clock is fixed."""
    corrected = CorrectedClock(clock, skews)
    renew(skews, clock, n1=0, n2=0, n3=0)
    clock.off_ms = jump_ms
    followed = abs(jump_ms) <= TRUSTED_MS
    for _ in range(40):
        assert corrected.wall_ms() - clock.true_ms() == (jump_ms if followed else 0)
        renew(skews, clock, n1=jump_ms, n2=0, n3=0)
    clock.off_ms = 0
    assert corrected.wall_ms() == clock.true_ms()


@pytest.mark.parametrize("jump_ms", JUMPS_MS)
def test_another_nodes_jump_does_not_affect_a_correct_clock(clock: FakeClock, skews: ClockSkews, jump_ms: int) -> None:
    renew(skews, clock, n1=0, n2=0, n3=0)
    for _ in range(20):
        renew(skews, clock, n1=0, n2=jump_ms, n3=0)
        assert skews.time_ms() == clock.wall_ms()


def test_slow_network_is_not_mistaken_for_skew(clock: FakeClock, skews: ClockSkews) -> None:
    renew(skews, clock, 20, n1=0, n2=0, n3=0)
    renew(skews, clock, 5000, n1=0, n2=0, n3=0)
    assert skews.time_ms() == clock.wall_ms()


@pytest.mark.parametrize(("jump_ms", "behind_ms"), [(8_000, 1500), (10_000, 0), (-10_000, 1500)])
def test_replicated_clock_is_used_until_the_leader_is_heard(
    clock: FakeClock, skews: ClockSkews, jump_ms: int, behind_ms: int
) -> None:
    """A node that restarts with a wrong clock gets its first claims before the other nodes renew."""
    clock.off_ms = jump_ms
    assert skews.time_ms() == clock.wall_ms()
    skews.observe_cluster_clock(clock.true_ms() - 1500)
    assert skews.time_ms() == clock.true_ms() - behind_ms
    clock.off_ms = 0
    assert skews.time_ms() == clock.wall_ms()
    skews.observe_cluster_clock(None)
    assert skews.time_ms() == clock.wall_ms()


def test_stale_replicated_clock_sets_a_correct_clock_back_by_at_most_ten_seconds(
    clock: FakeClock, skews: ClockSkews
) -> None:
    """After a 14 s outage, the first node back gets claims, and checks their start deadlines with this time."""
    skews.observe_cluster_clock(clock.true_ms() - 14_000)
    assert skews.time_ms() == clock.true_ms() - 10_000


def test_stale_replicated_clock_is_ignored_after_an_outage(clock: FakeClock, skews: ClockSkews) -> None:
    """This is safe even if the local clock is wrong, because the session then gets no claims."""
    skews.observe_cluster_clock(clock.true_ms() - MINUTE)
    assert skews.time_ms() == clock.wall_ms()


def test_time_is_a_guess_until_the_leader_is_heard(clock: FakeClock, skews: ClockSkews) -> None:
    skews.observe_cluster_clock(clock.true_ms())
    assert not skews.knows_time()
    renew(skews, clock, n2=MINUTE, n4=MINUTE)
    assert (skews.knows_time(), skews.time_ms()) == (False, clock.true_ms())
    renew(skews, clock, n3=0)
    assert skews.knows_time()


def test_skew_is_logged_once_when_detected_and_once_when_resolved(
    clock: FakeClock, skews: ClockSkews, caplog: pytest.LogCaptureFixture
) -> None:
    for off_ms in (0, MINUTE, MINUTE, 0, 0):
        clock.off_ms = off_ms
        renew(skews, clock, n1=off_ms, n2=0, n3=0)
    detected, resolved = caplog.records
    assert (detected.levelname, detected.args, resolved.levelname) == ("ERROR", (60.0, "ahead of"), "WARNING")


class RunningClock(FakeClock):
    """A clock that advances between any two readings."""

    def wall_ms(self) -> int:
        self.passed_ms += 1
        return super().wall_ms()


def test_correct_clock_is_not_reported_when_time_passes_between_readings(caplog: pytest.LogCaptureFixture) -> None:
    """Regression test: a skew of -0.0 s was logged."""
    clock = RunningClock()
    skews = ClockSkews(clock, "n1")
    for _ in range(5):
        renew(skews, clock, n1=0, n2=0, n3=0)
    assert caplog.records == []


async def test_cluster_status_reports_skew_and_applied_index(live: LiveNode) -> None:

    def renewed() -> int | None:
        with live.read_view() as view:
            session = view.session("n1")
        return session.applied_index if session is not None and session.renewal > 0 else None

    assert await live.wait_until(renewed) > 0
    (node,) = (await live.service.cluster.status()).nodes
    assert node.skew_s == 0.0
    assert b"horae_clock_skew_seconds 0.0" in live.service.cluster.metrics_text()[0]


async def test_claim_that_is_not_due_does_not_count_as_running(live: LiveNode) -> None:
    request = JobRequest(name="later", schedule="@every 1s", target=NoopTarget())
    job_id = (await live.service.jobs.create(request)).job_id
    await live.wait_for_runs(job_id, (RunState.SUCCEEDED,), 1)

    def held_and_renewed() -> tuple[int, int] | None:
        with live.read_view() as view:
            session = view.session("n1")
        if session is None or session.renewal == 0 or session.held_ahead == 0:
            return None
        return session.running, session.held_ahead

    running, held = await live.wait_until(held_and_renewed)
    assert running == 0 < held


@pytest.mark.parametrize("jump_ms", [MINUTE, -MINUTE, YEAR])
def test_jump_before_the_leader_is_heard_does_not_move_the_time(clock: FakeClock, jump_ms: int) -> None:
    """The node has restarted and opened a session with a correct clock, so it gets claims."""
    skews = ClockSkews(clock, "n1")
    clock.passed_ms, clock.off_ms = 3000, jump_ms
    skews.observe_cluster_clock(clock.true_ms(), Timekeeping())
    assert skews.time_ms() == clock.true_ms()


@pytest.mark.parametrize("step_ms", [2600, 9000])
@pytest.mark.parametrize("is_late_too", [False, True])
def test_step_that_corrects_a_late_leader_moves_no_correct_time_ahead(
    clock: FakeClock, skews: ClockSkews, step_ms: int, is_late_too: bool
) -> None:
    now_ms = clock.true_ms()
    skews.observe_cluster_clock(now_ms, Timekeeping())
    skews.observe("n2", ClockReading(wall_ms=now_ms, time_ms=now_ms - step_ms * is_late_too, epoch=0, leads=True))
    skews.observe_cluster_clock(now_ms, Timekeeping(epoch=1, step_ms=step_ms))
    assert skews.reading().time_ms == skews.time_ms() == now_ms


# Delayed readings of the leader's time


def hear_leader(skews: ClockSkews, clock: FakeClock, late_ms: int) -> None:
    at_ms = clock.true_ms() - late_ms
    skews.observe("n3", ClockReading(wall_ms=at_ms, time_ms=at_ms, epoch=0, leads=True))


@pytest.mark.parametrize("late_ms", [5000, 7000, 16_000, HOUR])
@pytest.mark.parametrize("queued", [1, 100])
def test_readings_that_a_paused_process_delayed_do_not_set_the_time_back(
    clock: FakeClock, skews: ClockSkews, late_ms: int, queued: int
) -> None:
    renew(skews, clock, n3=0)
    clock.passed_ms += late_ms + 500 * queued
    for number in reversed(range(queued)):
        hear_leader(skews, clock, late_ms + 500 * number)
    assert skews.reading().time_ms == skews.time_ms() == clock.true_ms()


def test_an_earlier_time_is_adopted_once_the_leader_has_kept_to_it(clock: FakeClock, skews: ClockSkews) -> None:
    renew(skews, clock, n3=0)
    for _ in range(24):
        assert skews.time_ms() == clock.true_ms()
        clock.passed_ms += 500
        hear_leader(skews, clock, MINUTE)
    assert skews.time_ms() == clock.true_ms() - MINUTE
