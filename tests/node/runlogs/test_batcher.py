"""Batching of small logs: order, batch size and memory limit."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from executor.base.output_limits import OutputLimits
from node.base.tasks import Tasks
from node.runlogs import batcher
from node.runlogs.batcher import LogBatcher
from node.runlogs.live_log import LiveFiles, LiveLog
from tests.support.node.runner import settle


class BlockingDisk:
    """A fake disk whose writes block until `unblock` is set."""

    def __init__(self) -> None:
        self.batches: list[list[str]] = []
        self.tasks = Tasks()
        self.started = asyncio.Event()
        self.unblock = asyncio.Event()

    async def write(self, batch: Sequence[LiveLog]) -> None:
        self.batches.append([live.run_id for live in batch])
        self.started.set()
        await self.unblock.wait()


@pytest.fixture
def disk() -> BlockingDisk:
    return BlockingDisk()


@pytest.fixture
def small(disk: BlockingDisk) -> LogBatcher:
    log_batcher = LogBatcher(disk.write, disk.tasks)
    log_batcher.skip_delay()
    return log_batcher


def ended(run_id: str, output: bytes = b"x") -> LiveLog:
    live = LiveLog(run_id, 1, LiveFiles(Path("/nowhere"), run_id), OutputLimits(1))
    live.write(output)
    live.end()
    return live


async def test_logs_added_during_a_write_form_the_next_batch(small: LogBatcher, disk: BlockingDisk) -> None:
    assert small.add(ended("a")) and small.add(ended("b"))
    await disk.started.wait()
    assert small.add(ended("c")) and small.add(ended("d"))
    await settle()
    assert disk.batches == [["a", "b"]], "there is only one writer"
    disk.unblock.set()
    await disk.tasks.wait_idle()
    assert small.add(ended("e"))
    await disk.tasks.wait_idle()
    assert disk.batches == [["a", "b"], ["c", "d"], ["e"]]


async def test_batch_is_delayed_until_the_delay_is_skipped(disk: BlockingDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batcher, "BATCH_DELAY_S", 3600.0)
    small = LogBatcher(disk.write, disk.tasks)
    small.add(ended("a"))
    disk.unblock.set()
    await asyncio.sleep(0)
    assert not disk.batches
    small.add(ended("b"))
    small.skip_delay()
    await disk.tasks.wait_idle()
    assert disk.batches == [["a", "b"]]


@pytest.mark.parametrize(("burst_delays", "logs_written"), [(1, 3), (50, 8)])
async def test_a_burst_postpones_the_write_for_a_limited_time(
    disk: BlockingDisk, monkeypatch: pytest.MonkeyPatch, burst_delays: int, logs_written: int
) -> None:
    monkeypatch.setattr(batcher, "BURST_LOGS_MIN", 2)
    monkeypatch.setattr(batcher, "BURST_DELAYS_MAX", burst_delays)
    small, arrivals = LogBatcher(disk.write, disk.tasks), [1, 2, 2, 2]

    async def delay() -> None:
        for _ in range(arrivals.pop() if arrivals else 0):
            small.add(ended("a"))

    monkeypatch.setattr(small._skip_delay, "wait", delay)
    disk.unblock.set()
    small.add(ended("first"))
    await disk.tasks.wait_idle()
    assert len(disk.batches[0]) == logs_written


async def test_batch_size_is_bounded(small: LogBatcher, disk: BlockingDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batcher, "BATCH_BYTES_MAX", 25)
    disk.unblock.set()
    for run_id in "abcde":
        small.add(ended(run_id, b"x" * 10))
    await disk.tasks.wait_idle()
    assert disk.batches == [["a", "b", "c"], ["d", "e"]]


async def test_full_queue_rejects_logs_until_it_drains(
    small: LogBatcher, disk: BlockingDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batcher, "QUEUE_BYTES_MAX", 2 * (batcher.OVERHEAD_BYTES + 1))
    assert [small.add(ended(run_id)) for run_id in "abc"] == [True, True, False]
    disk.unblock.set()
    await disk.tasks.wait_idle()
    assert small.add(ended("d"))
    await disk.tasks.wait_idle()
