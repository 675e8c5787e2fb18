"""Snapshot transfer to followers that need compacted entries."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftlog.base.errors import LogCorrupted, MessageRejected
from raftlog.base.interface import Role
from raftlog.consensus import guards
from raftlog.consensus.snapshot_sender import SnapshotSender
from raftlog.replica.node import RaftNode
from tests.support.raftlog.bench import Bench, must_raise
from tests.support.raftlog.lagging_follower import (
    CONFIG,
    ENTRIES,
    all_equal,
    chunks_in_flight,
    connect,
    cut_off,
    installed,
    left_behind,
    small_log_bench,
    step_round,
    until_chunks_flow,
    until_installed,
    write,
)
from tests.support.raftlog.ledger import LedgerApplier

pytestmark = pytest.mark.slow


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """Three connected nodes that keep ten entries and send snapshots in tiny chunks."""
    created = small_log_bench(tmp_path)
    yield created
    created.close()


def test_follower_behind_the_compacted_log_receives_a_snapshot(bench: Bench) -> None:
    left_behind(bench)
    term = bench.nodes["n1"].status.term
    until_installed(bench)
    assert bench.nodes["n3"].status.first_index > 50
    assert all_equal(bench)
    assert bench.nodes["n1"].status.term == term, "heartbeats must continue"
    assert [bench.nodes[name].status.snapshots_sent for name in ("n1", "n2", "n3")] == [1, 0, 0]
    assert installed(bench) == 1
    write(bench, "n1", 1000, 3)
    assert all_equal(bench)


def test_snapshot_installation_is_reported_immediately(bench: Bench) -> None:
    """The entries that it covers produce no events on this node."""
    left_behind(bench)
    reported = []
    for _ in range(200):
        bench.now += 0.05
        for source in bench.members:
            bench.deliver(source, "n3")
        ready = bench.step("n3")
        reported += [ready.status.snapshots_received] if ready.status_changed else []
        for name in ("n1", "n2"):
            for source in bench.members:
                bench.deliver(source, name)
            bench.step(name)
    assert reported[-1] == 1


def test_heartbeats_continue_during_a_transfer(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench)
    for _ in range(5):
        bench.now += 0.11
        bench.step("n1")
        kinds = [message.kind for message in bench.links["n1", "n3"]]
        assert "append_entries" in kinds
        step_round(bench)


def test_chunk_is_acknowledged_after_the_commit(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench)
    bench.deliver("n1", "n3")
    ready = bench.nodes["n3"].step()
    responses = [message for _, message in ready.held if message.kind == "snapshot_answer"]
    assert len(responses) == 1, "merged"
    assert not [message for _, message in ready.immediate if message.kind == "snapshot_answer"]
    bench.nodes["n3"].commit()
    assert bench.nodes["n3"]._core._snapshots_in._receiving is not None
    assert responses[0].chunk == bench.nodes["n3"]._core._snapshots_in._receiving.chunk


def test_chunks_in_flight_are_limited(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench)
    for _ in range(5):
        bench.now += 0.11
        bench.step("n1")
    assert len(chunks_in_flight(bench)) <= CONFIG.snapshot_chunks_in_flight_max


def test_two_followers_share_one_snapshot(tmp_path: Path) -> None:
    bench = small_log_bench(tmp_path, 5)
    bench.elect("n1")
    for name in ("n4", "n5"):
        cut_off(bench, name)
    write(bench, "n1", 1, ENTRIES)
    connect(bench, "n4")
    until_chunks_flow(bench, 10, "n4")
    connect(bench, "n5")
    until_installed(bench, "n5")
    until_installed(bench, "n4")
    assert bench.nodes["n1"]._core.snapshots_out._snapshot_count == 1
    assert all_equal(bench)
    assert bench.nodes["n1"]._core.snapshots_out._snapshot is None, "an unused snapshot must be closed"
    bench.close()


def test_node_restarts_from_an_installed_snapshot(bench: Bench) -> None:
    """The log starts with a placeholder that has only a term, which is enough to replicate, vote and lead."""
    left_behind(bench)
    until_installed(bench)
    bench.crash("n3")
    bench.start("n3")
    assert bench.log("n3")[0][1] == 1
    connect(bench, "n3")
    bench.run(0.5)
    assert bench.nodes["n3"].status.snapshots_received == 0
    assert all_equal(bench)
    bench.elect("n3")
    write(bench, "n3", 1, 5)
    assert all_equal(bench)


def test_state_older_than_the_log_is_rejected_at_startup(bench: Bench) -> None:
    """The entries in between are missing, which only manual changes to the disk can cause."""
    left_behind(bench)
    until_installed(bench)
    bench.crash("n3")
    applier = bench.make_applier
    bench.make_applier = lambda disk: _Stale(disk.environment)
    with pytest.raises(LogCorrupted, match="log starts at"):
        bench.start("n3")
    bench.make_applier = applier
    bench.disks.pop("n3").close()


class _Stale(LedgerApplier):
    def applied_index(self, transaction: Any) -> int:
        return 1


def test_pending_proposals_and_reads_complete_after_a_snapshot(bench: Bench) -> None:
    """n3 proposed before the partition. The snapshot holds the stored result, which a retry returns."""
    bench.elect("n1")
    bench.propose("n3", 1, b"before the cut")
    bench.step("n3")
    bench.deliver("n3", "n1")
    bench.step("n1")
    cut_off(bench, "n3")
    write(bench, "n1", 1, ENTRIES)
    assert bench.results["n3"] == []
    bench.nodes["n3"].request_read_index(7)
    bench.propose("n3", 2, b"while cut off")
    connect(bench, "n3")
    until_installed(bench)
    bench.run(2.0)
    assert [(result.seq, result.replies) for result in bench.results["n3"]] == [(1, [b"1"]), (2, [b"62"])]
    assert [read.read_id for read in bench.read_states["n3"]] == [7]
    assert all_equal(bench)


def test_wiped_node_joins_after_a_snapshot_and_the_following_entries(bench: Bench) -> None:
    left_behind(bench)
    bench.crash("n3")
    for file in (bench.root / "n3").iterdir():
        file.unlink()
    bench.start("n3", bootstrap=False)
    connect(bench, "n3")
    until_chunks_flow(bench, 5)
    assert not bench.nodes["n3"]._core._joining.has_joined()
    until_installed(bench)
    bench.run(0.5)
    assert bench.nodes["n3"]._core._joining.has_joined()


def test_leadership_is_not_transferred_to_a_snapshot_recipient(bench: Bench, guard: Any) -> None:
    """The leader would stop appending until the follower caught up or the transfer timed out."""
    guard.remove(guards, "was_sent_whole_log", lambda next_index, last_index: True)
    left_behind(bench)
    until_chunks_flow(bench)
    node = bench.nodes["n1"]
    with guard.verdict():
        node.transfer("n3")
        assert not node._core.is_transferring()
        node.transfer()
        assert node._core._leader_transfer.target == "n2"


def test_slow_chunk_reads_continue_in_the_next_step(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    left_behind(bench)
    until_chunks_flow(bench)
    sender: SnapshotSender = bench.nodes["n1"]._core.snapshots_out
    assert sender._snapshot is not None
    read = sender._snapshot.chunk

    def slow(term: int, number: int) -> Any:
        bench.now += 0.02
        return read(term, number)

    monkeypatch.setattr(type(sender._snapshot), "chunk", lambda self, term, number: slow(term, number))
    bench.deliver("n1", "n3")
    bench.step("n3")
    bench.deliver("n3", "n1")
    bench.step("n1")
    assert len(chunks_in_flight(bench)) == 1
    assert bench.nodes["n1"].next_deadline() == bench.now, "the next step is due immediately"


def response(node: RaftNode, **changed: Any) -> dict[str, Any]:
    usual = {"type": "snapshot_answer", "term": node.status.term, "snapshot": 1, "chunk": 0, "ready": True}
    return usual | {"next_index": 0} | changed


@pytest.mark.parametrize("changed", [{"chunk": 10**6}, {"next_index": 10**6}, {"ready": 1}, {"chunk": -1}])
def test_invalid_snapshot_response_is_rejected(bench: Bench, changed: dict[str, Any]) -> None:
    left_behind(bench)
    until_chunks_flow(bench)
    node = bench.nodes["n1"]
    with must_raise(MessageRejected):
        bench.inject("n3", "n1", response(node, **changed))
    bench.connect("n1", "n3")
    with must_raise(MessageRejected):
        bench.inject("n3", "n1", response(node, **changed))


def test_snapshot_response_with_a_higher_term_deposes_the_leader(bench: Bench) -> None:
    left_behind(bench)
    node = bench.nodes["n1"]
    bench.inject("n3", "n1", response(node, term=node.status.term + 1))
    assert bench.step("n1").status.role is Role.FOLLOWER


@pytest.mark.parametrize(
    "message",
    [
        {"type": "snapshot_offer", "term": 1, "snapshot": 1, "index": 0, "index_term": 1},
        {"type": "snapshot_offer", "term": 1, "snapshot": 1, "index": 5, "index_term": 2},
        {"type": "snapshot_chunk", "term": 1, "snapshot": 1, "chunk": 0, "data": "text", "digest": b""},
        {"type": "snapshot_chunk", "term": 1, "snapshot": 1, "chunk": 0, "data": b"", "digest": b"short"},
        {"type": "snapshot_chunk", "term": 1, "snapshot": 1, "chunk": 0, "data": b"", "digest": None},
        {
            "type": "snapshot_chunk",
            "term": 1,
            "snapshot": 1,
            "chunk": 0,
            "data": bytes(CONFIG.snapshot_chunk_bytes_max + 1),
            "digest": b"",
        },
    ],
)
def test_invalid_offer_or_chunk_is_rejected(bench: Bench, message: dict[str, Any]) -> None:
    bench.elect("n1")
    with pytest.raises(MessageRejected):
        bench.inject("n1", "n3", message)
