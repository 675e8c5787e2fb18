"""Backup and restore."""

from contextlib import aclosing, closing
from pathlib import Path

import pytest

import node.service.backups.format
from node.base.clock import SystemClock
from node.interface.errors import Overloaded, Unavailable
from node.service.backups.format import BadBackup, NotEmpty, check, read_backup, restore
from node.session.alarms import record_alarm
from raftlog.base.errors import NoQuorum
from raftlog.process import database_path
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import MetaStore
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Alarm
from statemachine.model.targets import NoopTarget
from statemachine.reader import StateReader
from tests.support.node.fixtures import LiveNode


async def backed_up(idle: LiveNode, file: Path, *, jobs: int = 3) -> Path:
    for number in range(jobs):
        job = await idle.service.jobs.create(
            JobRequest(name=f"job {number}", schedule="@every 1h", target=NoopTarget())
        )
        await idle.service.jobs.run_now(job.job_id)
    return written(file, b"".join([part async for part in idle.service.cluster.backup()]))


def written(file: Path, data: bytes) -> Path:
    file.write_bytes(data)
    return file


def names_in(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


async def test_restore_reproduces_the_state(idle: LiveNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node.service.backups.format, "CHUNK_BYTES", 500)
    file = await backed_up(idle, tmp_path / "backup")
    header = restore(file, tmp_path / "made" / "n1")
    assert header.applied_index == idle.log.index
    reader = StateReader(str(database_path(tmp_path / "made" / "n1")))
    with reader.read_view() as restored, idle.read_view() as state:
        assert restored.applied_index() == header.applied_index
        assert restored.scheduling().is_restored
        assert restored.jobs() == state.jobs()
        assert list(restored.waiting_run_ids()) == list(state.waiting_run_ids())
    reader.close()


@pytest.mark.parametrize("rebuilt", [False, True])
async def test_restore_drops_the_alarms_of_the_old_cluster(idle: LiveNode, tmp_path: Path, rebuilt: bool) -> None:
    assert await record_alarm(idle.log, SystemClock(), Alarm(node="n2", raised_ms=1, reason="bad", rebuilt=rebuilt))
    restore(await backed_up(idle, tmp_path / "backup"), tmp_path / "n1")
    with closing(StateReader(str(database_path(tmp_path / "n1")))) as reader, reader.read_view() as restored:
        assert not restored.alarms()


async def test_restored_log_starts_after_the_state_with_unused_incarnations(idle: LiveNode, tmp_path: Path) -> None:
    file = await backed_up(idle, tmp_path / "backup")
    header = restore(file, tmp_path / "n1")
    disk = LmdbDisk(database_path(tmp_path / "n1"))
    meta = MetaStore(disk)
    journal = LmdbJournal(disk, meta, cache_bytes=1000)
    assert journal.checked(header.applied_index) == header.applied_index == journal.last_index
    assert journal.current_term == header.term
    assert meta.origin() and not meta.cluster_id(), "restored members found a new cluster"
    assert meta.next_incarnation() > idle.log.incarnation + 1000
    disk.close()


async def test_restore_into_a_non_empty_directory_is_rejected(idle: LiveNode, tmp_path: Path) -> None:
    file = await backed_up(idle, tmp_path / "backup")
    (tmp_path / "n1").mkdir()
    (tmp_path / "n1" / "db").mkdir()
    with pytest.raises(NotEmpty):
        restore(file, tmp_path / "n1")
    (tmp_path / "empty").mkdir()
    restore(file, tmp_path / "empty")
    with pytest.raises(NotEmpty):
        restore(file, tmp_path / "empty")


@pytest.mark.parametrize("damage", ["cut", "changed", "longer", "other"])
async def test_damaged_backup_leaves_no_data_directory(idle: LiveNode, tmp_path: Path, damage: str) -> None:
    file = await backed_up(idle, tmp_path / "backup")
    data = file.read_bytes()
    middle = len(data) // 2
    file.write_bytes(
        {
            "cut": data[:-1],
            "changed": data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :],
            "longer": data + b"\0",
            "other": b"SQLite format 3\0" * 8,
        }[damage]
    )
    with pytest.raises(BadBackup):
        restore(file, tmp_path / "n1")
    assert not [name for name in names_in(tmp_path) if "n1" in name]


async def test_backup_with_a_newer_format_is_rejected(
    idle: LiveNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node.service.backups.format, "FORMAT_VERSION", 99)
    file = await backed_up(idle, tmp_path / "backup")
    monkeypatch.undo()
    with pytest.raises(BadBackup, match="format 99"):
        check(file)


async def test_oversized_chunk_length_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "backup"
    file.write_bytes(node.service.backups.format.MAGIC + b"\xff\xff\xff\xff")
    with file.open("rb") as opened, pytest.raises(BadBackup, match="length"):
        read_backup(opened)


async def test_node_streams_one_backup_at_a_time(idle: LiveNode, tmp_path: Path) -> None:
    async with aclosing(idle.service.cluster.backup()) as parts:
        await anext(parts)
        with pytest.raises(Overloaded):
            await anext(idle.service.cluster.backup())
    await backed_up(idle, tmp_path / "backup")


async def test_slow_backup_download_times_out(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node.service.backups.format, "BACKUP_S_MAX", -1.0)
    with pytest.raises(TimeoutError):
        async for _ in idle.service.cluster.backup():
            pass


async def test_backup_requires_a_quorum(idle: LiveNode) -> None:
    idle.log.cut = NoQuorum()
    with pytest.raises(Unavailable):
        await anext(idle.service.cluster.backup())
