"""Backups share incremental copies of the history files, and a restore brings them back."""

import asyncio
import json
import shutil
from contextlib import closing
from pathlib import Path

import pytest
from aiohttp.test_utils import TestClient
from click.testing import CliRunner, Result

from horae.cli.cluster.group import cluster
from node.archive.folder import ArchiveFolder
from node.archive.store import open_archive_bucket
from node.explain.member import check_dependencies
from node.service.backups.format import Backups
from node.service.backups.scheduled import BackupSchedule, ScheduledBackups
from node.service.backups.stores import FolderBackupStore
from raftlog.base.config import Identity
from raftlog.process import database_path
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.meta import MetaStore
from tests.support.httpapi.backend import Backend
from tests.support.node.archive import DAY_MS, advance, archive_of, archive_runs, files_of
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, s3_server


def copies_in(folder: Path) -> dict[str, int]:
    return {path.name: path.stat().st_ino for path in folder.glob("horae-*-history/*")}


async def run_cli(*arguments: object) -> Result:
    return await asyncio.to_thread(CliRunner().invoke, cluster, list(map(str, arguments)))


async def test_scheduled_backups_copy_each_file_once_and_keep_it_while_listed(backend: Backend, tmp_path: Path) -> None:
    schedule = BackupSchedule(store=FolderBackupStore(tmp_path), interval_s=3600, keep=2)
    backups = ScheduledBackups(archive_of(backend)._deps, schedule)
    await archive_runs(backend, keep_days=2)
    assert await backups.step()
    first = copies_in(tmp_path)
    await archive_runs(backend)
    assert await backups.step()
    both = copies_in(tmp_path)
    assert len(first) == 1 and len(both) == 2 and first.items() <= both.items()
    for expected in (both, {name: both[name] for name in both.keys() - first}):
        advance([backend], 3 * DAY_MS)
        await archive_of(backend).archiver.maintain()
        assert await backups.step()
        assert copies_in(tmp_path) == expected


@pytest.mark.slow
async def test_manual_backup_is_verified_and_restored_with_its_history(
    backend: Backend, api: TestClient, tmp_path: Path
) -> None:
    await archive_runs(backend)
    [file], backup = files_of(backend), tmp_path / "a.backup"
    for arguments in (
        ("backup", backup, "--server", api.make_url("/")),
        ("verify-backup", backup),
        ("restore", backup, "--data-dir", tmp_path / "data"),
    ):
        result = await run_cli(*arguments)
        assert result.exit_code == 0, result.output
        assert arguments[0] == "restore" or json.loads(result.output)["history_files"] == 1
    assert ArchiveFolder(tmp_path / "data" / "history").is_intact(file)

    [copy] = await asyncio.to_thread(lambda: list(tmp_path.glob("horae-*-history/*")))
    assert str(copy.parent) in (await run_cli("backup", backup, "--server", api.make_url("/"), "-o", "table")).output
    copy.write_bytes(bytes(file.size_bytes))
    assert "is corrupt" in (await run_cli("verify-backup", backup)).output
    shutil.rmtree(copy.parent)
    assert "--no-history" in (await run_cli("restore", backup, "--data-dir", tmp_path / "other")).output
    assert (await run_cli("restore", backup, "--data-dir", tmp_path / "other", "--no-history")).exit_code == 0


@pytest.mark.parametrize("part_bytes", [7, 2**20])
async def test_a_file_that_leaves_the_archive_during_a_manual_backup_is_kept(
    backend: Backend, api: TestClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, part_bytes: int
) -> None:
    stream = Backups.stream

    async def slow_stream(*arguments):
        header, *rest = [part async for part in stream(*arguments)]
        for start in range(0, len(header), part_bytes):
            yield header[start : start + part_bytes]
        async with asyncio.timeout(30):
            while file.name not in copies_in(tmp_path):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        advance([backend], 3 * DAY_MS)
        await archive_of(backend).archiver.maintain()
        yield b"".join(rest)

    await archive_runs(backend, keep_days=2)
    [file] = files_of(backend)
    monkeypatch.setattr(Backups, "stream", slow_stream)
    result = await run_cli("backup", tmp_path / "a.backup", "--server", api.make_url("/"))
    assert (result.exit_code, files_of(backend)) == (0, []), result.output
    assert (await run_cli("verify-backup", tmp_path / "a.backup")).exit_code == 0


@pytest.mark.slow
async def test_recent_runs_and_backups_do_not_need_s3(
    backend: Backend, api: TestClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
    monkeypatch.setattr("node.base.s3.PROBE_RETRY_S", 0.01)
    backend.log.status_changes["cluster_id"] = "c1"
    deps = archive_of(backend)._deps
    with s3_server(tmp_path) as endpoint:
        bucket = deps.archive.bucket = open_archive_bucket(f"s3://{BUCKET}/history", endpoint)
        await archive_runs(backend)
        [job] = backend.jobs()
        cached = backend.finish(backend.fire(job.job_id), b"local output")
        advance([backend], DAY_MS)
        await archive_of(backend).archiver.archive()
        monkeypatch.setattr("node.archive.cache.CACHE_BYTES_MAX", max(file.size_bytes for file in files_of(backend)))
        await archive_of(backend).replica.step()
        assert await bucket._responds() and backend.run(cached) is None
    assert await (await api.get(f"/v1/runs/{cached}/log")).text() == "local output"
    with monkeypatch.context() as patch:
        patch.setattr(bucket, "size", lambda key: pytest.fail("a cached file must not wait for S3"))
        await deps.archive.fetch_intact([max(files_of(backend), key=lambda file: file.until_ms)])
    recent = backend.finish(backend.fire(job.job_id), b"")
    page = await (await api.get(path := f"/v1/jobs/{job.job_id}/runs")).json()
    assert [run["run_id"] for run in page["items"]] == [recent, cached]

    watching = asyncio.create_task(bucket.watch())
    async with asyncio.timeout(60):
        while not bucket.is_down:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    watching.cancel()
    assert [one.code for one in check_dependencies(backend.log.status, [bucket])] == ["s3_unavailable"]
    older = await api.get(path, params={"cursor": page["next_cursor"]})
    assert older.status == 503 and "S3" in await older.text()

    result = await run_cli("backup", tmp_path / "a.backup", "--server", api.make_url("/"))
    assert result.exit_code == 0 and "1 of 2" in json.loads(result.stdout)["warning"]
    assert (await run_cli("verify-backup", tmp_path / "a.backup", "--no-history")).exit_code == 0
    store = FolderBackupStore(tmp_path / "scheduled")
    assert await ScheduledBackups(deps, BackupSchedule(store=store, interval_s=3600, keep=1)).step()
    assert any(name.endswith(".backup") for name in await store.names())
    assert "1 of 2" in await (await api.get("/v1/cluster")).text()


@pytest.mark.slow
async def test_an_offline_backup_copies_the_files_in_s3_or_says_how_to(
    backend: Backend, api: TestClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
    backend.log.status_changes["cluster_id"] = "c1"
    store, data_dir, backup = f"s3://{BUCKET}/history", tmp_path / "data", tmp_path / "offline.backup"
    with s3_server(tmp_path) as endpoint:
        archive_of(backend)._deps.archive.bucket = open_archive_bucket(store, endpoint)
        await archive_runs(backend)
        await run_cli("backup", tmp_path / "a.backup", "--server", api.make_url("/"), "--no-history")
        await run_cli("restore", tmp_path / "a.backup", "--data-dir", data_dir, "--no-history")
        with closing(LmdbDisk(database_path(data_dir))) as disk:  # As if its node had run.
            MetaStore(disk).open(Identity(node="n1", members=("n1",), cluster_id="c2"))
            disk.commit()
        warning = json.loads((await run_cli("backup", backup, "--data-dir", data_dir)).stdout)["warning"]
        assert "1 of 1" in warning and "--archive-store" in warning and "later" not in warning
        flags = ("--archive-store", store, "--archive-store-endpoint", endpoint)
        assert (
            json.loads((await run_cli("backup", backup, "--data-dir", data_dir, *flags)).stdout)["history_files"] == 1
        )
    assert (await run_cli("verify-backup", backup)).exit_code == 0
