"""RunLogs: capture, storage, crash recovery and deletion."""

import asyncio
import errno
import random
import threading
import tracemalloc
from pathlib import Path
from typing import Any

import pytest

from executor.base.output_limits import MIB
from node.interface.errors import NotFound
from node.runlogs import batcher
from node.runlogs.batcher import SMALL_BYTES_MAX
from node.runlogs.live_log import LiveLog
from node.runlogs.local import FOLDER_SHIFT, LogFolder
from node.runlogs.segments import BLOCK_BYTES
from node.runlogs.store import RunLogs
from node.runlogs.truncated import TruncatedLog
from statemachine.protocol.codec import encode_event
from statemachine.protocol.events import RunsPruned
from tests.support.node.fixtures import LiveNode

RUN_ID = f"{1_796_004_000_000:012x}-01JDAAAAAAAAAAAAAAAAAAAAAA"
SPAN_MS = 1 << FOLDER_SHIFT
LONG = b"0123456789abcdef" * (SMALL_BYTES_MAX // 4)


def opened(tmp_path: Path, *, bytes_max: int = 10**9) -> RunLogs:
    return RunLogs(LogFolder(tmp_path / "logs", bytes_max=bytes_max), node="n1")


@pytest.fixture
def logs(tmp_path: Path) -> RunLogs:
    return opened(tmp_path)


def files_in(tmp_path: Path) -> list[str]:
    return sorted(path.name for path in tmp_path.rglob("*") if path.is_file())


def write_log(logs: RunLogs, run_id: str, output: bytes) -> LiveLog:
    live = logs.open(run_id, 1)
    live.write(output)
    logs.close(live)
    return live


async def followed(logs: RunLogs, offset: int = 0) -> bytes:
    return b"".join([piece.data async for piece in logs.follow(RUN_ID, 1, offset)])


@pytest.mark.parametrize("output", [b"short", LONG * 200], ids=["short", "truncated"])
@pytest.mark.parametrize("finishes", ["before", "after", "never"])
def test_log_survives_an_exit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, output: bytes, finishes: str) -> None:
    monkeypatch.setattr("node.runlogs.live_log.FLUSH_AFTER_S", 0)
    errors: list[object] = []

    async def exit_node() -> None:
        loop, logs = asyncio.get_running_loop(), opened(tmp_path)
        loop.set_exception_handler(lambda _, context: errors.append(context))
        live = logs.open(RUN_ID, 1)
        live.write(output)
        if finishes == "before":
            logs.close(live)
        await logs.stop()
        await loop.shutdown_default_executor()
        if finishes != "before":
            live.write(b"late")
            await asyncio.sleep(0.01)
        if finishes == "after":
            logs.close(live)

    async def restart_node() -> TruncatedLog | None:
        logs = opened(tmp_path)
        await logs.start()
        return await logs.read(RUN_ID, 1)

    asyncio.run(exit_node())
    log = asyncio.run(restart_node())
    expected = output + b"late" if finishes == "after" else output
    assert not errors and log is not None and log.total_bytes == len(expected)
    assert expected.startswith(log.head) and expected.endswith(log.tail)


@pytest.mark.parametrize(
    ("output", "file"), [(b"short", f"{RUN_ID[:12]}.000001.segment"), (LONG, f"{RUN_ID}.1.log.gz")]
)
async def test_log_is_readable_during_and_after_the_attempt(
    logs: RunLogs, tmp_path: Path, output: bytes, file: str
) -> None:
    live = logs.open(RUN_ID, 1)
    live.write(output[:3])
    assert await logs.read(RUN_ID, 1) == TruncatedLog(head=output[:3])
    live.write(output[3:])
    assert logs.close(live) == len(output)
    assert await logs.read(RUN_ID, 1) == TruncatedLog(head=output)
    await logs.flush()
    assert await logs.read(RUN_ID, 1) == TruncatedLog(head=output)
    assert await opened(tmp_path).read(RUN_ID, 1) == TruncatedLog(head=output)
    assert files_in(tmp_path) == [file]


async def test_attempt_without_output_creates_no_file(logs: RunLogs, tmp_path: Path) -> None:
    assert logs.close(logs.open(RUN_ID, 1)) is None
    assert await logs.read(RUN_ID, 1) is None
    assert files_in(tmp_path) == []


async def test_follow_returns_all_output_and_ends_with_the_attempt(logs: RunLogs) -> None:
    live = logs.open(RUN_ID, 1)
    following = asyncio.create_task(followed(logs))
    for start in range(0, len(LONG), 7_001):
        live.write(LONG[start : start + 7_001])
        await asyncio.sleep(0)
    logs.close(live)
    assert await following == await followed(logs) == LONG
    await logs.flush()
    assert await followed(logs) == LONG
    assert await followed(logs, len(LONG) - 5) == LONG[-5:]
    assert await followed(logs, 10**9) == b""


async def test_follow_switches_from_the_live_log_to_the_stored_log(logs: RunLogs) -> None:
    live = logs.open(RUN_ID, 1)
    live.write(LONG)
    await live.contents()
    reader = logs.follow(RUN_ID, 1, 0)
    first = await anext(reader)
    logs.close(live)
    await logs.flush()
    assert first.data + b"".join([piece.data async for piece in reader]) == LONG


async def test_live_logs_are_recovered_after_a_crash(logs: RunLogs, tmp_path: Path) -> None:
    live = logs.open(RUN_ID, 1)
    live.write(LONG)
    await live.contents()
    again = opened(tmp_path)
    current = again.open(RUN_ID, 2)
    current.write(LONG)
    await current.contents()
    await again.start()
    assert await again.read(RUN_ID, 1) == TruncatedLog(head=LONG)
    assert again.close(current) == len(LONG)
    await again.flush()
    assert await again.read(RUN_ID, 2) == TruncatedLog(head=LONG)
    assert files_in(tmp_path) == [f"{RUN_ID}.{attempt}.log.gz" for attempt in (1, 2)]


@pytest.mark.parametrize("output", [b"short", LONG])
async def test_full_disk_loses_only_the_affected_log(
    logs: RunLogs, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, output: bytes
) -> None:
    def disk_full(*_: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as full:
        full.setattr(LogFolder, "write", disk_full)
        full.setattr(LogFolder, "write_batch", disk_full)
        live = write_log(logs, RUN_ID, output)
        assert await logs.read(RUN_ID, 1) == TruncatedLog(head=output)
        await logs.flush()
    assert await logs.read(live.run_id, 1) is None
    assert "[Errno 28]" in caplog.text
    assert logs.stats.lost == 1
    write_log(logs, RUN_ID, output)
    await logs.flush()
    assert await logs.read(RUN_ID, 1) == TruncatedLog(head=output)
    assert logs.stats.lost == 1


async def test_full_write_queue_drops_and_reports_the_log(
    logs: RunLogs, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(batcher, "QUEUE_BYTES_MAX", batcher.OVERHEAD_BYTES + 10)
    write_log(logs, RUN_ID, b"kept")
    lost = logs.open(RUN_ID, 2)
    lost.write(b"lost")
    assert logs.close(lost) == 4  # The size is still reported, so that readers learn of the loss.
    await logs.flush()
    assert [await logs.read(RUN_ID, attempt) for attempt in (1, 2)] == [TruncatedLog(head=b"kept"), None]
    assert "queue is full" in caplog.text and logs.stats.lost == 1


async def test_small_logs_are_written_in_one_batch(logs: RunLogs, tmp_path: Path) -> None:
    """A log that is deleted or replaced while queued is not written."""
    for number in range(20):
        write_log(logs, f"{number:012x}-j", b"%d" % number)
    write_log(logs, f"{1:012x}-j", b"again")
    await logs.remove(f"{2:012x}-j", 1)
    await logs.flush()
    for number in range(20):
        retained = {1: TruncatedLog(head=b"again"), 2: None}.get(number, TruncatedLog(head=b"%d" % number))
        assert await logs.read(f"{number:012x}-j", 1) == retained
        assert await opened(tmp_path).read(f"{number:012x}-j", 1) == retained
    assert len(files_in(tmp_path)) == 1


async def test_oldest_logs_are_evicted_at_the_size_limit(tmp_path: Path) -> None:
    logs = opened(tmp_path, bytes_max=20 * BLOCK_BYTES)
    for number in range(100):
        write_log(logs, f"{number:012x}-j", random.randbytes(BLOCK_BYTES - 200))
        await logs.flush()
        assert logs.stats.disk_bytes <= 20 * BLOCK_BYTES
    assert await logs.read(f"{99:012x}-j", 1) is not None
    assert await logs.read(f"{0:012x}-j", 1) is None


async def test_expired_logs_raise_not_found(logs: RunLogs) -> None:
    logs.check_not_expired(RUN_ID, None)
    await logs.prune(1_796_004_000_000 - SPAN_MS)
    logs.check_not_expired(RUN_ID, None)
    await logs.prune(1_796_004_000_000 + SPAN_MS)
    with pytest.raises(NotFound, match=r"expired .* n1"):
        logs.check_not_expired(RUN_ID, 1_796_004_000_000)
    logs.check_not_expired(RUN_ID, 1_796_004_000_000 + 2 * SPAN_MS)


async def test_remove_deletes_the_logs_of_a_run(logs: RunLogs) -> None:
    write_log(logs, RUN_ID, b"x")
    await logs.flush()
    await logs.remove(RUN_ID, 1)
    assert await logs.read(RUN_ID, 1) is None


async def test_corrupt_log_raises_not_found_with_the_reason(logs: RunLogs, tmp_path: Path) -> None:
    write_log(logs, RUN_ID, LONG)
    await logs.flush()
    path = tmp_path / "logs" / RUN_ID[:6] / f"{RUN_ID}.1.log.gz"
    path.write_bytes(b"damaged")
    with pytest.raises(NotFound, match=r"n1 .* attempt 1 .* corrupt"):
        await logs.read(RUN_ID, 1)


@pytest.mark.parametrize("run_id", ["../../etc/passwd", "0" * 12 + "-a/b", "0" * 12 + "-a.b", "", "0" * 12 + "-a\n"])
async def test_malformed_run_id_raises_not_found(logs: RunLogs, run_id: str) -> None:
    with pytest.raises(NotFound):
        await logs.read(run_id, 1)
    with pytest.raises(NotFound):
        await anext(logs.follow(run_id, 1, 0))


async def test_runs_pruned_event_deletes_their_logs(idle: LiveNode) -> None:
    logs = idle.node.service.logs._logs
    live = logs.open(RUN_ID, 2)
    live.write(b"once")
    logs.close(live)
    retained = logs.open(RUN_ID[:-1] + "B", 1)
    retained.write(b"still")
    logs.close(retained)
    await logs.flush()
    idle.node.runtime._on_events(1, [encode_event(RunsPruned(runs=((RUN_ID, 2),)))])
    await logs.flush()
    assert await logs.read(RUN_ID, 2) is None
    assert await logs.read(retained.run_id, 1) == TruncatedLog(head=b"still")


async def test_discarded_log_does_not_replace_the_one_written_after_a_takeover(logs: RunLogs) -> None:
    write_log(logs, RUN_ID, LONG)
    await logs.flush()
    old = logs.open(RUN_ID, 1)
    logs.discard(RUN_ID, 1)
    write_log(logs, RUN_ID, b"new")
    old.write(LONG)
    assert logs.close(old) is None
    await logs.flush()
    assert await followed(logs) == b"new"


async def test_hung_disk_delays_nothing_else(logs: RunLogs, monkeypatch: pytest.MonkeyPatch) -> None:
    is_back, loop_thread = threading.Event(), threading.current_thread()

    def hanging(method: Any) -> Any:
        def call(*args: Any, **kwargs: Any) -> Any:
            assert threading.current_thread() is not loop_thread
            is_back.wait()
            return method(*args, **kwargs)

        return call

    with monkeypatch.context() as patch:
        patch.setattr("node.runlogs.store.QUEUED_FILE_BYTES_MAX", 40 * (len(LONG) + batcher.OVERHEAD_BYTES))
        for name in ("mkdir", "unlink"):
            patch.setattr(Path, name, hanging(getattr(Path, name)))
        try:
            logs.open(RUN_ID, 1).write(LONG[::-1])
            logs.discard(RUN_ID, 1)
            await asyncio.wait_for(logs.discard_unfinished(RUN_ID, 1), 30)
            for suffix in ("", *range(41)):
                write_log(logs, f"{RUN_ID}{suffix}", LONG)
            await asyncio.wait_for(asyncio.to_thread(int), 30)
        finally:
            is_back.set()
        await logs.flush()
    assert (logs.stats.lost, await followed(logs)) == (2, LONG)


@pytest.mark.parametrize(("setting_mib", "cut_bytes"), [(10, 0), (2, 5_000_000 - 2 * MIB)])
async def test_setting_decides_how_much_is_kept(tmp_path: Path, setting_mib: int, cut_bytes: int) -> None:
    logs = RunLogs(LogFolder(tmp_path / "logs", bytes_max=10**9), node="n1", attempt_log_mib=setting_mib)
    write_log(logs, RUN_ID, b"line\n" * 1_000_000)
    await logs.flush()
    log = await opened(tmp_path).read(RUN_ID, 1)
    assert log is not None and (log.total_bytes, log.cut_bytes) == (5_000_000, cut_bytes)
    assert await followed(logs) == log.head + log.tail


@pytest.mark.slow
async def test_slow_readers_hold_little_memory_and_learn_of_a_deletion(logs: RunLogs) -> None:
    write_log(logs, RUN_ID, bytes(10 * MIB))
    await logs.flush()
    readers = [logs.follow(RUN_ID, 1, 0) for _ in range(8)]
    tracemalloc.start()
    try:
        for reader in readers:
            await anext(reader)
        assert tracemalloc.get_traced_memory()[0] < 20 * MIB  # The last load may not be freed yet.
    finally:
        tracemalloc.stop()
    await logs.remove(RUN_ID, 1)
    with pytest.raises(NotFound):
        _ = [piece async for piece in readers[0]]
