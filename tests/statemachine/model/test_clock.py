"""The cluster clock protects against one wrong clock in three. Several tests disable a guard to show its effect."""

from collections.abc import Callable

import pytest

from statemachine.model import clock
from statemachine.model.records import AttemptOutcome
from statemachine.protocol.commands import ExpireSession, Finish, RenewSession, RunNow, SuspectSession
from statemachine.protocol.events import RunClaimed
from statemachine.store import apply_context
from tests.support.statemachine.driver import NOW_MS, Driver, fire, open_session, put_job, skipped, tick

DUE_MS = NOW_MS + 1000
YEAR_MS = 365 * 24 * 3600 * 1000
WRONG_MS = NOW_MS + YEAR_MS


@pytest.fixture
def three(driver: Driver) -> Driver:
    """Three nodes, with n3 owning all buckets, and job A due in one second."""
    for node in ("n1", "n2", "n3"):
        driver.apply(open_session(node, 1, slots=3, ahead=3), node=node)
    driver.own_all("n3")
    driver.put("A")
    return driver


def jump(driver: Driver) -> None:
    driver.apply(RenewSession(now_ms=WRONG_MS, node="n3", incarnation=1, renewal=1), node="n3")


def skips_ticks_to_come(driver: Driver) -> bool:
    missed = tick(DUE_MS, WRONG_MS, runs=(), skips=(skipped(DUE_MS, WRONG_MS - 1000, 31_536_000),))
    return bool(driver.apply(fire(missed, now_ms=WRONG_MS, node="n3"), node="n3").reply.codes == ("ok",))


def fires_far_ahead(driver: Driver) -> bool:
    driver.put("B", first_due_ms=WRONG_MS)
    early = tick(WRONG_MS, None, job_id="B")
    return bool(driver.apply(fire(early, now_ms=WRONG_MS, node="n3"), node="n3").reply.codes == ("ok",))


def creates_a_job_that_starts_in_a_year(driver: Driver) -> bool:
    return bool(driver.apply(put_job("C", now_ms=WRONG_MS, first_due_ms=WRONG_MS), node="n3").reply.code == "ok")


def gets_a_run(driver: Driver) -> bool:
    jump(driver)
    manual_runs = [RunNow(now_ms=NOW_MS, job_id="A", nonce=f"r{number}") for number in range(9)]
    driver.apply(*manual_runs)
    with driver.read_view() as view:
        return any(True for _ in view.claims_of("n3", 1))


@pytest.mark.parametrize(
    ("has_effect", "guard"),
    [
        (skips_ticks_to_come, "statemachine.jobs.fire._is_ahead_of"),
        (fires_far_ahead, "statemachine.jobs.fire._is_ahead_of"),
        (creates_a_job_that_starts_in_a_year, "statemachine.store.apply_context.is_clock_skewed"),
        (gets_a_run, "statemachine.store.apply_context.is_clock_skewed"),
    ],
)
def test_each_guard_stops_a_skewed_node(
    three: Driver, monkeypatch: pytest.MonkeyPatch, has_effect: Callable[[Driver], bool], guard: str
) -> None:
    assert not has_effect(three)
    monkeypatch.setattr(guard, lambda *args: False)
    assert has_effect(three)


def test_a_suspect_session_gets_no_claims(three: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    three.apply(SuspectSession(now_ms=NOW_MS, node="n3", incarnation=1, renewal=0))

    def holders(letter: str) -> set[str]:
        manual_runs = [RunNow(now_ms=NOW_MS, job_id="A", nonce=f"{letter}{number}") for number in range(3)]
        return {topic for topic, _ in three.apply(*manual_runs).sent(RunClaimed)}

    assert holders("x") == {"n1", "n2"}
    monkeypatch.setattr(apply_context.NodeState, "takes_claims", property(lambda node: node.session.live))
    assert "n3" in holders("y")


def test_an_even_median_is_the_reading_nearer_to_the_previous_clock() -> None:
    for wrong_ms in (NOW_MS + YEAR_MS, 0):
        assert clock.median_ms([NOW_MS, wrong_ms], NOW_MS - 1500) == NOW_MS
        assert clock.median_ms([wrong_ms, NOW_MS, NOW_MS + 1000, NOW_MS + 2000], NOW_MS) in (NOW_MS, NOW_MS + 1000)
    assert clock.median_ms([3, 1, 2], None) == 2
    assert clock.median_ms([4, 1], None) == 1
    assert clock.median_ms([], 5) == 5


def test_without_a_majority_the_reading_nearest_to_the_previous_clock_wins() -> None:
    """One clock was corrected but has not reported since, and another went wrong, so the plain median is wrong."""
    minute_ms = 60_000
    readings_ms = [NOW_MS + minute_ms, NOW_MS + YEAR_MS, NOW_MS]
    assert clock.median_ms(readings_ms, NOW_MS - 1500) == NOW_MS
    assert clock.median_ms(readings_ms, NOW_MS - 1500, near_ms=2 * YEAR_MS) == NOW_MS + minute_ms
    assert clock.median_ms([NOW_MS + YEAR_MS, NOW_MS + YEAR_MS, NOW_MS], NOW_MS) == NOW_MS + YEAR_MS


def test_an_outlier_does_not_shift_the_median(monkeypatch: pytest.MonkeyPatch) -> None:
    """With a stale reading that is an hour off, a plain median would pick the clock that is 10 s off."""
    readings_ms = [NOW_MS + 3_600_000, NOW_MS + 10_000, NOW_MS]
    assert clock.median_ms(readings_ms, NOW_MS - 1500) == NOW_MS
    assert clock.median_ms([*readings_ms, NOW_MS, NOW_MS + 10_000], NOW_MS - 1500) == NOW_MS
    monkeypatch.setattr(clock, "_agreeing", lambda ordered_ms, near_ms: ordered_ms)
    assert clock.median_ms(readings_ms, NOW_MS - 1500) == NOW_MS + 10_000


@pytest.mark.parametrize("by_ms", [450_000, -450_000])
def test_a_jump_needs_fresh_readings_from_a_majority(three: Driver, by_ms: int) -> None:
    """Simulator seed 50: n2 reports a wrong time and is cut off, then n1 reports the same wrong time."""

    def renew(node: str, renewal: int) -> int | None:
        three.apply(RenewSession(now_ms=NOW_MS + by_ms, node=node, incarnation=1, renewal=renewal), node=node)
        with three.read_view() as view:
            return view.clock_ms()

    assert renew("n2", 1) == NOW_MS
    three.apply(SuspectSession(now_ms=NOW_MS, node="n2", incarnation=1, renewal=1))
    assert renew("n1", 1) == NOW_MS
    assert renew("n2", 2) == NOW_MS + by_ms


def test_a_reading_goes_stale_without_suspicion(three: Driver) -> None:
    """Simulator seed 50 with all faults: leader changes delay the suspicion of the silent node."""
    jump(three)
    for node in ("n1", "n2"):
        three.apply(RenewSession(now_ms=NOW_MS + 3000, node=node, incarnation=1, renewal=1), node=node)
    three.apply(RenewSession(now_ms=WRONG_MS, node="n1", incarnation=1, renewal=2), node="n1")
    assert not skips_ticks_to_come(three)
    three.apply(ExpireSession(now_ms=NOW_MS + 3000, node="n2", incarnation=1, renewal=1), node="n2")
    assert not skips_ticks_to_come(three), "the clock holds while the only correct node restarts"
    jump(three)
    assert skips_ticks_to_come(three)


def test_a_result_from_a_skewed_node_is_accepted(three: Driver) -> None:
    claims = three.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x")).sent(RunClaimed)
    [(node, claim)] = claims
    result = Finish(
        now_ms=WRONG_MS,
        run_id=claim.run_id,
        token=claim.token,
        outcome=AttemptOutcome.SUCCEEDED,
        started_ms=WRONG_MS,
        finished_ms=WRONG_MS,
    )
    assert three.apply(result, node=node).reply.code == "ok"


def test_the_clock_jumps_after_an_outage_once_a_majority_has_renewed(three: Driver) -> None:
    """All three were paused for a year; each renews before it fires."""
    missed = tick(DUE_MS, WRONG_MS, runs=(), skips=(skipped(DUE_MS, WRONG_MS - 60_000, 31_536_000),))
    verdicts = []
    for node in ("n3", "n1"):
        three.apply(RenewSession(now_ms=WRONG_MS, node=node, incarnation=1, renewal=1), node=node)
        verdicts += three.apply(fire(missed, now_ms=WRONG_MS, node="n3"), node="n3").reply.codes
    assert verdicts == ["clock_off", "ok"]


def test_a_single_node_cluster_follows_its_clock_immediately(driver: Driver) -> None:
    driver.open("n1")
    driver.apply(RenewSession(now_ms=WRONG_MS, node="n1", incarnation=1, renewal=1))
    assert driver.apply(put_job("A", now_ms=WRONG_MS, first_due_ms=WRONG_MS)).reply.code == "ok"


def left_alone(driver: Driver) -> None:
    """Expire the two correct nodes while the skewed one keeps renewing."""
    for renewal in range(1, 4):
        driver.apply(RenewSession(now_ms=WRONG_MS, node="n3", incarnation=1, renewal=renewal), node="n3")
    for node in ("n1", "n2"):
        driver.apply(ExpireSession(now_ms=WRONG_MS, node=node, incarnation=1, renewal=0), node="n3")


def test_a_skewed_node_that_is_briefly_alone_cannot_move_the_clock(
    three: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    left_alone(three)
    for renewal in (4, 5, 6):
        three.apply(RenewSession(now_ms=WRONG_MS, node="n3", incarnation=1, renewal=renewal), node="n3")
    assert not skips_ticks_to_come(three)
    monkeypatch.setattr(clock, "LEFT_ALONE_RENEWALS", 1)
    three.apply(RenewSession(now_ms=WRONG_MS, node="n3", incarnation=1, renewal=7), node="n3")
    assert skips_ticks_to_come(three)


def test_a_node_that_stays_alone_eventually_sets_the_clock(three: Driver) -> None:
    left_alone(three)
    last = 3 + clock.LEFT_ALONE_RENEWALS * clock.MEMBER_RENEWALS_FACTOR
    verdicts = []
    for renewal in (last - 1, last):
        three.apply(RenewSession(now_ms=WRONG_MS, node="n3", incarnation=1, renewal=renewal), node="n3")
        verdicts.append(skips_ticks_to_come(three))
    assert verdicts == [False, True]


def test_a_returning_node_overrides_a_skewed_sole_node(three: Driver) -> None:
    left_alone(three)
    three.apply(open_session("n1", 2, slots=3, ahead=3), node="n1")
    assert not skips_ticks_to_come(three)
    three.apply(RenewSession(now_ms=WRONG_MS, node="n3", incarnation=1, renewal=99), node="n3")
    three.apply(ExpireSession(now_ms=WRONG_MS, node="n1", incarnation=2, renewal=0), node="n3")
    assert not skips_ticks_to_come(three), "the count of renewals restarts"


@pytest.mark.parametrize("by_ms", [10_000, -10_000])
def test_a_slightly_skewed_node_cannot_move_the_clock_during_a_rolling_restart(
    three: Driver, monkeypatch: pytest.MonkeyPatch, by_ms: int
) -> None:
    """Found by the simulator: once followed, such a clock stays nearer to the previous value than a correct one."""
    three.apply(RenewSession(now_ms=NOW_MS + by_ms, node="n3", incarnation=1, renewal=1), node="n3")
    for node in ("n2", "n1"):
        three.apply(ExpireSession(now_ms=NOW_MS, node=node, incarnation=1, renewal=0), node=node)

    def agreed_ms() -> int | None:
        three.apply(RenewSession(now_ms=NOW_MS + by_ms, node="n3", incarnation=1, renewal=2), node="n3")
        with three.read_view() as view:
            return view.clock_ms()

    assert agreed_ms() == NOW_MS
    monkeypatch.setattr(clock, "ALONE_SKEW_MAX_MS", clock.CLOCK_SKEW_MAX_MS)
    assert agreed_ms() == NOW_MS + by_ms


def test_a_slightly_skewed_node_cannot_move_the_clock_while_its_only_peer_is_silent(three: Driver) -> None:
    """After an outage, n2 is still down but has a session, n3 is 10 s ahead, and n1 shuts down."""
    back_ms = NOW_MS + 13_000

    def renew(node: str, now_ms: int) -> int | None:
        three.apply(RenewSession(now_ms=now_ms, node=node, incarnation=1, renewal=1), node=node)
        with three.read_view() as view:
            return view.clock_ms()

    renew("n1", back_ms)
    assert renew("n3", back_ms + 10_000) == back_ms
    three.apply(ExpireSession(now_ms=back_ms, node="n1", incarnation=1, renewal=1), node="n1")
    assert renew("n3", back_ms + 10_500) == back_ms
    assert renew("n2", back_ms + 1000) == back_ms + 1000


def test_a_peer_whose_clock_is_far_behind_does_not_hold_the_clock(three: Driver) -> None:
    three.apply(RenewSession(now_ms=NOW_MS - 60_000, node="n2", incarnation=1, renewal=1), node="n2")
    three.apply(ExpireSession(now_ms=NOW_MS, node="n3", incarnation=1, renewal=0))
    three.apply(RenewSession(now_ms=NOW_MS + 10_000, node="n1", incarnation=1, renewal=1))
    with three.read_view() as view:
        assert view.clock_ms() == NOW_MS + 10_000
