"""At-least-once upload of run logs despite store failures, crashes and eviction."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from node.interface.errors import LogStoreUnavailable, NotFound
from node.runlogs import remote
from node.runlogs.local import FOLDER_SHIFT, LogFolder
from node.runlogs.remote import LogStore, UploadStats
from node.runlogs.segments import BLOCK_BYTES
from node.runlogs.store import RunLogs
from node.runlogs.truncated import TruncatedLog, encode_log
from statemachine.protocol.codec import encode_event
from statemachine.protocol.events import RunsPruned
from tests.support.node.fixtures import open_node
from tests.support.node.object_stores import MemoryStore

ONE = TruncatedLog(head=b"one")
WAIT_S = 10.0


def run_id(number: int) -> str:
    return f"{number << FOLDER_SHIFT:012x}-j"


def key(number: int, attempt: int = 1) -> str:
    return f"{run_id(number)[:6]}/{run_id(number)}.{attempt}.log.gz"


@pytest.fixture(autouse=True)
def no_retry_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(remote, "RETRY_AFTER_S", 0.0)


@pytest.fixture
def store() -> MemoryStore:
    return MemoryStore()


def opened(tmp_path: Path, store: MemoryStore, *, bytes_max: int = 10**9) -> RunLogs:
    return RunLogs(LogFolder(tmp_path / "logs", bytes_max=bytes_max), node="n1", store=store)


def write_log(logs: RunLogs, number: int, output: bytes = b"one") -> None:
    live = logs.open(run_id(number), 1)
    live.write(output)
    logs.close(live)


@contextlib.asynccontextmanager
async def uploading(logs: RunLogs) -> AsyncIterator[None]:
    """Run the uploader, and wait on exit until the queue is empty."""
    task = asyncio.create_task(logs.upload())
    yield
    async with asyncio.timeout(WAIT_S):
        await logs.shutdown(WAIT_S)
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task


async def test_log_is_uploaded_when_its_attempt_finishes(tmp_path: Path, store: MemoryStore) -> None:
    logs = opened(tmp_path, store)
    async with uploading(logs):
        write_log(logs, 1)
        write_log(logs, 2, b"x" * 100_000)
    assert store.objects == {key(1): encode_log(ONE), key(2): encode_log(TruncatedLog(head=b"x" * 100_000))}
    assert logs.stats.uploads == UploadStats(uploaded=2)
    assert list((tmp_path / "logs" / "to-upload").iterdir()) == []


async def test_log_queued_twice_is_uploaded_once(tmp_path: Path, store: MemoryStore) -> None:
    folder = LogFolder(tmp_path / "logs", bytes_max=10**9)
    folder.write(run_id(1), 1, ONE)
    archive = LogStore(store, folder)
    await archive.add([(run_id(1), 1, "t")])
    await archive.add([(run_id(1), 1, "t")])
    assert archive.stats.waiting == 1


async def test_failed_uploads_are_retried(tmp_path: Path, store: MemoryStore) -> None:
    logs = opened(tmp_path, store)
    store.failures = 5
    async with uploading(logs):
        for number in range(3):
            write_log(logs, number)
    assert set(store.objects) == {key(number) for number in range(3)}
    assert logs.stats.uploads == UploadStats(uploaded=3, failed=5)


async def test_uploads_resume_after_a_crash(tmp_path: Path, store: MemoryStore) -> None:
    killed = opened(tmp_path, store)
    write_log(killed, 1)
    await killed.flush()
    half = opened(tmp_path, store).open(run_id(2), 1)
    half.write(b"x" * 100_000)
    await half.contents()
    again = opened(tmp_path, store)
    async with uploading(again):
        await again.start()
    assert set(store.objects) == {key(1), key(2)}


async def test_queued_upload_survives_eviction(tmp_path: Path, store: MemoryStore) -> None:
    logs = opened(tmp_path, store, bytes_max=4 * BLOCK_BYTES)
    for number in range(10):
        write_log(logs, number)
        await logs.flush()
    assert await logs.read(run_id(0), 1) is None
    async with uploading(logs):
        assert logs.stats.uploads.waiting == 10
    assert len(store.objects) == 10
    assert await logs.read_archived(run_id(0), 1) == ONE


async def test_queue_overflow_drops_and_counts_the_oldest_upload(tmp_path: Path, store: MemoryStore) -> None:
    folder = LogFolder(tmp_path / "logs", bytes_max=10**9)
    archive = LogStore(store, folder, queue_length_max=2)
    for number in range(3):
        folder.write(run_id(number), 1, ONE)
        await archive.add([(run_id(number), 1, "t")])
    assert archive.stats == UploadStats(dropped=1, waiting=2)
    assert folder.queued_uploads() == [f"{run_id(number)}.1.log.gz" for number in (1, 2)]


async def test_a_team_that_floods_the_queue_drops_only_its_own_uploads(tmp_path: Path, store: MemoryStore) -> None:
    folder = LogFolder(tmp_path / "logs", bytes_max=10**9)
    archive = LogStore(store, folder, queue_length_max=4)
    for number, team in enumerate(["blue", *["red"] * 7, "green"]):
        folder.write(run_id(number), 1, ONE)
        await archive.add([(run_id(number), 1, team)])
    assert folder.queued_uploads() == [f"{run_id(number)}.1.log.gz" for number in (0, 6, 7, 8)]


async def test_teams_take_turns_at_uploading(
    tmp_path: Path, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(remote, "UPLOAD_CONCURRENCY", 1)
    logs = opened(tmp_path, store)
    for number, team in enumerate(["red", "red", "red", "blue"]):
        (live := logs.open(run_id(number), 1, team)).write(b"one")
        logs.close(live)
    await logs.flush()
    async with uploading(logs):
        pass
    assert list(store.objects) == [key(number) for number in (0, 3, 1, 2)]


async def test_archived_log_is_readable_and_deleted_with_its_run(tmp_path: Path, store: MemoryStore) -> None:
    logs = opened(tmp_path, store)
    async with uploading(logs):
        write_log(logs, 1)
    assert await logs.read_archived(run_id(1), 1) == ONE
    assert await logs.read_archived(run_id(1), 2) is None
    await logs.remove(run_id(1), 2)
    assert (store.objects, await logs.read(run_id(1), 1)) == ({}, None)


async def test_archived_log_is_deleted_only_if_in_store_is_set(tmp_path: Path, store: MemoryStore) -> None:
    logs, other = opened(tmp_path / "a", store), opened(tmp_path / "b", store)
    async with uploading(logs):
        write_log(logs, 1)
    other.remove_in_background([(run_id(1), 1)], in_store=False)
    await other.flush()
    assert list(store.objects) == [key(1)]
    logs.remove_in_background([(run_id(1), 1)], in_store=True)
    await logs.flush()
    assert store.objects == {}


async def test_only_the_node_that_pruned_a_run_deletes_its_archived_log(tmp_path: Path, store: MemoryStore) -> None:
    async with open_node(tmp_path, log_store=store) as idle:
        for node, left in (("n2", [key(1)]), ("n1", [])):
            store.objects[key(1)] = encode_log(ONE)
            idle.node.runtime._on_events(1, [encode_event(RunsPruned(runs=((run_id(1), 1),), by=node))])
            await idle.node.service.logs._logs.flush()
            assert list(store.objects) == left


async def test_deleting_a_run_cancels_its_queued_upload(tmp_path: Path, store: MemoryStore) -> None:
    """A late upload would never be deleted, because another node has already deleted the run's objects."""
    logs = opened(tmp_path, store)
    write_log(logs, 1)
    await logs.flush()
    logs.remove_in_background([(run_id(1), 1)], in_store=False)
    await logs.flush()
    async with uploading(logs):
        write_log(logs, 2)
    assert list(store.objects) == [key(2)]


async def test_unavailable_store_and_corrupt_object_are_reported(tmp_path: Path, store: MemoryStore) -> None:
    logs = opened(tmp_path, store)
    store.failures = 1
    with pytest.raises(LogStoreUnavailable):
        await logs.read_archived(run_id(1), 1)
    store.objects[key(1)] = b"no log"
    with pytest.raises(NotFound, match="corrupt"):
        await logs.read_archived(run_id(1), 1)


async def test_shutdown_warns_about_pending_uploads_after_its_timeout(
    tmp_path: Path, store: MemoryStore, caplog: pytest.LogCaptureFixture
) -> None:
    logs = opened(tmp_path, store)
    write_log(logs, 1)
    await logs.shutdown(0.0)
    assert [(record.levelname, record.args) for record in caplog.records] == [("WARNING", (1,))]


async def test_nothing_is_queued_without_a_store(tmp_path: Path) -> None:
    logs = RunLogs(LogFolder(tmp_path / "logs", bytes_max=10**9), node="n1")
    write_log(logs, 1)
    await logs.upload()
    await logs.shutdown(0.0)
    assert await logs.read_archived(run_id(1), 1) is None
    assert logs.stats.uploads is None
