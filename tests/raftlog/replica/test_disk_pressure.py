"""Disk pressure levels and their effects ("cluster-wide disk exhaustion" in DESIGN.md)."""

import dataclasses
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from raftlog.base.config import MIB
from raftlog.base.errors import DiskFull, MessageRejected
from raftlog.base.interface import LogStatus, Proposal, Role
from raftlog.base.messages import DiskReport, ReadIndexRequest
from raftlog.consensus.outbox import Outgoing
from raftlog.replica import disk_pressure
from raftlog.replica.disk_pressure import DiskGauge, DiskLimits, DiskMonitor, DiskSpace, Level
from raftlog.replica.ready import Ready
from raftlog.storage.disk import LmdbDisk
from tests.support.raftlog.bench import Bench, entries_of, over_the_wire
from tests.support.raftlog.sample_status import STATUS

LIMITS = DiskLimits(reserve_bytes=100, stop_bytes=20, share=0.1, recovery=1.25)
LARGE = 10_000
PROPOSAL = Proposal(node="n1", incarnation=1, seq=1, acknowledged=0, commands=[b"x"])


class Node:
    """A fake Raft node that records its calls."""

    incarnation = 1

    def __init__(self) -> None:
        self.status = replace(STATUS, node="n1", members=("n1", "n2", "n3"), role=Role.LEADER, leader="n1")
        self.calls: list[Any] = []
        self.numbers = 0

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *fields, **more: self.calls.append((name, *fields, *more.values()))

    def peer_connected(self, peer: str) -> int:
        self.numbers += 1
        return self.numbers


class Watch:
    """A DiskMonitor with a fake disk and clock."""

    def __init__(self, **status: Any) -> None:
        self.now_s = 50.0
        self.free_bytes = 1000
        self.node = Node()
        self.node.status = replace(self.node.status, **status)
        self.watch = DiskMonitor(
            self.node, measure=lambda: DiskSpace(self.free_bytes, LARGE), clock=lambda: self.now_s, limits=LIMITS
        )

    def turn(self, free_bytes: int | None = None, *, seconds: float = 0.1) -> list[Outgoing]:
        self.now_s += seconds
        self.free_bytes = self.free_bytes if free_bytes is None else free_bytes
        return list(self.watch.turn())

    def hear(self, peer: str, *, low: bool) -> None:
        number = self.watch.peer_connected(peer)
        self.watch.receive(peer, DiskReport(low=low), connection=number)

    @property
    def status(self) -> LogStatus:
        return self.watch.status

    def transfers(self) -> list[str]:
        return [call[1] for call in self.node.calls if call[0] == "transfer"]


FOLLOWS = {"role": Role.FOLLOWER, "leader": "n2"}


class TestLevels:
    @pytest.mark.parametrize(
        ("free_bytes", "level"),
        [(1000, Level.OK), (100, Level.OK), (99, Level.LOW), (20, Level.LOW), (19, Level.FULL), (0, Level.FULL)],
    )
    def test_level_starts_below_its_threshold(self, free_bytes: int, level: Level) -> None:
        assert LIMITS.level(DiskSpace(free_bytes, LARGE), Level.OK) is level

    @pytest.mark.parametrize(
        ("free_bytes", "previous", "level"),
        [
            (110, Level.LOW, Level.LOW),
            (125, Level.LOW, Level.OK),
            (24, Level.FULL, Level.FULL),
            (25, Level.FULL, Level.LOW),
            (124, Level.FULL, Level.LOW),
            (125, Level.FULL, Level.OK),
        ],
    )
    def test_level_ends_with_hysteresis(self, free_bytes: int, previous: Level, level: Level) -> None:
        assert LIMITS.level(DiskSpace(free_bytes, LARGE), previous) is level

    def test_thresholds_scale_down_on_a_small_file_system(self) -> None:
        assert LIMITS.level(DiskSpace(50, 500), Level.OK) is Level.OK
        assert LIMITS.level(DiskSpace(49, 500), Level.OK) is Level.LOW
        assert LIMITS.level(DiskSpace(9, 500), Level.OK) is Level.FULL

    @pytest.mark.parametrize(
        "wrong", [{"stop_bytes": 0}, {"stop_bytes": 256 * MIB}, {"share": 0.0}, {"share": 1.0}, {"recovery": 0.9}]
    )
    def test_invalid_limits_are_rejected(self, wrong: dict[str, Any]) -> None:
        with pytest.raises(ValueError, match=r"stop_bytes|share"):
            DiskLimits(**wrong).validate()


class TestLow:
    def test_low_disk_rejects_clients_but_not_the_nodes_own_work(self) -> None:
        node = Watch(**FOLLOWS)
        node.turn(99)
        assert node.status.rejects_clients
        assert (node.status.low_disks, node.status.disk_free_bytes) == (("n1",), 99)
        node.watch.propose(PROPOSAL)
        assert node.node.calls == [("propose", PROPOSAL)]
        assert not node.watch.should_isolate()

    def test_low_level_ends_when_space_is_freed(self) -> None:
        node = Watch(**FOLLOWS)
        node.turn(99)
        node.turn(130)
        assert (node.status.rejects_clients, node.status.low_disks) == (False, ())

    def test_low_disk_is_reported_to_the_node_process_immediately(self) -> None:
        node = Watch(**FOLLOWS)
        ready = Ready(
            immediate=[], held=[], results=[], read_states=[], events=[], status=node.node.status, status_changed=False
        )
        assert not node.watch.completed(ready).status_changed
        node.turn(99)
        reported = node.watch.completed(ready)
        assert (reported.status_changed, reported.status.rejects_clients) == (True, True)
        assert not node.watch.completed(ready).status_changed

    def test_leader_transfers_to_a_member_with_space(self) -> None:
        node = Watch()
        node.hear("n2", low=True)
        node.hear("n3", low=False)
        node.turn(99)
        assert node.transfers() == ["n3"]
        node.turn()
        assert node.transfers() == ["n3"], "attempts block clients, so they are rate limited"
        node.turn(seconds=2.0)
        assert node.transfers() == ["n3", "n3"]

    def test_leader_stays_until_a_member_has_space(self) -> None:
        node = Watch()
        node.hear("n2", low=True)
        node.turn(99)
        assert node.transfers() == []
        node.hear("n2", low=False)
        node.turn()
        assert node.transfers() == ["n2"]

    def test_transfer_attempts_rotate_through_members(self) -> None:
        node = Watch()
        node.hear("n2", low=False)
        node.hear("n3", low=False)
        node.turn(99)
        for _ in range(3):
            node.turn(seconds=2.0)
        assert set(node.transfers()) == {"n2", "n3"}

    def test_follower_does_not_transfer(self) -> None:
        node = Watch(**FOLLOWS)
        node.hear("n2", low=False)
        node.turn(99)
        assert node.transfers() == []


class TestDiskMessages:
    def test_state_is_sent_once_per_connection_and_change(self) -> None:
        node = Watch(**FOLLOWS)
        node.watch.peer_connected("n2")
        assert node.turn() == [("n2", DiskReport(low=False))]
        assert node.turn() == []
        assert node.turn(99) == [("n2", DiskReport(low=True))]
        node.watch.peer_connected("n2")
        assert node.turn() == [("n2", DiskReport(low=True))]

    def test_one_low_disk_of_three_does_not_affect_other_nodes(self) -> None:
        node = Watch()
        node.hear("n2", low=True)
        node.hear("n3", low=False)
        node.turn()
        assert (node.status.rejects_clients, node.status.low_disks) == (False, ("n2",))

    def test_clients_are_rejected_everywhere_without_a_quorum_with_space(self) -> None:
        node = Watch()
        node.hear("n2", low=True)
        node.hear("n3", low=True)
        assert (node.status.rejects_clients, node.status.low_disks) == (True, ("n2", "n3"))

    def test_disconnected_member_is_not_assumed_to_have_space(self) -> None:
        node = Watch()
        node.hear("n2", low=True)
        assert node.status.rejects_clients, "n3 may be isolated, and losing n2 would end the quorum"

    def test_disconnected_members_alone_do_not_reject_clients(self) -> None:
        assert not Watch().status.rejects_clients

    def test_disconnect_clears_the_peers_disk_state(self) -> None:
        node = Watch()
        node.hear("n2", low=True)
        node.watch.peer_disconnected("n2", connection=99)
        assert node.status.low_disks == ("n2",), "a different connection was closed"
        node.watch.peer_disconnected("n2", connection=1)
        assert (node.status.low_disks, node.status.left_with_low_disks) == ((), ("n2",))
        assert node.node.calls == [("peer_disconnected", "n2", 99), ("peer_disconnected", "n2", 1)]

    def test_message_from_a_replaced_connection_is_dropped(self) -> None:
        node = Watch()
        old = node.watch.peer_connected("n2")
        node.hear("n2", low=False)
        node.watch.receive("n2", DiskReport(low=True), connection=old)
        assert node.status.low_disks == ()

    @pytest.mark.parametrize(
        "message", [{"type": "disk"}, {"type": "disk", "low": 1}, {"type": "disk", "low": True, "more": 1}]
    )
    def test_malformed_disk_message_is_rejected(self, message: dict[str, Any]) -> None:
        node = Watch()
        number = node.watch.peer_connected("n2")
        with pytest.raises(MessageRejected):
            node.watch.receive("n2", over_the_wire(message), connection=number)

    def test_other_messages_are_passed_to_the_node(self) -> None:
        node = Watch()
        node.watch.receive("n2", ReadIndexRequest(1), connection=7)
        assert node.node.calls == [("receive", "n2", ReadIndexRequest(1), 7)]


class TestFull:
    def test_full_disk_rejects_proposals_and_isolates_the_node(self) -> None:
        node = Watch(**FOLLOWS)
        node.turn(19)
        with pytest.raises(DiskFull):
            node.watch.propose(PROPOSAL)
        assert node.watch.should_isolate()
        node.turn(30)
        assert not node.watch.should_isolate()
        node.watch.propose(PROPOSAL)

    def test_leader_attempts_a_transfer_before_isolating(self) -> None:
        node = Watch()
        node.hear("n3", low=False)
        node.turn(19)
        assert node.transfers() == ["n3"]
        assert not node.watch.should_isolate()
        node.turn(seconds=1.0)
        assert node.watch.should_isolate(), "the transfer has timed out"

    def test_leader_without_a_transferee_isolates_immediately(self) -> None:
        node = Watch()
        node.hear("n3", low=True)
        node.turn(19)
        assert node.watch.should_isolate()


class FillingDisk:
    """A fake disk of `size` bytes that fills as the log grows."""

    def __init__(self, bench: Bench, name: str, size: int) -> None:
        self.bench, self.name, self.size = bench, name, size

    def measure(self) -> DiskSpace:
        entries = entries_of(self.bench.nodes[self.name]._journal)
        return DiskSpace(self.size - sum(len(command) for command, _, _ in entries), 64 * MIB)


@pytest.mark.slow
def test_disk_pressure_prevents_cluster_wide_disk_exhaustion(bench: Bench, guard: Any) -> None:
    """All disks have the same size. Without thresholds, a commit would fail on every node at the same index."""
    guard.remove(DiskLimits, "level", lambda self, space, previous: Level.OK)
    bench.elect("n1")
    limits = DiskLimits(reserve_bytes=40_000, stop_bytes=10_000)
    watches = {
        name: DiskMonitor(
            bench.nodes[name], measure=FillingDisk(bench, name, size).measure, clock=lambda: bench.now, limits=limits
        )
        for name, size in dict.fromkeys(bench.members, 100_000).items()
    }
    for (source, target), number in bench.connections.items():
        watches[target]._connections[source] = number
        watches[target]._low[source] = False
    with guard.verdict():
        for seq in range(1, 200):
            bench.now += 0.1
            for name, watch in watches.items():
                watch.turn()
                if not watch.status.rejects_clients:
                    bench.propose(name, seq, bytes(1000))
            bench.settle()
            assert all(watch._measure().free_bytes > limits.stop_bytes for watch in watches.values()), "a commit fails"
        watches["n2"].propose(dataclasses.replace(PROPOSAL, node="n2", seq=1000))
        bench.settle()
        assert bench.results["n2"][-1].seq == 1000, "the node's own work must continue"


class TestGauge:
    def gauge(self, disk: LmdbDisk, reserve_bytes: int = 1 << 40) -> DiskGauge:
        limits = DiskLimits(reserve_bytes=reserve_bytes, stop_bytes=1)
        return DiskGauge(disk.environment, clock=lambda: 1.0, limits=limits)

    def test_free_space_is_the_smaller_of_map_and_file_system(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        disk = LmdbDisk(tmp_path, map_bytes=8 * MIB, synchronous=False)
        space = self.gauge(disk)()
        assert space.total_bytes == 8 * MIB
        assert 7 * MIB < space.free_bytes < 8 * MIB
        real = os.statvfs(tmp_path)
        fields = list(real)
        fields[4] = MIB // real.f_frsize  # f_bavail
        monkeypatch.setattr(disk_pressure.os, "statvfs", lambda path: os.statvfs_result(fields))
        assert self.gauge(disk)().free_bytes < MIB + 20 * 4096
        disk.close()

    @pytest.mark.parametrize("counted", [True, False], ids=["below the reserve", "above the reserve"])
    def test_free_pages_count_only_below_the_reserve(self, tmp_path: Path, counted: bool) -> None:
        disk = LmdbDisk(tmp_path, map_bytes=8 * MIB, synchronous=False)
        database = disk.database("x")
        gauge = self.gauge(disk, 1 << 40 if counted else 2)
        before = gauge().free_bytes
        for number in range(500):
            disk.transaction.put(b"%d" % number, bytes(4000), db=database)
        disk.commit()
        full = gauge().free_bytes
        assert full < before - 500 * 4096
        for number in range(500):
            disk.transaction.delete(b"%d" % number, db=database)
        disk.commit()
        assert (gauge().free_bytes > full + 450 * 4096) is counted
        disk.close()

    def test_killed_reader_is_released(self, tmp_path: Path) -> None:
        disk = LmdbDisk(tmp_path, map_bytes=8 * MIB)
        program = f"""
import lmdb, time
environment = lmdb.open({str(tmp_path)!r}, readonly=True, map_size=8 << 20, max_readers=512)
transaction = environment.begin()
print("reading", flush=True)
time.sleep(60)
"""
        reader = subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE)
        assert reader.stdout is not None
        assert reader.stdout.readline()
        reader.kill()
        reader.wait()
        reader.stdout.close()
        assert str(reader.pid) in disk.environment.readers()
        now_s = 1.0
        gauge = DiskGauge(disk.environment, clock=lambda: now_s, limits=DiskLimits())
        gauge()
        assert str(reader.pid) not in disk.environment.readers()
        disk.close()

    def test_live_reader_is_kept(self, tmp_path: Path) -> None:
        disk = LmdbDisk(tmp_path, map_bytes=8 * MIB)
        with disk.environment.begin():
            self.gauge(disk)()
            assert str(os.getpid()) in disk.environment.readers()
        disk.close()
