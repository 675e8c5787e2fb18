"""The conformance suite for `Log` implementations.

The state machine is a ChainApplier. It replies with each command's sequence number, and `event:<topic>` emits an event
with the command as its body. An empty topic means EVERY_NODE.
"""

import asyncio
from collections.abc import Sequence
from typing import Protocol

import pytest

from raftlog.base.config import RaftConfig
from raftlog.base.errors import CommandTooLarge, LogClosed
from raftlog.base.interface import EVERY_NODE, Lane, Log, LogStatus, Role

NOTIFY_TIMEOUT_S = 10.0
"""Timeout for notifications."""


class Harness(Protocol):
    """A running log and an independent reader of its state."""

    @property
    def log(self) -> Log: ...

    def applied(self) -> tuple[int, int]:
        """Return (applied index, commands applied) from a new read transaction."""
        ...

    async def restart(self) -> None:
        """Close the log and replace `log` with a new one on the same disk."""
        ...


class LogConformance:
    """Base class for a test class with an async `harness` fixture that yields a Harness."""

    async def test_propose_returns_the_appliers_reply(self, harness: Harness) -> None:
        first = int(await harness.log.propose(b"one"))
        assert int(await harness.log.propose(b"two")) == first + 1

    async def test_commands_are_applied_in_proposal_order(self, harness: Harness) -> None:
        replies = await asyncio.gather(*(harness.log.propose(b"%d" % number) for number in range(300)))
        first = int(replies[0])
        assert [int(reply) for reply in replies] == list(range(first, first + 300))

    async def test_urgent_and_work_lanes_overtake_a_client_backlog(self, harness: Harness) -> None:
        backlog = [asyncio.create_task(harness.log.propose(bytes(1024), timeout_s=60)) for _ in range(4_000)]
        await backlog[0]  # the backlog is now queued
        urgent = int(await harness.log.propose(b"urgent", lane=Lane.URGENT))
        work = int(await harness.log.propose(b"work", lane=Lane.WORK))
        last = max([int(reply) for reply in await asyncio.gather(*backlog)])
        assert max(urgent, work) < last - 2_000

    async def test_queued_commands_share_entries(self, harness: Harness) -> None:
        await harness.log.propose(b"before")
        before = (await harness.log.read_index(), harness.applied()[1])
        await asyncio.gather(*(harness.log.propose(b"%d" % number) for number in range(500)))
        entries = await harness.log.read_index() - before[0]
        assert harness.applied()[1] - before[1] == 500
        assert entries <= 50

    async def test_propose_many_returns_each_reply_or_error_in_order(self, harness: Harness) -> None:
        commands = [b"a", bytes(RaftConfig().command_bytes_max + 1), b"b"]
        first, oversized, last = await harness.log.propose_many(commands)
        assert isinstance(oversized, CommandTooLarge)
        assert isinstance(first, bytes) and isinstance(last, bytes) and int(last) == int(first) + 1

    async def test_oversized_command_is_rejected_without_effect(self, harness: Harness) -> None:
        limit = RaftConfig().command_bytes_max
        before = int(await harness.log.propose(b"before"))
        with pytest.raises(CommandTooLarge):
            await harness.log.propose(bytes(limit + 1))
        assert int(await harness.log.propose(bytes(limit))) == before + 1

    async def test_concurrent_large_commands_are_all_applied(self, harness: Harness) -> None:
        limit = RaftConfig().command_bytes_max
        replies = await asyncio.gather(*(harness.log.propose(bytes(limit), timeout_s=30) for _ in range(8)))
        assert len(set(replies)) == 8

    async def test_read_index_covers_earlier_acknowledged_writes(self, harness: Harness) -> None:
        for _ in range(20):
            number = int(await harness.log.propose(b"write"))
            index = await harness.log.read_index()
            applied_index, commands = harness.applied()
            assert applied_index >= index
            assert commands >= number

    async def test_read_index_never_decreases(self, harness: Harness) -> None:
        indices = [await harness.log.read_index()]
        for _ in range(10):
            await harness.log.propose(b"write")
            indices += await asyncio.gather(harness.log.read_index(), harness.log.read_index())
        assert indices == sorted(indices)

    async def test_events_are_delivered_by_topic_after_their_commit(self, harness: Harness) -> None:
        received: dict[str, list[bytes]] = {"here": [], EVERY_NODE: []}
        readable: list[bool] = []
        complete = asyncio.Event()

        def listener(topic: str, index: int, bodies: Sequence[bytes]) -> None:
            received[topic].extend(bodies)
            readable.append(harness.applied()[0] >= index)
            if sum(map(len, received.values())) == 3:
                complete.set()

        for topic in received:
            harness.log.subscribe(topic, lambda index, bodies, topic=topic: listener(topic, index, bodies))
        for command in (b"event:here", b"event:elsewhere", b"event:", b"silent", b"event:here"):
            await harness.log.propose(command)
        async with asyncio.timeout(NOTIFY_TIMEOUT_S):
            await complete.wait()
        assert received == {"here": [b"event:here", b"event:here"], EVERY_NODE: [b"event:"]}
        assert all(readable)

    async def test_status_reports_the_leader_and_indexes(self, harness: Harness) -> None:
        received: list[LogStatus] = []
        notified = asyncio.Event()

        def listener(status: LogStatus) -> None:
            received.append(status)
            if status.applied_index >= index:
                notified.set()

        index = 1 << 62
        harness.log.on_status(listener)
        await harness.log.propose(b"write")
        index = await harness.log.read_index()
        await harness.log.propose(b"another, in case the first one's status was already sent")
        async with asyncio.timeout(NOTIFY_TIMEOUT_S):
            await notified.wait()
        status = received[-1]
        assert status.leader in status.members
        assert status.node in status.members
        assert status.quorum
        assert (status.role is Role.LEADER) == (status.leader == status.node)
        assert status.applied_index <= status.commit_index <= status.last_index

    async def test_leadership_transfers_if_there_is_another_member(self, harness: Harness) -> None:
        before = harness.log.status
        alone = len(before.members) == 1
        assert await harness.log.transfer_leadership() is not alone
        after = harness.log.status
        assert (after.role is Role.LEADER) == alone
        assert after.leader is not None
        assert (after.term > before.term) == (before.role is Role.LEADER and not alone)
        assert int(await harness.log.propose(b"goes on")) > 0

    async def test_transfer_target_must_be_another_member(self, harness: Harness) -> None:
        for outsider in ("", "stranger", harness.log.status.node):
            with pytest.raises(ValueError, match="is not another member"):
                await harness.log.transfer_leadership(outsider)

    async def test_closed_log_rejects_calls(self, harness: Harness) -> None:
        await harness.log.propose(b"before")
        await harness.log.close()
        with pytest.raises(LogClosed):
            await harness.log.propose(b"after")
        with pytest.raises(LogClosed):
            await harness.log.read_index()
        with pytest.raises(LogClosed):
            await harness.log.transfer_leadership()
        await harness.log.close()

    async def test_restart_keeps_the_state_and_increments_the_incarnation(self, harness: Harness) -> None:
        number, incarnation = int(await harness.log.propose(b"before")), harness.log.incarnation
        await harness.restart()
        assert harness.log.incarnation > incarnation
        assert int(await harness.log.propose(b"after")) == number + 1
