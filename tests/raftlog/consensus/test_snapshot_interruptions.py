"""Interrupting and resuming snapshot transfers."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftlog.base.interface import Role
from raftlog.consensus.snapshot_receiver import SnapshotReceiver
from raftlog.consensus.snapshot_sender import STALLED_S, Transfer
from tests.support.raftlog.bench import Bench
from tests.support.raftlog.lagging_follower import (
    CONFIG,
    all_equal,
    chunks_in_flight,
    connect,
    cut_off,
    left_behind,
    small_log_bench,
    step_round,
    until_chunks_flow,
    until_installed,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """Three connected nodes that keep ten entries and send snapshots in tiny chunks."""
    created = small_log_bench(tmp_path)
    yield created
    created.close()


def from_chunk(bench: Bench, seconds: float = 3.0) -> int:
    """Return the number of the next chunk that is sent."""
    end = bench.now + seconds
    while bench.now < end:
        bench.now += 0.05
        step_round(bench)
        if chunks_in_flight(bench):
            return chunks_in_flight(bench)[0]
    raise AssertionError("no chunks")


def restart_transfer(self: SnapshotReceiver, peer: str, message: Any, commit_index: int) -> None:
    self._drop()
    OFFERED(self, peer, message, commit_index)


OFFERED = SnapshotReceiver.offered


def test_transfer_resumes_after_a_lost_connection(bench: Bench, guard: Any) -> None:
    guard.remove(SnapshotReceiver, "offered", restart_transfer)
    left_behind(bench)
    until_chunks_flow(bench, 20)
    bench.connect("n1", "n3")
    with guard.verdict():
        assert from_chunk(bench) >= 12
    until_installed(bench)
    assert bench.nodes["n1"]._core.snapshots_out._snapshot_count == 1
    assert all_equal(bench)


@pytest.mark.parametrize("committed", [True, False])
def test_transfer_resumes_after_a_follower_restart(bench: Bench, guard: Any, committed: bool) -> None:
    guard.remove(SnapshotReceiver, "offered", restart_transfer)
    left_behind(bench)
    until_chunks_flow(bench, 20)
    bench.deliver("n1", "n3")
    bench.nodes["n3"].step()
    if committed:
        bench.nodes["n3"].commit()
    bench.crash("n3")
    bench.start("n3")
    connect(bench, "n3")
    with guard.verdict():
        assert from_chunk(bench) >= 12
    until_installed(bench)
    assert all_equal(bench)


def test_transfer_restarts_after_the_follower_is_wiped(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench, 20)
    bench.crash("n3")
    for file in (bench.root / "n3").iterdir():
        file.unlink()
    bench.start("n3", bootstrap=False)
    connect(bench, "n3")
    assert from_chunk(bench) == 0
    until_installed(bench)
    assert all_equal(bench)


def test_transfer_restarts_under_a_new_leader(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench, 20)
    bench.crash("n1")
    bench.campaign("n2")
    until_installed(bench)
    assert bench.nodes["n2"].status.role is Role.LEADER
    assert bench.nodes["n2"].status.snapshots_sent <= 1
    bench.start("n1")
    connect(bench, "n1")
    assert all_equal(bench)


def test_the_status_shows_the_progress_of_a_transfer(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench, 20)
    status = bench.nodes["n3"].status
    assert status.is_receiving_snapshot
    assert re.search(r"\([1-9]\d?% received\)", status.waiting_reason)
    until_installed(bench)
    assert (bench.nodes["n3"].status.is_receiving_snapshot, bench.nodes["n3"].status.waiting_reason) == (False, "")


def test_chunks_from_a_deposed_leader_are_ignored(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench, 20)
    (chunk, *_) = [message for message in bench.links["n1", "n3"] if message.kind == "snapshot_chunk"]
    cut_off(bench, "n1")
    bench.elect("n2")
    bench.connect("n1", "n3")
    before = bench.nodes["n3"]._core._snapshots_in._receiving
    bench.inject("n1", "n3", chunk)
    assert bench.nodes["n3"]._core._snapshots_in._receiving == before


def test_transfer_to_an_unresponsive_follower_is_abandoned(bench: Bench) -> None:
    """Closing the snapshot also releases the pages that it pins."""
    left_behind(bench)
    until_chunks_flow(bench)
    cut_off(bench, "n3")
    assert bench.nodes["n1"]._core.snapshots_out._snapshot is not None
    bench.run(CONFIG.snapshot_idle_s + 0.2, pace=0.1)
    assert bench.nodes["n1"]._core.snapshots_out._snapshot is None
    connect(bench, "n3")
    until_installed(bench)
    assert all_equal(bench)


def test_snapshot_expires_after_its_lifetime(bench: Bench) -> None:
    """A follower that is alive but too slow restarts with a newer snapshot."""
    left_behind(bench)
    until_chunks_flow(bench)
    snapshot = bench.nodes["n1"]._core.snapshots_out._snapshot
    bench.now += CONFIG.snapshot_lifetime_s
    bench.campaign("n1")
    for name in ("n2", "n3"):
        bench.nodes[name]._core._heard_leader_at = bench.now
    step_round(bench)
    until_installed(bench)
    assert bench.nodes["n1"]._core.snapshots_out._snapshot is not snapshot
    assert all_equal(bench)


def test_stepping_down_closes_the_snapshot(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench)
    cut_off(bench, "n1")
    bench.run(CONFIG.leader_fallback_s + 0.2)
    assert bench.nodes["n1"].status.role is not Role.LEADER
    assert bench.nodes["n1"]._core.snapshots_out._snapshot is None


def test_closing_the_node_closes_the_snapshot(bench: Bench) -> None:
    left_behind(bench)
    until_chunks_flow(bench)
    sender = bench.nodes["n1"]._core.snapshots_out
    bench.nodes["n1"].close()
    assert sender._snapshot is None


def test_partial_snapshot_is_dropped_when_the_log_suffices(bench: Bench) -> None:
    """The next leader may have retained more of the log."""
    left_behind(bench)
    until_chunks_flow(bench, 20)
    receiver = bench.nodes["n3"]._core._snapshots_in
    assert receiver._receiving is not None
    index = receiver._receiving.index
    for _ in range(4):
        receiver.step(index)
    assert receiver._receiving is None
    assert receiver._staging_is_empty


def test_follower_reports_a_dropped_snapshot(bench: Bench) -> None:
    """Otherwise the leader would wait for `snapshot_idle_s` (found by simulator seed 253)."""
    left_behind(bench)
    until_chunks_flow(bench, 20)
    receiver = bench.nodes["n3"]._core._snapshots_in
    assert receiver._receiving is not None
    receiver.step(receiver._receiving.index)
    until_installed(bench, seconds=5.0)
    assert all_equal(bench)


def test_stalled_transfer_recovers_from_ignored_chunks(bench: Bench, guard: Any) -> None:
    """A follower that knows no leader ignores chunks, and only the stall timer makes the leader resend them."""
    guard.remove(Transfer, "is_stalled", lambda transfer, now: False)
    left_behind(bench)
    until_chunks_flow(bench, 20)
    lost = bench.links["n1", "n3"]
    kept = [message for message in lost if message.kind != "snapshot_chunk"]
    lost.clear()
    lost.extend(kept)
    with guard.verdict():
        until_installed(bench, seconds=STALLED_S + 3.0)
        assert bench.nodes["n1"].status.snapshots_sent == 1
