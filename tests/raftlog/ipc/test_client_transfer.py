"""Leadership transfer as seen by LogClient, which observes only status updates."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec import to_builtins
from msgspec.structs import replace

from raftlog.base.errors import LogClosed
from raftlog.base.interface import Role
from raftlog.ipc import protocol
from raftlog.ipc.client import LogClient
from tests.support.raftlog.fake_raft_process import FakeRaftProcess
from tests.support.raftlog.sample_status import STATUS

DEPOSED = replace(STATUS, role=Role.FOLLOWER, leader=None, term=4)
OTHER_LEADER = replace(STATUS, role=Role.FOLLOWER, leader="n2", term=4)


@pytest.fixture
async def process() -> AsyncIterator[FakeRaftProcess]:
    process = FakeRaftProcess()
    yield process
    await process.close()


@pytest.fixture
async def client(process: FakeRaftProcess, tmp_path: Path) -> AsyncIterator[LogClient]:
    client = await process.client(tmp_path)
    yield client
    await client.close()


@pytest.mark.parametrize("to", [None, "n2"])
async def test_transfer_completes_when_another_node_leads(
    client: LogClient, process: FakeRaftProcess, to: str | None
) -> None:
    task = asyncio.create_task(client.transfer_leadership(to, timeout_s=5))
    assert await process.receive() == [protocol.TRANSFER, to or ""]
    process.send(protocol.STATUS, to_builtins(DEPOSED))
    await asyncio.wait((task,), timeout=0.05)
    assert not task.done(), "there is no leader yet"
    process.send(protocol.STATUS, to_builtins(OTHER_LEADER))
    assert await task


async def test_transfer_returns_false_on_timeout(client: LogClient) -> None:
    assert not await client.transfer_leadership(timeout_s=0.01)


async def test_transfer_succeeds_if_the_node_steps_down_without_a_successor(
    client: LogClient, process: FakeRaftProcess
) -> None:
    task = asyncio.create_task(client.transfer_leadership(timeout_s=0.1))
    process.send(protocol.STATUS, to_builtins(DEPOSED))
    assert await task


async def test_transfer_on_a_follower_returns_immediately(client: LogClient, process: FakeRaftProcess) -> None:
    received = asyncio.Event()
    client.on_status(lambda status: received.set())
    process.send(protocol.STATUS, to_builtins(OTHER_LEADER))
    await received.wait()
    assert await client.transfer_leadership()
    assert process.received.empty()


async def test_transfer_fails_when_the_raft_process_dies(client: LogClient, process: FakeRaftProcess) -> None:
    task = asyncio.create_task(client.transfer_leadership(timeout_s=5))
    await process.receive()
    process.die()
    with pytest.raises(LogClosed):
        await task
