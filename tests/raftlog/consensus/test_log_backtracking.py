"""A leader finds where a follower's log diverges in one round trip ("slow log backtracking" in DESIGN.md)."""

from typing import Any

import pytest

from raftlog.base.config import RaftConfig
from raftlog.base.messages import AppendResponse
from raftlog.consensus.core import Core
from tests.support.raftlog.bench import Bench

ENTRIES = 200


def stock_response(self: Core, leader: str, *, success: bool, next_index: int) -> None:
    """Respond as PySyncObj does: step back one entry, or to the end of the follower's log."""
    response = AppendResponse(self.current_term, self._request_seq, next_index, not success, success, joined=True)
    self._responses.add(leader, response)


def write_alone(bench: Bench, name: str, count: int) -> None:
    """Append entries that only this leader has and that no client waits for."""
    for seq in range(1, count + 1):
        bench.propose(name, seq)
        bench.step(name)
        bench.nodes[name].cancel(incarnation=1, seq=seq)


def missing(bench: Bench) -> None:
    """n1 lacks committed entries, and the new leader n3 does not know how many."""
    bench.elect("n2")
    bench.disconnect("n1", "n2")
    bench.disconnect("n1", "n3")
    for seq in range(1, ENTRIES + 1):
        bench.propose("n2", seq)
        bench.settle()
    bench.elect("n3")


def diverged(bench: Bench) -> None:
    """n1 has unreplicated entries of term 1 where n2 and n3 have entries of term 2. n3 leads term 3."""
    bench.elect("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n1", "n3")
    write_alone(bench, "n1", ENTRIES)
    bench.elect("n2")
    for seq in range(1, ENTRIES + 1):
        bench.propose("n2", seq)
        bench.settle()
    bench.elect("n3")


def longer(bench: Bench) -> None:
    """n1 has many unreplicated entries of term 1, and n2 and n3 have a few of term 2. n3 leads term 3."""
    bench.elect("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n1", "n3")
    write_alone(bench, "n1", ENTRIES)
    bench.elect("n2")
    bench.elect("n3")


def uncommitted(bench: Bench) -> None:
    """n1 has acknowledged entries that it does not know are committed, and lacks the rest. n3 is the new leader."""
    bench.elect("n2")
    write_alone(bench, "n2", ENTRIES)
    bench.deliver("n2", "n1", ENTRIES // 2)
    bench.step("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n1", "n3")
    bench.settle()
    bench.elect("n3")
    assert bench.nodes["n1"].status.commit_index < 5


def assert_catches_up_after_one_rejection(bench: Bench) -> None:
    """Reconnect n1 and assert that it catches up after a single rejection."""
    bench.connect("n1", "n3")
    bench.now += 0.2
    bench.step("n3")
    bench.deliver("n3", "n1")
    bench.step("n1")
    rejection, *others = bench.deliver("n1", "n3")
    assert (rejection.rejected, others) == (True, [])
    bench.step("n3")
    bench.deliver("n3", "n1")
    bench.step("n1")
    assert bench.log("n1") == bench.log("n3")
    assert all(response.success for response in bench.deliver("n1", "n3"))


@pytest.mark.slow
def test_diverged_follower_catches_up_after_one_rejection(bench: Bench, guard: Any) -> None:
    guard.remove(Core, "_respond_to_append", stock_response)
    diverged(bench)
    with guard.verdict():
        assert_catches_up_after_one_rejection(bench)


@pytest.mark.slow
@pytest.mark.parametrize("prepare", [missing, longer, uncommitted])
def test_lagging_follower_catches_up_after_one_rejection(bench: Bench, prepare: Any) -> None:
    """PySyncObj's own backtracking would also pass these cases."""
    prepare(bench)
    assert_catches_up_after_one_rejection(bench)


@pytest.mark.slow
def test_only_the_first_of_many_rejections_is_handled(bench: Bench) -> None:
    """A busy leader sends more appends before it receives the first rejection."""
    diverged(bench)
    bench.connect("n1", "n3")
    bench.now += 0.2
    for seq in range(ENTRIES, ENTRIES + 10):
        bench.propose("n3", seq)
        bench.step("n3")
    while bench.links["n3", "n1"]:
        bench.deliver("n3", "n1", 1)
        bench.step("n1")
    assert sum(message.rejected for message in bench.links["n1", "n3"]) >= 10
    while bench.links["n1", "n3"]:
        bench.deliver("n1", "n3", 1)
        bench.step("n3")
    sent = [entry[1] for message in bench.links["n3", "n1"] for entry in message.entries]
    assert sent == sorted(set(sent)), "no entry may be sent twice"
    bench.deliver("n3", "n1")
    bench.step("n1")
    assert bench.log("n1") == bench.log("n3")


def test_backlog_larger_than_the_in_flight_limit_needs_one_rejection(tmp_path: Any) -> None:
    config = RaftConfig(append_batch_bytes=257 * 1024, in_flight_bytes_max=300 * 1024)
    bench = Bench(tmp_path, config=config)
    bench.connect_all()
    bench.elect("n2")
    bench.disconnect("n1", "n2")
    bench.disconnect("n1", "n3")
    for seq in range(1, 31):
        bench.propose("n2", seq, bytes(100 * 1024))
        bench.settle()
    bench.elect("n3")
    bench.connect("n1", "n3")
    bench.now += 0.2
    rejections = 0
    for _ in range(20):
        bench.step("n3")
        bench.deliver("n3", "n1")
        bench.step("n1")
        rejections += sum(getattr(message, "rejected", False) for message in bench.deliver("n1", "n3"))
    assert rejections == 1
    assert bench.log("n1") == bench.log("n3")
    bench.close()
