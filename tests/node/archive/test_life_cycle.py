"""The archive on three nodes that share one state, keep their own files and talk over HTTP."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from math import inf
from pathlib import Path

import pytest
from aiohttp.test_utils import TestClient
from click.testing import CliRunner

from horae.cli.cluster.group import cluster
from node.archive import scan
from node.archive.manifest import ArchiveError
from node.archive.parquet.files import read_runs
from node.archive.replica import SCRUB_EVERY_S
from node.archive.store import ArchiveStore, open_archive_bucket
from node.base.keyring import Keyring
from node.base.right_of_way import RightOfWay
from node.interface.errors import Conflict
from node.service.backups.scheduled import BackupSchedule, ScheduledBackups
from node.service.backups.stores import FolderBackupStore
from raftlog.base.errors import OutcomeUnknown
from statemachine.model.history_files import HistoryFile
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import serve
from tests.support.node.archive import DAY_MS, advance, archive_of, archive_runs, files_of, finish_runs
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, bucket_at, s3_server

pytestmark = pytest.mark.slow

Nodes = list[Backend]


@pytest.fixture
async def nodes(backend: Backend, api: TestClient) -> AsyncIterator[Nodes]:
    async with AsyncExitStack() as stack:
        peers = [backend.add_peer(name) for name in ("n2", "n3")]
        for peer in peers:
            await stack.enter_async_context(serve(peer))
        yield [backend, *peers]


def store_of(node: Backend) -> ArchiveStore:
    return archive_of(node)._store


def paths_on(node: Backend) -> set[str]:
    return set(store_of(node).folder.sizes())


def archived_ids(node: Backend) -> list[str]:
    return sorted(run.run_id for file in files_of(node) for run in read_runs(store_of(node).source(file)))


def corrupt(node: Backend, file: HistoryFile) -> None:
    store_of(node).folder.path_of(file).write_bytes(bytes(file.size_bytes))


def disconnect(*nodes: Backend) -> None:
    for node in nodes:
        node.open_session("127.0.0.1:1")


async def collect_garbage(node: Backend) -> None:
    """Run the replica before and after the grace period."""
    await archive_of(node).replica.step()
    later_s = node.clock.monotonic() + 601
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(archive_of(node).replica._clock, "monotonic", lambda: later_s)
        await archive_of(node).replica.step()


async def test_runs_move_to_a_file_on_every_member(nodes: Nodes) -> None:
    run_ids = await archive_runs(*nodes, count=3)
    assert [nodes[0].run(run_id) for run_id in run_ids] == [None] * 3
    assert [archived_ids(node) for node in nodes] == [run_ids] * 3


async def test_few_runs_wait_for_more(nodes: Nodes) -> None:
    await finish_runs(nodes[0], 3)
    advance(nodes, 3_600_000)
    await archive_of(nodes[0]).archiver.archive()
    assert files_of(nodes[0]) == []


async def test_backlog_is_archived_in_bounded_passes(backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scan, "SLICE_ROWS", 2)
    monkeypatch.setattr(scan, "PASS_RUNS_MAX", 4)
    monkeypatch.setattr(scan, "PASS_KEPT_MAX", 2)
    kept = await finish_runs(backend, 3, keep_runs=5)
    run_ids = await archive_runs(backend, count=9)
    for _ in range(3):
        await archive_of(backend).archiver.archive()
    assert sorted(file.runs for file in files_of(backend)) == [4, 5]
    assert archived_ids(backend) == run_ids and all(map(backend.run, kept))


async def test_runs_stay_until_a_majority_has_the_file(nodes: Nodes) -> None:
    disconnect(*nodes[1:])
    with pytest.raises(ArchiveError, match="majority"):
        await archive_runs(*nodes)
    assert files_of(nodes[0]) == [] and len(paths_on(nodes[0])) == 1
    await collect_garbage(nodes[0])
    assert paths_on(nodes[0]) == set()
    async with serve(nodes[1]):
        await archive_of(nodes[0]).archiver.archive()
    assert [len(paths_on(node)) for node in nodes] == [1, 1, 0]


async def test_being_overtaken_by_another_leader_is_no_failure(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    run_ids = await finish_runs(nodes[0], 2)
    advance(nodes, DAY_MS)
    archiver, rival = (archive_of(node).archiver for node in nodes[:2])
    make_durable = archiver._manifest._make_durable

    async def overtaken(*arguments) -> None:
        await make_durable(*arguments)
        await rival.archive()

    monkeypatch.setattr(archiver._manifest, "_make_durable", overtaken)
    await archiver._work_off("archive runs", archiver.archive)
    assert archiver.last_error is None
    assert archived_ids(nodes[0]) == run_ids


async def test_five_members_need_three_copies(nodes: Nodes) -> None:
    nodes += [nodes[0].add_peer(name) for name in ("n4", "n5")]
    disconnect(*nodes[2:])
    with pytest.raises(ArchiveError, match="majority"):
        await archive_runs(*nodes)
    async with serve(nodes[4]):
        await archive_of(nodes[0]).archiver.archive()
    [file] = files_of(nodes[0])
    assert [node.name for node in nodes if file.path in paths_on(node)] == ["n1", "n2", "n5"]


async def test_interrupted_pass_leaves_a_duplicate_that_a_merge_drops(nodes: Nodes) -> None:
    leader = nodes[0]
    run_ids = await finish_runs(leader, 2)
    advance(nodes, 3 * DAY_MS)
    leader.log.shared.error_after_apply = OutcomeUnknown()
    with pytest.raises(ArchiveError):
        await archive_of(leader).archiver.archive()
    leader.log.shared.error_after_apply = None
    await archive_of(nodes[1]).archiver.archive()
    assert archived_ids(leader) == sorted(2 * run_ids)
    assert await archive_of(leader).archiver.maintain()
    await collect_garbage(nodes[2])
    assert archived_ids(nodes[2]) == run_ids and len(paths_on(nodes[2])) == 1


async def test_each_retention_class_expires_on_its_own_with_its_logs(nodes: Nodes) -> None:
    leader = nodes[0]
    await finish_runs(leader, output=b"output", keep_days=5)
    await leader.archive_logs()
    longest = await finish_runs(leader, keep_days=400)
    default = await archive_runs(*nodes)
    for days, expected, logs in ((6, longest + default, 1), (2, longest + default, 0), (83, longest, 0)):
        advance(nodes, days * DAY_MS)
        await archive_of(leader).archiver.maintain()
        assert set(expected) <= set(archived_ids(leader)) and len(leader.log_store.objects) == logs
    assert archived_ids(leader) == longest


async def test_raised_retention_applies_to_archived_runs(backend: Backend, api: TestClient) -> None:
    assert (await api.put("/v1/teams/red", json={"keep_days": 1})).status == 200
    by_job = await finish_runs(backend, 2, b"output", keep_days=1)
    unchanged = await finish_runs(backend, 3, b"output", keep_days=1)
    by_team = await finish_runs(backend, 1, b"output", team="red")
    by_cluster = await finish_runs(backend, 1, b"output", keep_days=1)
    job_urls = [f"/v1/jobs/{backend.run(runs[0]).job_id}" for runs in (by_job, by_cluster)]
    await backend.archive_logs()
    advance([backend], 7 * 3_600_000)
    await archive_of(backend).archiver.archive()
    assert archived_ids(backend) == sorted(by_job + unchanged + by_team + by_cluster)

    assert (await api.put("/v1/teams/red", json={"keep_days": 5})).status == 200
    for url, keep_days in zip(job_urls, (200, None), strict=True):
        assert (await api.patch(url, json={"keep_days": keep_days})).status == 200
    for days, kept in ((2, by_job + by_team + by_cluster), (6, by_job + by_cluster), (83, by_job), (180, [])):
        advance([backend], days * DAY_MS)
        assert await archive_of(backend).archiver.maintain()
        assert not await archive_of(backend).archiver.maintain()
        assert archived_ids(backend) == sorted(kept)
        assert len(backend.log_store.objects) == len(kept)
        page = await (await api.get(f"{job_urls[0]}/runs")).json()
        assert sorted(run["run_id"] for run in page["items"]) == (by_job if kept else [])


async def test_expired_file_stays_until_it_can_be_checked(nodes: Nodes) -> None:
    leader = nodes[0]
    await finish_runs(leader, keep_days=1)
    await archive_runs(*nodes, keep_days=2)
    unreadable, _ = files_of(leader)
    store_of(leader).folder.path_of(unreadable).unlink()
    advance(nodes, 3 * DAY_MS)
    disconnect(*nodes[1:])
    await archive_of(leader).archiver.maintain()
    assert files_of(leader) == [unreadable]
    async with serve(nodes[1]):
        await archive_of(leader).archiver.maintain()
    assert files_of(leader) == []


async def test_wiped_and_corrupt_copies_are_repaired(nodes: Nodes) -> None:
    run_ids = await archive_runs(*nodes)
    [file] = files_of(nodes[0])
    shutil.rmtree(store_of(nodes[2]).folder.root)
    corrupt(nodes[0], file)
    for node in (nodes[2], nodes[0]):
        await archive_of(node).replica.step()
        assert archived_ids(node) == run_ids and archive_of(node).status().files_missing == 0


async def test_manual_backup_repairs_a_corrupt_copy(nodes: Nodes, api: TestClient, tmp_path: Path) -> None:
    await archive_runs(*nodes)
    [file] = files_of(nodes[0])
    corrupt(nodes[0], file)
    arguments = ["backup", str(tmp_path / "a.backup"), "--server", str(api.make_url("/"))]
    result = await asyncio.to_thread(CliRunner().invoke, cluster, arguments)
    assert result.exit_code == 0, result.output
    assert store_of(nodes[0]).folder.is_intact(file)

    for node in nodes:
        corrupt(node, file)
    assert "the copy on node n1 is corrupt" in await (await api.get(f"/v1/cluster/history/{file.name}")).text()


async def test_scheduled_backup_repairs_a_corrupt_copy(nodes: Nodes, tmp_path: Path) -> None:
    await archive_runs(*nodes)
    [file] = files_of(nodes[0])
    corrupt(nodes[0], file)
    schedule = BackupSchedule(store=FolderBackupStore(tmp_path), interval_s=3600, keep=2)
    assert await ScheduledBackups(archive_of(nodes[0])._deps, schedule).step()
    assert store_of(nodes[0]).folder.is_intact(file)


async def test_merge_repairs_a_corrupt_copy(nodes: Nodes) -> None:
    run_ids = await archive_runs(*nodes) + await archive_runs(*nodes)
    for file in files_of(nodes[0]):
        corrupt(nodes[0], file)
    advance(nodes, 3 * DAY_MS)
    assert await archive_of(nodes[0]).archiver.maintain()
    assert len(files_of(nodes[0])) == 1 and archived_ids(nodes[0]) == run_ids


async def test_corrupt_copy_is_found_by_a_transfer_or_the_next_scrub(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    await archive_runs(*nodes)
    [file], replica, folder = files_of(nodes[0]), archive_of(nodes[0]).replica, store_of(nodes[0]).folder
    await replica.step()
    corrupt(nodes[0], file)
    shutil.rmtree(store_of(nodes[2]).folder.root)
    await store_of(nodes[2]).fetch([file])
    await replica.step()
    assert folder.is_intact(file) and store_of(nodes[2]).folder.is_intact(file)

    corrupt(nodes[0], file)
    later_s = nodes[0].clock.monotonic() + SCRUB_EVERY_S
    monkeypatch.setattr(replica._clock, "monotonic", lambda: later_s)
    await replica.step()
    assert folder.is_intact(file)


async def test_a_file_counts_as_missing_from_the_first_check_that_lacked_it(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    await archive_runs(*nodes)
    for node in nodes[:2]:
        shutil.rmtree(store_of(node).folder.root)
    archive, now_s = archive_of(nodes[0]), nodes[0].clock.monotonic()
    monkeypatch.setattr(archive.replica._clock, "monotonic", lambda: now_s)
    await archive.replica.step()
    now_s += 20
    assert archive.status().missing_s == 0  # It has fetched the file.

    shutil.rmtree(store_of(nodes[0]).folder.root)
    disconnect(nodes[2])
    for expected_s in (0, 20):
        await archive.replica.step()
        assert archive.status().missing_s == pytest.approx(expected_s)
        now_s += 20


async def test_last_copy_blocks_a_removal_and_a_lost_file_can_be_forgotten(nodes: Nodes, api: TestClient) -> None:
    await archive_runs(*nodes)
    [file] = files_of(nodes[0])
    await archive_of(nodes[0]).check_removal("n3")
    for node in nodes[:2]:
        shutil.rmtree(store_of(node).folder.root)
    with pytest.raises(Conflict, match="too few copies"):
        await nodes[0].service.cluster.remove_member("n3")
    assert await archive_of(nodes[0]).forget_lost() == ([], [])
    disconnect(nodes[2])
    await archive_of(nodes[0]).replica.step()
    assert "horae_archive_files_missing 1.0" in await (await api.get("/metrics")).text()
    for dry_run, left in ((True, [file]), (False, [])):
        response = await api.post("/v1/cluster/history:forget", json={"dry_run": dry_run})
        assert await response.json() == {"files": [file.path], "runs": 1, "unreachable": ["n3"]}
        assert files_of(nodes[0]) == left


async def test_peer_requests_need_the_cluster_secret(nodes: Nodes, api: TestClient) -> None:
    for headers in ({}, {"Horae-Archive-Request": "zz"}, {"Horae-Archive-Request": "00" * 40}):
        assert (await api.get("/internal/archive", headers=headers)).status == 401
    nodes[0].use_keyring(Keyring.of_secret(b"the secret of another cluster"))
    with pytest.raises(ArchiveError, match="Only the nodes of this cluster"):
        await archive_runs(*nodes)


async def test_a_read_repairs_the_copy_that_it_needs(nodes: Nodes) -> None:
    [run_id] = await archive_runs(*nodes)
    [file] = files_of(nodes[0])
    shutil.rmtree(store_of(nodes[2]).folder.root)
    corrupt(nodes[0], file)
    assert [(await node.service.runs.get(run_id))[0].run_id for node in (nodes[2], nodes[0])] == [run_id] * 2


async def test_a_cursor_survives_a_merge(nodes: Nodes) -> None:
    leader, run_ids = nodes[0], []
    job_id = await leader.create_job()
    for _ in range(2):
        run_ids += [leader.finish(leader.fire(job_id)) for _ in range(2)]
        advance(nodes, 7 * 3_600_000)
        await archive_of(leader).archiver.archive()
    first = await leader.service.runs.list(job_id, limit=1)
    advance(nodes, 3 * DAY_MS)
    assert await archive_of(leader).archiver.maintain()
    await collect_garbage(leader)
    rest = await leader.service.runs.list(job_id, cursor=first.next_cursor)
    assert [run.run_id for run in (*first.items, *rest.items)] == archived_ids(leader)[::-1] == run_ids[::-1]


async def test_archive_in_s3(nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
    leader = nodes[0]
    leader.log.status_changes["cluster_id"] = "c1"
    run_ids = await archive_runs(*nodes)
    with s3_server(tmp_path) as endpoint:
        bucket = open_archive_bucket(f"s3://{BUCKET}/history", endpoint)
        for node in nodes:
            store_of(node).bucket = bucket
        run_ids += await archive_runs(*nodes, count=2)
        assert sorted(str(file.store) for file in files_of(leader)) == ["None", "c1"]
        advance(nodes, 3 * DAY_MS)
        while await archive_of(leader).archiver.maintain():
            pass
        await collect_garbage(leader)
        assert archived_ids(nodes[1]) == run_ids
        assert set(bucket.sizes("c1")) == {file.path for file in files_of(leader) if file.store}
        assert await archive_of(leader).forget_lost() == ([], [])
        assert (await nodes[1].service.runs.get(run_ids[-1]))[0].run_id == run_ids[-1]
    [run_id] = await finish_runs(leader)
    advance(nodes, DAY_MS)
    with pytest.raises(OSError, match="archive store"):
        await archive_of(leader).archiver.archive()
    assert leader.run(run_id) is not None


async def test_file_that_s3_has_lost_spreads_from_one_member(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As after a restore on one member, when the original cluster has since merged the files of the backup."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
    with s3_server(tmp_path) as endpoint:
        for node in nodes:
            store_of(node).bucket = open_archive_bucket(f"s3://{BUCKET}/history", endpoint)
        nodes[0].log.status_changes["cluster_id"] = "original"
        [run_id] = await archive_runs(*nodes)
        [file] = files_of(nodes[0])
        await archive_runs(*nodes)
        nodes[0].log.status_changes["cluster_id"] = "restored"
        saved, key = tmp_path / "saved", f"history/original/{file.path}"
        saved.write_bytes(bucket_at(endpoint).get(key).bytes())
        bucket_at(endpoint).delete(key)
        replica = archive_of(nodes[2]).replica
        await replica.step()
        assert replica.status.files_missing == 1

        store_of(nodes[0]).folder.publish(saved, file)
        assert (await nodes[1].service.runs.get(run_id))[0].run_id == run_id
        await replica.step()
        assert replica.status.files_missing == 0
        assert [paths_on(node) for node in nodes] == [{file.path}] * 3


@pytest.mark.parametrize(("lag_max_s", "rests"), [(inf, 1), (0, 0)])
async def test_archiving_gives_way_to_runs_unless_it_is_far_behind(
    backend: Backend, monkeypatch: pytest.MonkeyPatch, lag_max_s: float, rests: int
) -> None:
    rested = []

    async def rest(_: RightOfWay, worked_s: float) -> None:
        rested.append(worked_s)

    monkeypatch.setattr(RightOfWay, "rest", rest)
    monkeypatch.setattr("node.archive.archiver.YIELDING_LAG_MAX_S", lag_max_s)
    run_ids = await archive_runs(backend, count=3)
    assert archived_ids(backend) == sorted(run_ids)
    assert len(rested) == rests
