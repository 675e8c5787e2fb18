"""PySyncObj defects in snapshots and compaction. DESIGN.md defines each one."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest

from raftlog.base.interface import Role
from raftlog.base.messages import SnapshotResponse
from raftlog.consensus import guards
from raftlog.consensus.core import Core
from raftlog.consensus.snapshots import Compactor
from raftlog.storage import journal
from tests.support.raftlog.bench import Bench
from tests.support.raftlog.lagging_follower import (
    CONFIG,
    ENTRIES,
    all_equal,
    cut_off,
    installed,
    left_behind,
    small_log_bench,
    state_of,
    step_round,
    until_chunks_flow,
    until_installed,
    write,
)
from tests.support.raftlog.ledger import LEDGER, LedgerApplier


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """Three connected nodes that keep ten entries and send snapshots in tiny chunks."""
    created = small_log_bench(tmp_path)
    yield created
    created.close()


def behind_by_its_commit_index(bench: Bench) -> Any:
    """Give n2 entries 3 and 4 with commit index 2, and return a snapshot of n1 at index 3."""
    bench.elect("n1")
    cut_off(bench, "n3")
    write(bench, "n1", 1, 1)
    node = bench.nodes["n1"]
    assert node.status.commit_index == 3
    bench.disks["n1"].commit()
    snapshot = bench.appliers["n1"].open_snapshot()
    bench.propose("n1", 2)
    bench.step("n1")
    for message in bench.links["n1", "n2"]:
        message.leader_commit = 2
    bench.deliver("n1", "n2")
    bench.step("n2")
    assert bench.log("n2")[-1] == (4, 1)
    return snapshot


def send_snapshot(bench: Bench, snapshot: Any, *, index: int, target: str = "n2") -> SnapshotResponse:
    """Send a whole snapshot to `target` as n1 would, and return the response that ends the transfer."""
    named = {"term": bench.nodes["n1"].status.term, "snapshot": 9}
    bench.inject("n1", target, {"type": "snapshot_offer", "index": index, "index_term": 1} | named)
    for _ in range(4):
        bench.step(target)
    data, position = snapshot.read(b"", 1 << 20)
    snapshot.close()
    assert position is None
    content = {"chunk": 0, "data": data, "digest": guards.extend_digest(b"", data)}
    bench.inject("n1", target, {"type": "snapshot_chunk"} | named | content)
    bench.step(target)
    responses = [
        message for message in bench.links[target, "n1"] if isinstance(message, SnapshotResponse) and message.next_index
    ]
    assert responses, "the transfer did not finish"
    return responses[-1]


def reset_commit_index(bench: Bench, name: str) -> None:
    """Reset a node's commit index to 2."""
    core = bench.nodes[name]._core
    core.commit_index = core._journal.commit_index = 2


def test_snapshot_keeps_later_acknowledged_entries(bench: Bench, guard: Any) -> None:
    guard.remove(journal, "keeps_log", lambda held_term, term: False)
    snapshot = behind_by_its_commit_index(bench)
    with guard.verdict():
        reset_commit_index(bench, "n2")
        send_snapshot(bench, snapshot, index=3)
        assert installed(bench, "n2") == 1
        assert bench.log("n2")[-1] == (4, 1), "an acknowledged entry was lost"
        assert bench.nodes["n2"].status.applied_index >= 3


def test_snapshot_replaces_a_conflicting_log(bench: Bench) -> None:
    """The local entry at the snapshot's index has another term, so nothing from there on was committed."""
    snapshot = behind_by_its_commit_index(bench)
    reset_commit_index(bench, "n2")
    bench.nodes["n2"]._journal.add(bench.nodes["n2"]._journal.entry(3)[0], 3, 2)
    send_snapshot(bench, snapshot, index=3)
    assert bench.log("n2") == [(3, 1)]
    assert bench.nodes["n2"].status.commit_index == 3


def test_snapshot_response_does_not_acknowledge_the_unverified_tail(bench: Bench, guard: Any) -> None:
    """Entry 4 may come from a deposed leader. Only a consistency check can tell."""
    guard.remove(guards, "next_index_after_snapshot", lambda index, last_index: last_index + 1)
    snapshot = behind_by_its_commit_index(bench)
    reset_commit_index(bench, "n2")
    with guard.verdict():
        response = send_snapshot(bench, snapshot, index=3)
        assert (response.next_index, bench.log("n2")[-1][0]) == (4, 4)


@pytest.mark.parametrize("index", [2, 3])
def test_stale_snapshot_is_declined(bench: Bench, guard: Any, index: int) -> None:
    guard.remove(guards, "is_newer_snapshot", lambda index, commit_index: True)
    bench.elect("n1")
    bench.disks["n1"].commit()
    snapshot = bench.appliers["n1"].open_snapshot()
    write(bench, "n1", 1, 3)
    bench.run(0.3)
    before = state_of(bench, "n2")
    assert before[0] == 5
    with guard.verdict():
        response = send_snapshot(bench, snapshot, index=index)
        assert response.next_index == 6
        assert state_of(bench, "n2") == before


def test_follower_responds_to_heartbeats_during_a_snapshot_transfer(bench: Bench, guard: Any) -> None:
    """n2 is down and n3's transfer stalls. If n3 were silent, as in PySyncObj, the leader would step down."""
    left_behind(bench)
    until_chunks_flow(bench)
    cut_off(bench, "n2")
    before = leader_role_and_term(bench)
    guard.remove(Core, "_respond_to_append", lambda self, node, **response: None)
    with guard.verdict():
        for _ in range(50):
            bench.now += 0.1
            link = bench.links["n1", "n3"]
            kept = [message for message in link if message.kind != "snapshot_chunk"]
            link.clear()
            link.extend(kept)
            step_round(bench)
        assert leader_role_and_term(bench) == before
        assert not installed(bench)


def leader_role_and_term(bench: Bench) -> tuple[Role, int]:
    status = bench.nodes["n1"].status
    return status.role, status.term


def test_corrupt_snapshot_is_not_installed(bench: Bench, guard: Any) -> None:
    """One value is altered, but every chunk is well-formed."""
    guard.remove(guards, "digests_match", lambda received, sent: True)
    left_behind(bench)
    until_chunks_flow(bench)
    (message, *_) = [message for message in bench.links["n1", "n3"] if message.kind == "snapshot_chunk"]
    pairs = msgpack.unpackb(message.data)
    assert pairs[0][0].startswith(LEDGER)
    message.data = msgpack.packb([[pairs[0][0], b"7"], *pairs[1:]])
    with guard.verdict():
        until_installed(bench)
        assert all_equal(bench)
    if not guard.removed:
        assert installed(bench) == 1, "the snapshot is requested again"


def test_snapshot_that_fails_to_install_is_requested_again(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    left_behind(bench)
    rejected: list[int] = []
    install = LedgerApplier.install

    def fail_once(self: LedgerApplier, transaction: Any, *, index: int) -> bool:
        rejected.append(index)
        return len(rejected) > 1 and install(self, transaction, index=index)

    monkeypatch.setattr(LedgerApplier, "install", fail_once)
    until_installed(bench)
    assert len(rejected) == 2
    assert all_equal(bench)


def test_malformed_chunk_discards_the_partial_snapshot(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench)
    next(message for message in bench.links["n1", "n3"] if message.kind == "snapshot_chunk").data = b"\xc1"
    step_round(bench)
    assert bench.nodes["n3"]._core._snapshots_in._receiving is None
    until_installed(bench)
    assert all_equal(bench)


@pytest.mark.slow
def test_compaction_waits_for_a_snapshot_recipient(bench: Bench, guard: Any) -> None:
    """Under load, compacting past the snapshot would make the follower need another one immediately."""
    guard.remove(guards, "compaction_limit", lambda limit, needed_index: limit)
    left_behind(bench)
    with guard.verdict():
        for turn in range(100):
            bench.now += 0.01
            bench.propose("n1", 1000 + turn, acknowledged=1000 + turn)
            bench.propose("n2", 1000 + turn, acknowledged=1000 + turn)
            step_round(bench)
        assert bench.nodes["n3"].status.commit_index > ENTRIES + 100
        assert bench.nodes["n1"]._core.snapshots_out._snapshot_count == 1


def test_retention_for_a_stalled_snapshot_is_bounded(bench: Bench) -> None:
    """A stalled follower must not fill the leader's disk."""
    left_behind(bench)
    until_chunks_flow(bench)
    for turn in range(CONFIG.log_keep_entries * CONFIG.log_keep_snapshot_factor + 40):
        bench.propose("n1", 1000 + turn, acknowledged=1000 + turn)
        for name, source in (("n1", "n2"), ("n2", "n1")):
            bench.deliver(source, name)
            bench.step(name)
    status = bench.nodes["n1"].status
    assert status.last_index - status.first_index <= CONFIG.log_keep_entries * CONFIG.log_keep_snapshot_factor + 2


def test_compaction_waits_for_a_slow_follower_up_to_a_limit(bench: Bench, guard: Any) -> None:
    """n3 is responsive but slow. It replicates from the log until the log exceeds its extended retention."""
    guard.remove(guards, "compaction_limit", lambda limit, needed_index: limit)
    bench.elect("n1")
    node = bench.nodes["n1"]
    for turn in range(CONFIG.log_keep_entries * CONFIG.log_keep_follower_factor - 4):
        bench.propose("n1", 1 + turn, acknowledged=1 + turn)
        for name, source in (("n1", "n2"), ("n2", "n1")):
            bench.deliver(source, name)
            bench.step(name)
    with guard.verdict():
        assert node.status.first_index <= bench.nodes["n3"].status.last_index
        for turn in range(4 * CONFIG.log_keep_entries):
            bench.propose("n1", 100 + turn, acknowledged=100 + turn)
            for name, source in (("n1", "n2"), ("n2", "n1")):
                bench.deliver(source, name)
                bench.step(name)
        assert node.status.first_index > bench.nodes["n3"].status.last_index
        bench.connect("n1", "n3")
        until_installed(bench)
        assert all_equal(bench)


@pytest.mark.slow
def test_entries_applied_in_a_tick_are_not_compacted_in_that_tick(bench: Bench, guard: Any) -> None:
    """A snapshot opened in the same tick sees the previous commit, and needs the term of its last entry."""
    bench.elect("n1")
    node = bench.nodes["n1"]
    guard.remove(Compactor, "step", lambda self, _, **needs: STEP(self, node._core.last_applied, **needs))
    cut_off(bench, "n3")
    write(bench, "n1", 1, ENTRIES)
    for seq in range(1000, 1000 + 2 * CONFIG.log_keep_entries):
        bench.propose("n1", seq)
    bench.step("n1")
    bench.deliver("n1", "n2")
    bench.step("n2")
    bench.deliver("n2", "n1")
    bench.connect("n1", "n3")
    with guard.verdict():
        bench.step("n1")
        assert node._core.snapshots_out._snapshot is not None
    if not guard.removed:
        until_installed(bench)
        assert all_equal(bench)


STEP = Compactor.step


def test_snapshot_short_of_the_leaders_log_does_not_complete_joining(bench: Bench) -> None:
    snapshot = behind_by_its_commit_index(bench)
    bench.crash("n2")
    for file in (bench.root / "n2").iterdir():
        file.unlink()
    bench.start("n2", bootstrap=False)
    bench.connect("n1", "n2")
    bench.now += 0.11
    bench.step("n1")
    bench.deliver("n1", "n2")
    bench.step("n2")
    send_snapshot(bench, snapshot, index=3)
    assert installed(bench, "n2") == 1
    assert not bench.nodes["n2"]._core._joining.has_joined(), "entry 4 may have been acknowledged by the lost store"
    bench.connect("n1", "n3")
    bench.run(0.5)
    assert bench.nodes["n2"]._core._joining.has_joined()
