"""The session keeper: renewal, fencing and lapse."""

import heapq
from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.base.config import ClusterSettings
from node.session.lease import (
    BUSY_WAIT_S,
    RENEWALS_IN_FLIGHT_MAX,
    Ended,
    KillAll,
    KillUnleased,
    Open,
    Opened,
    Renew,
    Renewed,
    SessionKeeper,
    SetDraining,
    Shutdown,
)
from tests.support.marks import example_count

CLUSTER = ClusterSettings()


def opened(keeper: SessionKeeper, now_s: float, incarnation: int = 1) -> None:
    """Open a session with an immediate response."""
    (action,) = keeper.step(now_s)
    assert isinstance(action, Open)
    keeper.step(now_s, [Opened(opening=action.opening, incarnation=incarnation, code="ok")])
    assert keeper.incarnation == incarnation


def test_session_opens_immediately_and_renews_at_the_interval() -> None:
    """See apscheduler#864."""
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 100.0)
    assert keeper.step(100.0 + CLUSTER.renew_every_s - 0.01) == []
    assert keeper.step(100.0 + CLUSTER.renew_every_s) == [Renew(incarnation=1, renewal=1, draining=False)]
    assert keeper.next_step_s(101.5) == 103.0


def test_node_fences_itself_and_then_kills_its_attempts() -> None:
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 0.0)
    assert keeper.may_start(CLUSTER.fence_s - 0.01)
    assert not keeper.may_start(CLUSTER.fence_s)
    assert not any(isinstance(action, KillAll) for action in keeper.step(CLUSTER.kill_s - 0.01))
    actions = keeper.step(CLUSTER.kill_s)
    assert [action.incarnation for action in actions if isinstance(action, KillAll)] == [1]
    assert keeper.incarnation is None
    assert not keeper.may_start(0.0)


def test_member_stops_its_attempts_within_the_member_lease_but_keeps_its_session() -> None:
    keeper = SessionKeeper(CLUSTER, is_member=True)
    opened(keeper, 0.0)
    stop_s = CLUSTER.member_lease_s * (1 - CLUSTER.drift_fraction) - CLUSTER.kill_time_s
    for number in range(1, RENEWALS_IN_FLIGHT_MAX + 1):
        assert keeper.step(number * 0.5) == [Renew(incarnation=1, renewal=number, draining=False)]
    assert not keeper.may_start(CLUSTER.member_fence_s)
    assert keeper.next_step_s(2.0) == stop_s
    assert (keeper.step(stop_s), keeper.step(stop_s + 0.1)) == ([KillUnleased()], [])
    assert KillUnleased() in keeper.step(4.0, [Renewed(incarnation=1, renewal=1, code="ok")])
    assert KillUnleased() not in keeper.step(4.0, [Renewed(incarnation=1, renewal=4, code="ok")])
    assert keeper.may_start(4.0)


@pytest.mark.parametrize(("at_s", "is_log_busy"), [(31.0, False), (CLUSTER.kill_s + BUSY_WAIT_S, True)])
def test_member_stops_its_attempts_but_waits_while_the_log_is_busy(at_s: float, is_log_busy: bool) -> None:
    keeper = SessionKeeper(CLUSTER, is_member=True)
    opened(keeper, 0.0)
    keeper.step(0.5)
    assert KillUnleased() in keeper.step(30.0, [Renewed(incarnation=1, renewal=1, code=None, is_log_busy=True)])
    assert (keeper.incarnation, keeper.may_start(30.0)) == (1, False)
    keeper.step(at_s, [Renewed(incarnation=1, renewal=2, code=None, is_log_busy=is_log_busy)])
    assert keeper.incarnation is None


def test_next_session_opens_only_after_the_kill_time() -> None:
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 0.0)
    assert not any(isinstance(action, Open) for action in keeper.step(CLUSTER.kill_s))
    over_s = CLUSTER.kill_s + CLUSTER.kill_time_s
    assert keeper.next_step_s(CLUSTER.kill_s) == over_s
    assert keeper.step(over_s - 0.01) == []
    assert isinstance(keeper.step(over_s)[0], Open)


def test_lease_counts_from_the_send_of_the_renewal() -> None:
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 0.0)
    keeper.step(1.5)
    keeper.step(4.0, [Renewed(incarnation=1, renewal=1, code="ok")])
    assert keeper.may_start(1.5 + CLUSTER.fence_s - 0.01)
    assert not keeper.may_start(1.5 + CLUSTER.fence_s)


def test_response_after_a_long_pause_does_not_revive_the_session() -> None:
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 0.0)
    keeper.step(1.5)
    actions = keeper.step(31.5, [Renewed(incarnation=1, renewal=1, code="ok")])
    assert isinstance(actions[0], KillAll)
    assert keeper.incarnation is None


def test_first_lease_counts_from_the_send_of_the_open() -> None:
    keeper = SessionKeeper(CLUSTER)
    (action,) = keeper.step(0.0)
    assert isinstance(action, Open)
    keeper.step(30.0, [Opened(opening=action.opening, incarnation=4, code="ok")])
    assert not keeper.may_start(30.0) and not keeper.may_run(30.0)
    keeper.step(30.0 + CLUSTER.fence_s)
    assert keeper.incarnation is None


def test_a_renewal_restores_the_lease_of_a_slow_open() -> None:
    keeper = SessionKeeper(CLUSTER)
    (action,) = keeper.step(0.0)
    assert isinstance(action, Open)
    keeper.step(7.0, [Opened(opening=action.opening, incarnation=4, code="ok")])
    keeper.step(7.1, [Renewed(incarnation=4, renewal=1, code="ok")])
    assert keeper.may_start(7.1)


def test_rejected_renewal_or_ended_session_kills_immediately() -> None:
    for event in (Renewed(incarnation=1, renewal=1, code="unknown_session"), Ended(incarnation=1)):
        keeper = SessionKeeper(CLUSTER)
        opened(keeper, 0.0)
        keeper.step(1.5)
        assert isinstance(keeper.step(2.0, [event])[0], KillAll)


def test_events_of_an_older_incarnation_are_ignored() -> None:
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 0.0, incarnation=2)
    events = [Ended(incarnation=1), Renewed(incarnation=1, renewal=1, code="unknown_session")]
    assert keeper.step(0.1, events) == []
    assert keeper.incarnation == 2


def test_failed_open_is_retried_after_a_delay() -> None:
    keeper = SessionKeeper(CLUSTER)
    (first,) = keeper.step(0.0)
    assert isinstance(first, Open)
    assert keeper.step(1.0, [Opened(opening=first.opening, code=None)]) == []
    again = keeper.next_step_s(1.0)
    (second,) = keeper.step(again)
    assert isinstance(second, Open) and second.opening != first.opening
    rejected = Opened(opening=second.opening, incarnation=3, code="stale_incarnation")
    assert keeper.step(again, [rejected]) == []
    assert keeper.incarnation is None
    assert isinstance(keeper.step(again + 1.0)[0], Open)


def test_response_to_an_earlier_open_is_ignored() -> None:
    keeper = SessionKeeper(CLUSTER)
    (first,) = keeper.step(0.0)
    assert isinstance(first, Open)
    keeper.step(0.1, [Opened(opening=first.opening, code=None)])
    keeper.step(5.0)
    keeper.step(5.1, [Opened(opening=first.opening, incarnation=9, code="ok")])
    assert keeper.incarnation is None


def test_shutdown_is_announced_immediately_and_opens_no_new_session() -> None:
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 0.0)
    assert keeper.step(0.2, [Shutdown()]) == [Renew(incarnation=1, renewal=1, draining=True)]
    assert keeper.step(0.3) == []
    assert isinstance(keeper.step(CLUSTER.kill_s)[0], KillAll)
    assert keeper.step(CLUSTER.kill_s + 5) == []


def test_drain_and_undrain_are_announced_immediately_and_outlive_the_session() -> None:
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 0.0)
    assert keeper.step(0.2, [SetDraining(on=True)]) == [Renew(incarnation=1, renewal=1, draining=True)]
    assert keeper.step(0.3, [SetDraining(on=True)]) == []
    assert keeper.step(0.4, [SetDraining(on=False)]) == [Renew(incarnation=1, renewal=2, draining=False)]
    keeper.step(0.5, [SetDraining(on=True)])
    keeper.step(1.0, [Ended(incarnation=1)])
    [action] = keeper.step(5.0)
    assert isinstance(action, Open)
    response = Opened(opening=action.opening, incarnation=2, code="ok")
    assert keeper.step(5.1, [response]) == [Renew(incarnation=2, renewal=1, draining=True)]


def test_renewals_in_flight_are_bounded() -> None:
    keeper = SessionKeeper(ClusterSettings(session_ttl_s=60.0))
    opened(keeper, 0.0)
    sent = [action for step in range(1, 12) for action in keeper.step(step * 1.5) if isinstance(action, Renew)]
    assert len(sent) == RENEWALS_IN_FLIGHT_MAX
    keeper.step(18.0, [Renewed(incarnation=1, renewal=1, code=None)])
    assert keeper.renewal == RENEWALS_IN_FLIGHT_MAX + 1


def test_shutdown_without_a_session_schedules_no_step() -> None:
    """Simulator seed 104: shutting down without a session made the runner spin."""
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 0.0)
    keeper.step(1.0, [Ended(incarnation=1), Shutdown()])
    keeper.step(5.0)
    assert keeper.next_step_s(5.0) == float("inf")


@given(
    st.lists(
        st.tuples(
            st.floats(0.001, 4.0),
            st.sampled_from(["nothing", "open ok", "open refused", "open failed", "renew ok", "renew failed", "ended"]),
        ),
        max_size=25,
    ),
    st.integers(0, 25),
    st.booleans(),
)
def test_next_step_is_always_in_the_future(turns: list[tuple[float, str]], drain_at: int, is_member: bool) -> None:
    """Otherwise the runner would spin."""
    keeper, now_s, opening = SessionKeeper(CLUSTER, is_member=is_member), 0.0, 0
    for number, (wait_s, what) in enumerate(turns):
        now_s += wait_s
        incarnation = keeper.incarnation or 0
        events_by_name = {
            "open ok": [Opened(opening=opening, incarnation=number + 1, code="ok")],
            "open refused": [Opened(opening=opening, incarnation=number + 1, code="stale_incarnation")],
            "open failed": [Opened(opening=opening, code=None)],
            "renew ok": [Renewed(incarnation=incarnation, renewal=keeper.renewal, code="ok")],
            "renew failed": [Renewed(incarnation=incarnation, renewal=keeper.renewal, code=None)],
            "ended": [Ended(incarnation=incarnation)],
        }
        for action in keeper.step(
            now_s, [*events_by_name.get(what, []), *([Shutdown()] if number == drain_at else [])]
        ):
            opening = action.opening if isinstance(action, Open) else opening
        assert keeper.next_step_s(now_s) > now_s


# Safety: despite any delay, loss or pause, the node stops before the leader expires its session.


@dataclass
class Leader:
    """A model leader that expires the session one TTL after the last renewal, on a clock up to 1% fast."""

    seen_s: float
    drift: float
    expired: bool = False

    def may_expire(self, now_s: float) -> bool:
        return (now_s - self.seen_s) * (1 + self.drift) >= CLUSTER.session_ttl_s


@dataclass(order=True)
class Delivery:
    at_s: float
    renewal: int = field(compare=False)
    is_response: bool = field(compare=False)


delays = st.floats(0.0, 8.0)


@pytest.mark.slow
@settings(max_examples=example_count(200), deadline=None)
@given(
    steps=st.lists(st.floats(0.01, 3.0), min_size=5, max_size=30),
    there=st.lists(delays, min_size=30, max_size=30),
    back=st.lists(delays, min_size=30, max_size=30),
    lost=st.lists(st.booleans(), min_size=30, max_size=30),
    drift=st.floats(0.0, 0.01),
)
def test_no_attempt_may_start_once_the_leader_may_expire_the_session(
    steps: list[float], there: list[float], back: list[float], lost: list[bool], drift: float
) -> None:
    keeper = SessionKeeper(CLUSTER)
    opened(keeper, 0.0)
    leader = Leader(seen_s=0.0, drift=drift)
    network: list[Delivery] = []
    now_s = 0.0
    for step_s in steps:
        now_s += step_s
        responses: list[Renewed] = []
        while network and network[0].at_s <= now_s:
            delivery = heapq.heappop(network)
            if delivery.is_response:
                responses.append(Renewed(incarnation=1, renewal=delivery.renewal, code="ok"))
            elif not leader.may_expire(delivery.at_s):
                leader.seen_s = delivery.at_s
                response = Delivery(delivery.at_s + back[delivery.renewal], delivery.renewal, is_response=True)
                heapq.heappush(network, response)
        # Check before the step: `may_start` must depend on the clock alone, not on processing events.
        if leader.may_expire(now_s):
            assert not keeper.may_start(now_s)
        for action in keeper.step(now_s, responses):
            if isinstance(action, Renew) and not lost[action.renewal]:
                heapq.heappush(network, Delivery(now_s + there[action.renewal], action.renewal, is_response=False))
        if keeper.incarnation is None:
            return
        assert not (leader.may_expire(now_s) and keeper.may_start(now_s))


@pytest.mark.parametrize(
    "change",
    [
        {"kill_fraction": 1.05},
        {"fence_fraction": 0.95},
        {"renew_every_s": 2.5, "suspect_after_s": 3.0},
        {"suspect_after_s": 1.0},
        {"suspect_after_s": 7.0, "look_ahead_s": 8.0},
        {"look_ahead_s": 1.9},
        {"grant_after_stall_s": 2.5},
        {"look_ahead_s": 80.0},
    ],
)
def test_conflicting_cluster_settings_are_named_in_the_error(change: dict[str, float]) -> None:
    errors = ClusterSettings(**change).errors()  # type: ignore[arg-type]
    assert any(name in " ".join(errors) for name in change)


def test_default_cluster_settings_are_valid() -> None:
    assert CLUSTER.errors() == []


@pytest.mark.parametrize(("is_member", "fence_s"), [(True, 3 * CLUSTER.member_fence_s), (False, 3 * CLUSTER.fence_s)])
def test_lease_has_the_scale_that_its_session_recorded(is_member: bool, fence_s: float) -> None:
    keeper = SessionKeeper(CLUSTER, is_member=is_member)
    keeper.step(0.0)
    keeper.step(0.0, [Opened(opening=1, incarnation=1, code="ok", timeout_scale=3)])
    assert keeper.may_start(fence_s - 0.01)
    assert not keeper.may_start(fence_s + 0.01)
