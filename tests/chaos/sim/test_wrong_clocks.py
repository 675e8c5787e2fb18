"""Wall clock jumps in an otherwise healthy simulated cluster.

A jump must not skip a tick or move a run by more than two seconds, during the jump or after its correction.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.checkers.timing import no_early_starts
from chaos.checkers.verdict import find_violations
from chaos.history.events import Claimed, History, RunChanged
from chaos.model.job import Model
from chaos.model.judge import judge
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.environment.network import NO_PROCESS
from chaos.sim.faults import FaultInjector
from chaos.sim.plan import Plan
from chaos.workload import jobs
from node.session.clock_skew import TRUSTED_MS
from statemachine.model import clock as state_clock
from statemachine.model.records import OVERDUE
from statemachine.store import apply_context

JUMP_AT_S = 12.0
JUMP_LASTS_S = 14.0
"""Duration of the jump: several session renewals and many ticks."""
YEAR_S = 365 * 24 * 3600.0
JUMPS_S = [sign * by_s for by_s in (1.0, 10.0, 60.0, 3600.0, YEAR_S) for sign in (1, -1)]
Victims = Callable[[SimulatedCluster], Sequence[str]]


def play(path: Path, monkeypatch: pytest.MonkeyPatch, jump_s: float, victims: Victims) -> History:
    plan = Plan.draw(3, nodes=3, steps=0, faults=("clock",))
    plan = replace(
        plan, clock_offset_s=0.0, drift=0.0, failing=0.0, delay_s=0.002, delay_tail_s=0.0, commit_s=0.004, ahead=20
    )
    cluster = SimulatedCluster(3, plan, path)

    def jump() -> None:
        for name in victims(cluster):
            cluster.nodes[name].clock.offset_s = jump_s

    def start(faults: FaultInjector, done: Callable[[], None]) -> None:
        cluster.loop.call_later(JUMP_AT_S, jump, context=NO_PROCESS)
        cluster.loop.call_later(JUMP_AT_S + JUMP_LASTS_S, done, context=NO_PROCESS)

    monkeypatch.setattr(FaultInjector, "start", start)
    # Runs must not wait for a quota or for a tagged node either.
    monkeypatch.setattr(jobs, "QUOTAS", (None,))
    monkeypatch.setattr(jobs, "RUN_ON", ({},))
    try:
        return cluster.run()
    finally:
        cluster.close()


def leader(cluster: SimulatedCluster) -> list[str]:
    return [name for name, node in cluster.nodes.items() if node.is_leader]


def follower(cluster: SimulatedCluster) -> list[str]:
    return [name for name, node in cluster.nodes.items() if not node.is_leader][:1]


def restarted(cluster: SimulatedCluster) -> list[str]:
    """Restart a follower, which then receives work before it has seen any peer's clock."""
    [name] = follower(cluster)
    cluster.nodes[name].crash("restarted", downtime_s=0.5)
    return [name]


def majority(cluster: SimulatedCluster) -> list[str]:
    return [*leader(cluster), *follower(cluster)]


def everyone(cluster: SimulatedCluster) -> list[str]:
    return list(cluster.nodes)


def delays_s(history: History) -> Iterator[float]:
    """Yield the true time from release to target call for each first attempt.

    A task may wait for its limit, so only an early start counts here. `find_violations` checks those waits.
    """
    claims = {(entry.run_id, entry.token): entry for entry in history.truth if isinstance(entry, Claimed)}
    for effect in history.calls:
        if effect.attempt == 1:
            claim = claims[effect.run_id, effect.token]
            delay_s = (history.wall_ms(effect.at_s) - claim.release_ms) / 1000
            yield min(delay_s, 0) if claim.is_pulled else delay_s


def skipped(history: History) -> list[RunChanged]:
    """Return the records of missed ticks."""
    changes = (entry for entry in history.truth if isinstance(entry, RunChanged))
    return [one for one in changes if (one.reason or "").startswith("misfire") and one.reason != OVERDUE]


def early_misfires(history: History) -> list[str]:
    return [one.message for one in judge(Model(history)) if "skipped (misfire" in one.message]


@pytest.mark.long
@pytest.mark.parametrize(("victims", "jump_s"), [(leader, YEAR_S), (restarted, 10.0)])
def test_clock_jump_on_one_node_does_not_move_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, victims: Victims, jump_s: float
) -> None:
    assert_jump_is_harmless(tmp_path, monkeypatch, victims, jump_s)


@pytest.mark.long
@pytest.mark.parametrize("jump_s", JUMPS_S)
@pytest.mark.parametrize("victims", [leader, follower, restarted])
def test_clock_jump_of_any_size_on_any_node_does_not_move_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, victims: Victims, jump_s: float
) -> None:
    assert_jump_is_harmless(tmp_path, monkeypatch, victims, jump_s)


def assert_jump_is_harmless(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, victims: Victims, jump_s: float) -> None:
    history = play(tmp_path, monkeypatch, jump_s, victims)
    assert find_violations(history) == []
    assert skipped(history) == []
    delays = list(delays_s(history))
    assert len(delays) > 100
    assert min(delays) >= -TRUSTED_MS / 1000
    assert max(delays) < 2.0


@pytest.mark.long
@pytest.mark.parametrize(("victims", "jump_s"), [(everyone, 3600.0), (majority, -YEAR_S)])
def test_shared_clock_jump_does_not_move_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, victims: Victims, jump_s: float
) -> None:
    assert_jump_is_harmless(tmp_path, monkeypatch, victims, jump_s)


@pytest.mark.long
def test_shared_clock_jump_that_the_leader_follows_is_caught(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.leader.timekeeper.CLOCK_SKEW_MAX_MS", 10**12)
    history = play(tmp_path, monkeypatch, 3600.0, everyone)
    assert early_misfires(history) != []
    assert list(no_early_starts(history)) != []


@pytest.mark.long
def test_clock_jump_without_skew_checks_is_caught(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node follows its own clock and the state machine trusts it, so ticks are skipped and runs start early."""
    monkeypatch.setattr("node.session.clock_skew.TRUSTED_MS", 10**15)
    for module in (state_clock, apply_context):
        monkeypatch.setattr(module, "is_clock_skewed", lambda wall_ms, clock_ms: False, raising=False)
    monkeypatch.setattr("statemachine.queries.read_view.ReadView.clock_ms", lambda view: None)
    monkeypatch.setattr("statemachine.jobs.fire._is_ahead_of", lambda clock_ms, item: False)
    history = play(tmp_path, monkeypatch, 3600.0, leader)
    assert skipped(history) != []
    assert early_misfires(history) != []
    assert list(no_early_starts(history)) != []
