"""Scheduled backups by several nodes that share one log, and their stores."""

import asyncio
import random
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from node.base.s3 import PART_BYTES, S3Store, StoreError
from node.service.backups.format import check
from node.service.backups.scheduled import BackupSchedule, ScheduledBackups
from node.service.backups.stores import FolderBackupStore
from node.service.cluster.service import Cluster
from statemachine.model.limits import ALONE_RENEWALS
from statemachine.model.records import BackupStatus
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import RenewSession
from tests.support.node.fixtures import LiveNode
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, s3_server
from tests.support.statemachine.driver import open_session

YEAR_S = 365 * 86_400
"""An interval so long that the real clock does not end it during a test."""


def backups_of(idle: LiveNode, node: str, folder: Path, *, interval_s: int = YEAR_S) -> ScheduledBackups:
    assert isinstance(idle.service.cluster, Cluster)
    deps = idle.service.cluster._deps
    schedule = BackupSchedule(store=FolderBackupStore(folder), interval_s=interval_s, keep=2)
    return ScheduledBackups(replace(deps, identity=replace(deps.identity, node=node)), schedule)


def status_of(idle: LiveNode) -> BackupStatus:
    with idle.read_view() as view:
        return view.backup_status()


def names_in(folder: Path) -> set[str]:
    return {path.name for path in folder.glob("*")}


async def test_one_node_takes_each_intervals_backup(idle: LiveNode, tmp_path: Path) -> None:
    for node in ("n1", "n2", "n1"):
        assert await backups_of(idle, node, tmp_path / node).step()
    [file] = (tmp_path / "n1").iterdir()
    assert names_in(tmp_path / "n2") == set()
    assert check(file).applied_index > 0 and file.stat().st_mode & 0o077 == 0
    status = status_of(idle)
    assert (status.last_node, status.last_location, status.last_bytes) == ("n1", str(file), file.stat().st_size)


async def test_backup_waits_for_the_cluster_clock_after_a_recovery(idle: LiveNode, tmp_path: Path) -> None:
    now_ms, backups = idle.clock.wall_ms(), backups_of(idle, "n1", tmp_path / "backups")
    idle.log.apply([encode_command(open_session("n1", 1, now_ms=now_ms - 3_600_000, slots=1, ahead=1))])
    assert await backups.step()
    assert status_of(idle) == BackupStatus()
    for renewal in range(1, ALONE_RENEWALS + 2):
        renew = RenewSession(now_ms=idle.clock.wall_ms(), node="n1", incarnation=1, renewal=renewal)
        idle.log.apply([encode_command(renew)])
    assert await backups.step()
    assert (status_of(idle).last_success_ms or 0) >= now_ms


async def test_failure_is_recorded_until_another_node_succeeds(idle: LiveNode, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert not await backups_of(idle, "n1", tmp_path / "file" / "backups").step()
    assert "Not a directory" in str(status_of(idle).last_error) and status_of(idle).last_success_ms is None
    assert b"horae_backup_failed 1" in idle.service.cluster.metrics_text()[0]
    assert await backups_of(idle, "n2", tmp_path / "backups").step()
    assert (status_of(idle).last_error, status_of(idle).last_node) == (None, "n2")


async def test_retention_deletes_only_own_old_files_and_only_after_a_success(
    idle: LiveNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "backups"
    folder.mkdir()
    own = [f"horae-{idle.log.status.cluster_id}-200{year}0101T000000Z.backup" for year in range(3)]
    foreign = {"horae-0123456789abcdef-19990101T000000Z.backup", f"{own[0]}.keep", "notes.txt"}
    foreign.add(own[0].replace("-20000101T", "-20990101T"))  # from a wrong clock, so it does not count
    for name in (*own, *foreign, f"{own[0]}.ab12.partial"):
        (folder / name).touch()
    with monkeypatch.context() as patch:
        patch.setattr("node.service.backups.format.BACKUP_S_MAX", -1.0)
        assert not await backups_of(idle, "n1", folder).step()
    assert names_in(folder) == {*own, *foreign}
    assert await backups_of(idle, "n1", folder).step()
    assert names_in(folder) == {own[-1], Path(str(status_of(idle).last_location)).name, *foreign}


async def test_cancelled_backup_leaves_no_file(tmp_path: Path) -> None:
    started = asyncio.Event()

    async def parts() -> AsyncIterator[bytes]:
        yield b"first"
        started.set()
        await asyncio.Event().wait()

    writing = asyncio.create_task(FolderBackupStore(tmp_path).put("a.backup", parts()))
    await started.wait()
    assert "a.backup" not in names_in(tmp_path)
    writing.cancel()
    await asyncio.wait([writing])
    assert names_in(tmp_path) == set()


@pytest.mark.slow
async def test_s3_upload_in_several_parts_is_complete_or_absent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = random.randbytes(2 * PART_BYTES + 5)

    async def parts(*, fail: bool) -> AsyncIterator[bytes]:
        for start in range(0, len(data), 2**17):
            yield data[start : start + 2**17]
        if fail:
            raise TimeoutError

    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
    with s3_server(tmp_path) as endpoint:
        store = S3Store(f"s3://{BUCKET}/a/b", endpoint, "backup-store")
        assert await store.names() == []
        await store.put("complete", parts(fail=False))
        with pytest.raises(StoreError):
            await store.put("interrupted", parts(fail=True))
        assert await store.names() == ["complete"]
        assert b"".join(store.read("complete")) == data
