"""The delivery of the leader's hints to its followers."""

from dataclasses import replace

import pytest

from raftlog.base.config import RaftConfig
from raftlog.transport.log_throttle import LINES_BURST_MAX
from tests.support.raftlog.applier import ChainApplier
from tests.support.raftlog.bench import Bench

ENTRIES = 12


class Hinting(ChainApplier):
    """Takes 20 ms for each entry, so that a leader needs several steps for those that one step commits."""

    bench: Bench

    def __init__(self, disk):
        super().__init__(disk)
        self.hints = []
        self.uses_hints = True

    def apply(self, transaction, *, index, proposal, hint=b"", makes_hint=False):
        applied = super().apply(transaction, index=index, proposal=proposal)
        if proposal is None:
            return applied
        self.hints.append(hint)
        self.bench.now += 0.02 * makes_hint
        return replace(
            applied, hint=b"%10d" % proposal.seq if makes_hint else b"", used_hint=self.uses_hints and bool(hint)
        )


@pytest.fixture
def make_bench(tmp_path, monkeypatch, request):
    def make(**settings):
        bench = Bench(tmp_path, config=RaftConfig(**settings), make_applier=Hinting)
        request.addfinalizer(bench.close)
        monkeypatch.setattr(Hinting, "bench", bench, raising=False)
        bench.connect_all()
        bench.elect("n1")
        for seq in range(1, ENTRIES + 1):
            bench.propose("n1", seq)
        return bench

    return make


def commit_on_leader(bench):
    bench.step("n1")
    for follower in ("n2", "n3"):
        bench.deliver("n1", follower)
        bench.step(follower)
        bench.deliver(follower, "n1")


def test_followers_do_not_apply_ahead_of_the_leaders_hints(make_bench):
    bench = make_bench()
    bench.settle()
    assert bench.appliers["n2"].hints == bench.appliers["n3"].hints == [b"%10d" % seq for seq in range(1, ENTRIES + 1)]


def test_a_follower_counts_the_hints_that_it_uses_and_warns_of_a_few_others(make_bench, caplog):
    bench = make_bench()
    bench.appliers["n3"].uses_hints = False
    bench.settle()
    assert [bench.nodes[name].status.hints_used for name in ("n1", "n2", "n3")] == [0, ENTRIES, 0]
    assert caplog.text.count("rejected the leader's hint") == LINES_BURST_MAX < ENTRIES


@pytest.mark.parametrize("limit", ["hint_bytes_max", "hints_kept_bytes_max"])
def test_a_follower_that_is_behind_gets_only_the_hints_that_fit(make_bench, limit):
    bench = make_bench(**{limit: 30})
    commit_on_leader(bench)
    for _ in range(ENTRIES):
        bench.step("n1")
    bench.settle()
    assert bench.appliers["n2"].hints == [b"%10d" % seq for seq in (1, 2, 3)] + [b""] * (ENTRIES - 3)
    assert len(set(bench.digests().values())) == 1


def test_followers_do_not_wait_for_a_leader_with_a_backlog(make_bench):
    bench = make_bench(hint_wait_s=0.1)
    bench.settle()
    assert bench.appliers["n2"].hints == [b"%10d" % seq for seq in range(1, 7)] + [b""] * (ENTRIES - 6)


def test_followers_do_not_wait_for_a_leader_with_a_slow_disk(make_bench):
    bench = make_bench(hint_wait_s=0.5)
    commit_on_leader(bench)
    leader = bench.nodes["n1"]
    leader.step()
    for _ in range(7):
        bench.now += 0.11
        for peer, message in leader.step_during_commit().immediate:
            bench.inject("n1", peer, message)
    assert bench.step("n2").status.commit_index == leader._core.commit_index > leader._core.last_applied
    assert leader.step_during_commit().status.apply_lag_s == 0
    leader.commit()
