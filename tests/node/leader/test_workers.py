"""The leader's handling of stateless workers, against the real state machine."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

import pytest

from node.base.config import ClusterSettings
from node.leader import coordinator
from node.leader.coordinator import FORGET_AFTER_S, FORGET_OBSERVED_S, SLICE_MIN, Coordinator
from statemachine.model.records import AttemptLease, RunState
from statemachine.model.workers import WorkerTotals
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.node.memory_cluster import MemoryCluster
from tests.support.statemachine.driver import NOW_MS, Driver, open_session, put_job
from tests.support.statemachine.runs import manual, run_now
from tests.support.statemachine.workers import expire, from_worker, open_worker, renew_workers, worker_token

SETTINGS = ClusterSettings()
STEP_S = 0.25


class Leader:
    """A coordinator on virtual time, whose commands are applied at once."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.coordinator = Coordinator(SETTINGS)
        self.now_s = 0.0
        self.steps: list[list[c.Command]] = []

    def run(self, seconds: float, renewing: Sequence[str] = (), step_s: float = STEP_S) -> WorkerTotals:
        for _ in range(round(seconds / step_s)):
            self.now_s += step_s
            if renewing:
                self.driver.apply(renew_workers(*renewing, renewal=len(self.steps) + 1))
            with self.driver.read_view() as view:
                actions = self.coordinator.step(self.now_s, NOW_MS, view)
            assert not any(action.is_urgent for action in actions)
            self.steps.append([action.command for action in actions])
            self.driver.apply(*self.steps[-1])
            for action in actions:
                self.coordinator.on_result(action)
        with self.driver.read_view() as view:
            return view.worker_totals()


@pytest.fixture
def leader(tmp_path: Path) -> Iterator[Leader]:
    driver = Driver(tmp_path)
    driver.apply(worker_token(), put_job())
    yield Leader(driver)
    driver.environment.close()


def test_silent_worker_is_suspected_then_expired_then_forgotten(leader: Leader) -> None:
    leader.driver.apply(open_worker("w1"), open_worker("w2"))
    assert leader.run(SETTINGS.session_ttl_s / 2, ["w2"]).available == 2
    assert leader.run(SETTINGS.session_ttl_s / 2, ["w2"])[:3] == (2, 2, 1)
    assert leader.run(STEP_S, ["w2"])[:3] == (2, 1, 1)
    assert leader.run(FORGET_AFTER_S - 10, step_s=10).known == 2
    assert leader.run(20, step_s=10).known == 1
    assert "w1" not in leader.coordinator._first_seen


@pytest.mark.parametrize(("stopped_s", "known"), [(FORGET_AFTER_S - 1, 1), (FORGET_AFTER_S, 0)])
def test_new_leader_counts_the_time_for_which_a_worker_has_been_gone(
    leader: Leader, stopped_s: float, known: int
) -> None:
    leader.driver.apply(open_worker("w1"), expire("w1", renewal=0))
    member = open_session("n1", 1, now_ms=NOW_MS + round(stopped_s * 1000), slots=1, ahead=1)
    leader.driver.apply(member)
    leader.driver.apply(expire("n1", renewal=0))
    assert leader.run(FORGET_OBSERVED_S, step_s=10).known == 1
    assert leader.run(10, step_s=10).known == known


def test_new_leader_grants_every_worker_a_full_ttl(leader: Leader) -> None:
    leader.driver.apply(open_worker("w1"))
    leader.run(SETTINGS.session_ttl_s)
    leader.coordinator.step_down()
    assert leader.run(SETTINGS.session_ttl_s).live == 1


def test_started_attempt_of_a_dead_worker_is_revoked_when_its_lease_ends(leader: Leader) -> None:
    run_id, lease = manual("A", "1"), AttemptLease(length_ms=20_000)
    leader.driver.apply(open_worker("w1"), run_now("A", "1"))
    leader.driver.apply(from_worker("w1", c.Start(now_ms=NOW_MS, run_id=run_id, token=1, started_ms=1, lease=lease)))
    assert leader.run(20).disconnected_claims == 1
    assert leader.run(STEP_S).claims == 0
    assert leader.driver.run(run_id).state is RunState.QUEUED


def test_mass_failure_is_handled_in_bounded_steps_and_spares_the_living(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator, "REVOKED_CLAIMS_MAX", 50 * coordinator.ACTION_CLAIMS)
    nodes = [f"w{number:03}" for number in range(3 * SLICE_MIN)]
    leader.driver.apply(*map(open_worker, nodes))
    assert leader.run(12, nodes[::100]).live == 4
    assert max(map(len, leader.steps)) == 50


@pytest.mark.slow
def test_leader_steps_faster_while_sessions_expire(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator, "REVOKED_CLAIMS_MAX", coordinator.ACTION_CLAIMS)  # One worker per step.
    with closing(MemoryCluster(tmp_path)) as cluster:
        cluster.run(5)
        opens = [open_worker(f"w{number:02}", now_ms=cluster.now_ms) for number in range(40)]
        for command in (worker_token(now_ms=cluster.now_ms), *opens):
            cluster.wait_for(cluster.nodes["n1"].propose(encode_command(command)))
        live = []
        for _ in range(120):
            cluster.run(STEP_S)
            live.append(cluster.read(lambda view: view.worker_totals().live))
    assert (live[0], live[-1]) == (40, 0)
    assert sum(0 < count < 40 for count in live) < 25


def test_mass_reconnect_is_handled_in_bounded_steps(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator, "REVOKED_CLAIMS_MAX", 10 * (coordinator.ACTION_CLAIMS + 1))
    nodes = [f"w{number:02}" for number in range(30)]
    leader.driver.apply(*map(open_worker, nodes), *(run_now("A", node) for node in nodes))
    leader.driver.apply(*(open_worker(node, 2) for node in nodes))
    leader.run(1)
    assert list(map(len, leader.steps)) == [10, 10, 10, 0]


def test_a_team_that_drops_many_sessions_does_not_delay_the_expiry_of_other_workers(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator, "REVOKED_CLAIMS_MAX", 4 * coordinator.ACTION_CLAIMS)
    leader.driver.apply(worker_token("A", team="a"), worker_token("V", team="v"))
    dropped = [open_worker(f"a/w{number}", token_id="A") for number in range(100)]
    leader.driver.apply(*dropped, open_worker("v/w1", token_id="V"), open_worker("w1"))
    assert leader.run(SETTINGS.session_ttl_s + 2 * STEP_S).live > 0
    with leader.driver.read_view() as view:
        assert not view.session("v/w1").live and not view.session("w1").live
    assert leader.run(30).live == 0


def test_expiries_that_wait_in_the_log_are_neither_repeated_nor_added_to(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator, "REVOKED_CLAIMS_MAX", 5 * (coordinator.ACTION_CLAIMS + 2))
    leader.driver.apply(*(open_worker(f"w{number}") for number in range(20)))
    leader.driver.apply(*(run_now("A", str(number)) for number in range(40)))
    assert leader.run(SETTINGS.session_ttl_s).claims == 40
    with leader.driver.read_view() as view:
        steps = [leader.coordinator.step(leader.now_s + STEP_S * step, NOW_MS, view) for step in range(1, 20)]
    assert sum(map(len, steps)) == 5


def test_a_team_that_replaces_many_sessions_does_not_delay_the_runs_of_other_nodes(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator, "REVOKED_CLAIMS_MAX", 10 * coordinator.ACTION_CLAIMS)
    leader.driver.apply(open_session("x1", 2, now_ms=NOW_MS, slots=1, ahead=1))
    ended = [(f"{prefix}{number:02}", 1) for prefix in ("a/w", "w") for number in range(50)] + [("x1", 1)]
    with leader.driver.read_view() as view:
        monkeypatch.setattr(type(view), "ended_sessions", lambda _: ended)
        actions = leader.coordinator.step(0, NOW_MS, view)
    assert "".join(action.key[1][0] for action in actions if action.key[0] == "expire") == "aaaaawwwwwx"
