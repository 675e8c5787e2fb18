"""Small logs on their way to the disk: together, in order, and never more than the memory has room for."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from node.runlogs import batcher
from node.runlogs.batcher import SmallLogs
from node.runlogs.live_files import LiveFiles
from node.runlogs.live_log import LiveLog


class Slow:
    """A disk that writes when it is let."""

    def __init__(self) -> None:
        self.batches: list[list[str]] = []
        self.begun = asyncio.Event()
        self.let = asyncio.Event()

    async def write(self, batch: Sequence[LiveLog]) -> None:
        self.batches.append([live.run_id for live in batch])
        self.begun.set()
        await self.let.wait()


@pytest.fixture
def disk() -> Slow:
    return Slow()


@pytest.fixture
def small(disk: Slow) -> SmallLogs:
    made = SmallLogs(disk.write)
    made.hurry()
    return made


def ended(run_id: str, output: bytes = b"x") -> LiveLog:
    live = LiveLog(run_id, 1, LiveFiles(Path("/nowhere"), run_id))
    live.write(output)
    live.end()
    return live


async def test_what_comes_while_one_batch_is_written_is_the_next(small: SmallLogs, disk: Slow) -> None:
    assert not small.begins()
    assert small.add(ended("a")) and small.add(ended("b"))
    assert small.begins() and not small.begins()
    writing = asyncio.create_task(small.write_all())
    await disk.begun.wait()
    for run_id in "cd":
        assert small.add(ended(run_id)) and not small.begins()
    disk.let.set()
    await writing
    assert disk.batches == [["a", "b"], ["c", "d"]]
    assert small.add(ended("e")) and small.begins()


async def test_they_are_gathered_for_a_moment_unless_there_is_hurry(
    disk: Slow, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batcher, "GATHER_S", 3600.0)
    small = SmallLogs(disk.write)
    small.add(ended("a"))
    disk.let.set()
    writing = asyncio.create_task(small.write_all())
    await asyncio.sleep(0)
    assert not disk.batches
    small.add(ended("b"))
    small.hurry()
    await writing
    assert disk.batches == [["a", "b"]]


async def test_a_batch_is_bounded(small: SmallLogs, disk: Slow, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batcher, "BATCH_BYTES_MAX", 25)
    disk.let.set()
    for run_id in "abcde":
        small.add(ended(run_id, b"x" * 10))
    await small.write_all()
    assert disk.batches == [["a", "b", "c"], ["d", "e"]]


async def test_beyond_what_may_wait_they_are_given_up_until_there_is_room(
    small: SmallLogs, disk: Slow, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batcher, "WAITING_BYTES_MAX", 2 * (batcher.OVERHEAD_BYTES + 1))
    assert [small.add(ended(run_id)) for run_id in "abc"] == [True, True, False]
    disk.let.set()
    await small.write_all()
    assert small.add(ended("d"))
