"""A node's status, deadlines and apply time budget."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftlog.base.interface import STUCK_COMMIT_S, Applied, Proposal, Role
from raftlog.consensus.core import Core
from tests.support.raftlog.applier import ChainApplier
from tests.support.raftlog.bench import Bench


def test_status_reports_roles_and_flags_changes(bench: Bench) -> None:
    bench.elect("n1")
    statuses = {name: node.status for name, node in bench.nodes.items()}
    assert {name: status.role for name, status in statuses.items()} == {
        "n1": Role.LEADER,
        "n2": Role.FOLLOWER,
        "n3": Role.FOLLOWER,
    }
    assert {(status.leader, status.term, status.quorum) for status in statuses.values()} == {("n1", 1, True)}
    assert not bench.step("n2").status_changed
    bench.now += bench.config.leader_fallback_s + 0.1
    ready = bench.step("n1")
    assert (ready.status_changed, ready.status.role, ready.status.quorum) == (True, Role.FOLLOWER, False)


def test_follower_has_a_quorum_while_it_hears_the_leader(bench: Bench) -> None:
    bench.elect("n1")
    bench.disconnect("n2", "n1")
    bench.disconnect("n2", "n3")
    assert bench.step("n2").status.quorum
    bench.now += bench.config.leader_fallback_s + 0.1
    assert not bench.step("n2").status.quorum


def test_commit_seconds_reports_the_last_commit_that_wrote(tmp_path: Path) -> None:
    bench = Bench(tmp_path, 1)
    bench.now += 2
    node = bench.nodes["n1"]
    commit = bench.disks["n1"].commit

    def slow_commit() -> bool:
        bench.now += 0.25
        return commit()

    node.step()
    bench.disks["n1"].commit = slow_commit  # type: ignore[method-assign]
    node.commit()
    bench.disks["n1"].commit = commit  # type: ignore[method-assign]
    for _ in range(4):
        bench.step("n1")
    bench.propose("n1", 1)
    assert bench.step("n1").status.commit_seconds < 0.25
    bench.close()


def test_idle_leaders_deadline_is_its_next_heartbeat(bench: Bench) -> None:
    bench.elect("n1")
    bench.now += 0.2
    bench.settle()
    leader, follower = bench.nodes["n1"], bench.nodes["n2"]
    assert 0 < leader.next_deadline() - bench.now <= bench.config.heartbeat_s + 0.002
    assert 0 < follower.next_deadline() - bench.now <= bench.config.tick_wait_max_s + 1e-6
    bench.now = leader.next_deadline()
    assert [message.kind for _, message in bench.step("n1").immediate] == ["append_entries"] * 2


def test_election_timer_fires_at_the_reported_deadline(bench: Bench) -> None:
    """The deadline must not be slightly early, which would cause a wasted step."""
    names = set()
    for _ in range(40):
        name = min(bench.members, key=lambda member: bench.nodes[member].next_deadline())
        bench.now = max(bench.now, bench.nodes[name].next_deadline())
        for member in bench.members:
            if bench.nodes[member].next_deadline() <= bench.now:
                if [message for _, message in bench.step(member).immediate if message.kind == "pre_vote"]:
                    names.add(member)
                assert bench.nodes[member].next_deadline() > bench.now
        if names:
            break
    assert names


def test_pending_proposal_does_not_cause_a_busy_loop(bench: Bench) -> None:
    bench.propose("n2", 1)
    bench.step("n2")
    assert bench.nodes["n2"].next_deadline() > bench.now, "there is no leader to send it to"
    bench.elect("n1")
    bench.propose("n2", 2)
    assert bench.nodes["n2"].next_deadline() <= bench.now
    bench.step("n2")
    assert bench.nodes["n2"].next_deadline() > bench.now


class Slow(ChainApplier):
    """An applier that takes 10 ms of virtual time per entry."""

    bench: Bench

    def apply(self, transaction: Any, *, index: int, proposal: Proposal | None, **hinting: Any) -> Applied:
        self.bench.now += 0.01
        return super().apply(transaction, index=index, proposal=proposal)


def test_apply_yields_to_heartbeats(tmp_path: Path, guard: Any) -> None:
    guard.remove(Core, "_apply_committed", _apply_everything)
    bench = Bench(tmp_path, make_applier=Slow, started=())
    Slow.bench = bench
    for name in bench.members:
        bench.start(name)
    bench.connect_all()
    bench.elect("n1")
    for seq in range(1, 61):
        bench.propose("n1", seq)
    bench.step("n1")
    for name in ("n2", "n3"):
        bench.deliver("n1", name)
        bench.step(name)
        bench.deliver(name, "n1")
    with guard.verdict():
        heartbeats = 0
        while bench.nodes["n1"].status.applied_index < 62:
            before = bench.now
            ready = bench.step("n1")
            assert bench.now - before <= bench.config.apply_slice_s + 0.011
            heartbeats += sum(target == "n2" for target, _ in ready.immediate)
            if ready.status.applied_index < 62:
                assert bench.nodes["n1"].next_deadline() <= bench.now, "work remains"
        assert heartbeats >= 6
    bench.close()


@pytest.mark.parametrize(("commit_s", "applied_a_step"), [(0.0, 3), (0.05, 5), (5.0, 8)])
def test_apply_budget_follows_commit_duration_up_to_a_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, commit_s: float, applied_a_step: int
) -> None:
    """A node with a slow disk must spend half its time applying, or it would never catch up."""
    bench = Bench(tmp_path, size=1, make_applier=Slow, started=())
    Slow.bench = bench
    bench.start("n1")
    bench.elect("n1")
    commit = bench.disks["n1"].commit

    def slow_commit() -> bool:
        bench.now += commit_s
        return commit()

    monkeypatch.setattr(bench.disks["n1"], "commit", slow_commit)
    for seq in range(1, 41):
        bench.propose("n1", seq)
    steps = []
    while bench.nodes["n1"].status.applied_index < 40:
        before = bench.nodes["n1"].status.applied_index
        bench.step("n1")
        steps.append(bench.nodes["n1"].status.applied_index - before)
    assert max(steps) in (applied_a_step, applied_a_step + 1)
    bench.close()


def _apply_everything(core: Core) -> None:
    while core.last_applied < core.commit_index:
        core._apply(core._journal.entry(core.last_applied + 1), b"")
        core.last_applied += 1


def test_idle_leader_halves_its_heartbeat_rate_until_it_appends(tmp_path: Path) -> None:
    bench = Bench(tmp_path, 3)
    bench.connect_all()
    leader = bench.elect("n1")

    def heartbeat_interval_s() -> float:
        bench.now += 0.25
        bench.settle()
        return leader.next_deadline() - bench.now

    bench.run(2.0)
    assert heartbeat_interval_s() == pytest.approx(0.2, abs=0.01)
    bench.propose("n1", 1)
    bench.settle()
    assert heartbeat_interval_s() == pytest.approx(0.1, abs=0.01)
    bench.close()


@pytest.mark.parametrize("request_kind", ["heartbeat", "read", "proposal"])
def test_only_a_plain_heartbeat_and_its_response_need_no_step(tmp_path: Path, request_kind: str) -> None:
    bench = Bench(tmp_path, 3)
    bench.connect_all()
    leader = bench.elect("n1")
    bench.run(2.0)
    bench.now += 0.25
    if request_kind == "read":
        leader.request_read_index(1)
    elif request_kind == "proposal":
        bench.propose("n1", 1)
    bench.step("n1")
    bench.deliver("n1", "n2")
    if request_kind == "proposal":
        assert bench.nodes["n2"].skip_step() is None
        bench.step("n2")
        assert bench.deliver("n2", "n1")
    else:
        [(_, response)] = bench.nodes["n2"].skip_step()
        assert (response.success, response.next_index) == (True, leader.status.last_index + 1)
        bench.inject("n2", "n1", response)
    assert leader.skip_step() == ([] if request_kind == "heartbeat" else None)
    bench.close()


def test_acknowledgement_of_a_committed_entry_needs_no_step(bench: Bench) -> None:
    leader = bench.elect("n1")
    bench.propose("n1", 1)
    bench.step("n1")
    for name in ("n2", "n3"):
        bench.deliver("n1", name)
        bench.step(name)
    bench.deliver("n2", "n1")
    bench.step("n1")
    assert bench.deliver("n3", "n1")
    assert leader.skip_step() == []


def test_acknowledgement_during_a_slow_commit_is_acted_on_when_it_ends(bench: Bench) -> None:
    leader = bench.elect("n1")
    bench.propose("n1", 1)
    ready = leader.step()
    for peer, message in ready.immediate:
        bench.inject("n1", peer, message)
    bench.step("n2")
    assert bench.deliver("n2", "n1")
    leader.step_during_commit()
    leader.commit()
    leader.refreshed(ready)
    assert leader.next_deadline() <= bench.now
    assert bench.step("n1").results
    assert leader.next_deadline() > bench.now


def test_read_confirmed_during_a_slow_commit_completes_when_it_ends(bench: Bench) -> None:
    bench.elect("n1")
    follower = bench.nodes["n2"]
    bench.propose("n1", 1)
    for name in ("n1", "n2", "n1"):
        for source in bench.members:
            bench.deliver(source, name)
        bench.step(name)
    follower.request_read_index(1)
    bench.step("n2")
    bench.deliver("n2", "n1")
    bench.step("n1")
    bench.deliver("n1", "n3")
    bench.step("n3")
    bench.deliver("n3", "n1")
    bench.step("n1")
    bench.deliver("n1", "n2", len(bench.links["n1", "n2"]) - 1)
    ready = follower.step()  # It applies the entry.
    assert [message.kind for message in bench.deliver("n1", "n2")] == ["barrier_result"]
    assert not follower.step_during_commit().read_states
    follower.commit()
    follower.refreshed(ready)
    assert follower.next_deadline() <= bench.now
    assert bench.step("n2").read_states


class During:
    """A reusable context that runs `work` on entry."""

    def __init__(self, work: Callable[[], None]) -> None:
        self._work = work

    def __enter__(self) -> None:
        self._work()

    def __exit__(self, *failure: object) -> None:
        pass


@pytest.mark.parametrize(
    ("apply_s", "busy", "role"),
    [(3.0, (), Role.LEADER), (STUCK_COMMIT_S + 0.2, (), Role.FOLLOWER), (STUCK_COMMIT_S + 0.2, ("n3",), Role.LEADER)],
)
def test_leader_keeps_its_followers_during_a_slow_apply_unless_it_alone_is_stuck(
    bench: Bench, apply_s: float, busy: tuple[str, ...], role: Role
) -> None:
    def serve_followers() -> None:
        for name in busy:
            bench.nodes[name].step()
        for _ in range(round(apply_s * 10)):
            bench.now += 0.1
            ready = leader.step_during_commit()
            assert not (ready.results or ready.events or ready.held), "the first entry's outputs are not durable"
            assert ready.status.has_backlog and "n1" not in ready.status.slow_disks
            for peer, message in ready.immediate:
                bench.inject("n1", peer, message)
            for name in ("n2", "n3"):
                if name in busy:
                    for _, message in bench.nodes[name].step_during_commit().immediate:
                        bench.inject(name, "n1", message)
                else:
                    bench.step(name)
                    bench.deliver(name, "n1")

    leader = bench.elect("n1")
    bench.propose("n1", 1)
    bench.propose("n1", 2)
    bench.step("n1")
    bench.deliver("n1", "n2")
    bench.step("n2")
    bench.deliver("n2", "n1")
    work = iter([lambda: None, serve_followers])
    ready = leader.step(During(lambda: next(work)()))
    leader.commit()
    assert ([result.seq for result in ready.results], ready.status.role) == ([1, 2], role)
    assert {bench.nodes[name].status.leader for name in ("n2", "n3")} == {"n1"}
