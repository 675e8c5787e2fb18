"""Recovery, backup and defragmentation of stopped nodes, with real Raft nodes and the real state machine."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import raftlog.offline
from node.base.clock import SystemClock
from node.service.backups import offline
from node.service.backups.format import restore
from raftlog.base.interface import Role
from raftlog.offline import StoreUnusable
from raftlog.process import data_dir_locked
from raftlog.storage.damage import pending_damage, report_damage
from statemachine.machine import Machine
from statemachine.model.limits import FENCING_TOKENS_SKIPPED
from statemachine.model.records import BackupStatus, Scheduling
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import ClaimBackup, PauseCluster, ReportBackup, ResumeCluster
from statemachine.reader import StateReader
from tests.support.raftlog.bench import Bench
from tests.support.statemachine.driver import versioned_machine

REASON = "written-before-the-disaster"


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """Three members and a worker, led by n1."""
    bench = Bench(tmp_path, cluster_id="", make_applier=lambda disk: versioned_machine(disk.environment), database="db")
    bench.start("w1", bootstrap=False)
    bench.connect_all()
    bench.settle()
    bench.elect("n1")
    bench.run(1)
    yield bench
    bench.close()


def write(bench: Bench, node: str = "n1") -> None:
    bench.propose(node, 1, encode_command(PauseCluster(now_ms=1, reason=REASON)))


def stop_all(bench: Bench) -> None:
    for name in list(bench.nodes):
        bench.crash(name)


def start(bench: Bench, *names: str) -> None:
    for name in names:
        bench.start(name)
    bench.connect_all()
    bench.run(3)


def scheduling_of(bench: Bench, name: str) -> Scheduling:
    with StateReader(bench.disks[name].environment).read_view() as view:
        return view.scheduling()


def has_the_write(bench: Bench, name: str) -> bool:
    pause = scheduling_of(bench, name).pause
    return pause is not None and pause.reason == REASON


@pytest.mark.parametrize("survivor", ["n2", "w1"])
def test_recovery_keeps_entries_not_known_to_be_committed(bench: Bench, survivor: str) -> None:
    write(bench)
    bench.step("n1")
    bench.deliver("n1", survivor)
    bench.step(survivor)
    assert not has_the_write(bench, survivor)
    stop_all(bench)

    before, cluster_id = offline.recover(bench.root / survivor, pause=False)
    assert before.position.last_index == before.position.applied_index + 1
    node = bench.start(survivor, peers=tuple({*bench.members, survivor}))
    bench.run(3)
    assert (node.status.role, node.status.members, node.status.cluster_id) == (Role.LEADER, (survivor,), cluster_id)
    assert cluster_id != before.position.cluster_id and has_the_write(bench, survivor)


def test_new_members_get_the_pause_and_the_skipped_fencing_tokens(bench: Bench) -> None:
    stop_all(bench)
    offline.recover(bench.root / "n3", pause=True)
    for name in ("n1", "n2"):
        shutil.rmtree(bench.root / name)
    start(bench, *bench.members)
    assert scheduling_of(bench, "n1").is_restored
    bench.propose("n1", 1, encode_command(ResumeCluster(now_ms=1)))
    bench.run(1)
    assert scheduling_of(bench, "n2") == Scheduling(token_floor=FENCING_TOKENS_SKIPPED)


def test_recovered_and_restored_clusters_do_not_inherit_the_backup_status(bench: Bench, tmp_path: Path) -> None:
    def status_in(data_dir: Path) -> BackupStatus:
        with closing(StateReader(str(data_dir / "db"))) as reader, reader.read_view() as view:
            return view.backup_status()

    bench.propose("n1", 1, encode_command(ClaimBackup(now_ms=1, node="n1", due_ms=0)))
    bench.propose("n1", 2, encode_command(ReportBackup(now_ms=1, node="n1", due_ms=0, location="/old")))
    bench.run(1)
    stop_all(bench)
    assert status_in(bench.root / "n1").last_location == "/old"
    with offline.reading_backup(bench.root / "n1", SystemClock()) as (_, parts):
        (tmp_path / "backup").write_bytes(b"".join(parts))

    restore(tmp_path / "backup", tmp_path / "restored")
    offline.recover(bench.root / "n1", pause=False)
    assert status_in(tmp_path / "restored") == status_in(bench.root / "n1") == BackupStatus()
    offline.inspect(bench.root / "n1")  # verifies the checksums


def test_dry_run_and_interrupted_recovery_change_nothing(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*arguments: object) -> None:
        raise KeyboardInterrupt

    write(bench)
    bench.step("n1")
    stop_all(bench)
    before = offline.inspect(bench.root / "n1")
    monkeypatch.setattr(Machine, "pause_restored", interrupt)  # the last step before the commit
    with pytest.raises(KeyboardInterrupt):
        offline.recover(bench.root / "n1", pause=True)
    assert offline.inspect(bench.root / "n1") == before
    assert before.position.members == bench.members


def test_directory_in_use_missing_or_damaged_is_refused(bench: Bench) -> None:
    write(bench)
    bench.run(1)
    stop_all(bench)
    data = bench.root / "n2" / "db" / "data.mdb"
    data.write_bytes(data.read_bytes().replace(REASON.encode(), REASON.upper().encode()))
    with data_dir_locked(bench.root / "n1"):
        for name, reason in {"n1": "in use", "n2": "corrupt", "n9": "not a Horae data directory"}.items():
            for operation in (offline.inspect, offline.defragment, lambda path: offline.recover(path, pause=True)):
                with pytest.raises(StoreUnusable, match=reason):
                    operation(bench.root / name)
    assert not (bench.root / "n9").exists()


def test_directory_with_a_corruption_alarm_is_only_a_last_resort(bench: Bench) -> None:
    stop_all(bench)
    report_damage(bench.root / "n2", "it was rolled back")
    with pytest.raises(StoreUnusable, match="rolled back"):
        offline.recover(bench.root / "n2", pause=True)
    offline.recover(bench.root / "n2", pause=True, ignore_alarm=True)
    assert pending_damage(bench.root / "n2") is None


def test_directory_that_never_joined_a_cluster_is_refused(bench: Bench) -> None:
    bench.start("n4", peers=("n4", "n5"))
    stop_all(bench)
    with pytest.raises(StoreUnusable, match="another node's directory"):
        offline.recover(bench.root / "n4", pause=True)


def test_defragmented_node_keeps_its_log_and_vote(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    write(bench)
    bench.run(1)
    bench.crash("n2")
    before = offline.inspect(bench.root / "n2")
    with monkeypatch.context() as patch, pytest.raises(StoreUnusable, match="power"):
        patch.setattr(raftlog.offline, "sync_path", lose_power)
        offline.defragment(bench.root / "n2")
    size_before, size_after = offline.defragment(bench.root / "n2")
    assert size_after < size_before and offline.inspect(bench.root / "n2") == before
    assert sorted(path.name for path in (bench.root / "n2").iterdir()) == ["db", "lock"]
    bench.crash("n1")
    start(bench, "n2")
    assert bench.nodes["n2"].status.quorum and has_the_write(bench, "n2")


def lose_power(path: Path) -> None:
    raise OSError("power loss")


def restore_from(bench: Bench, source: str, *names: str) -> None:
    file = bench.root / "backup"
    with offline.reading_backup(bench.root / source, SystemClock()) as (_, parts):
        file.write_bytes(b"".join(parts))
    for name in names:
        shutil.rmtree(bench.root / name)
        restore(file, bench.root / name)


def test_restored_node_neither_joins_nor_disturbs_a_running_cluster(bench: Bench) -> None:
    bench.crash("n3")
    restore_from(bench, "n3", "n3")
    start(bench, "n3")
    assert "restored from a backup" in bench.nodes["n3"].status.waiting_reason
    assert (bench.nodes["n3"].status.leader, bench.nodes["n1"].status.role) == (None, Role.LEADER)


def test_restored_members_wait_until_all_have_the_same_backup(bench: Bench) -> None:
    old_id = bench.nodes["n1"].status.cluster_id
    stop_all(bench)
    restore_from(bench, "n1", "n1")
    for name in ("n2", "n3"):
        shutil.rmtree(bench.root / name)
    start(bench, *bench.members)
    assert all("same backup" in node.status.waiting_reason for node in bench.nodes.values())
    for name in ("n2", "n3"):
        bench.crash(name)
        shutil.rmtree(bench.root / name)
        restore(bench.root / "backup", bench.root / name)
    start(bench, "n2", "n3")
    assert all(node.status.quorum and node.status.cluster_id != old_id for node in bench.nodes.values())
