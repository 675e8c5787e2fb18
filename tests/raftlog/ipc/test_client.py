"""LogClient against a scripted fake of the Raft process."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from msgspec import to_builtins
from msgspec.structs import replace

from raftlog.base.config import RaftConfig
from raftlog.base.errors import CommandTooLarge, DiskFull, LogClosed, LogError, LogOverloaded, NoQuorum, OutcomeUnknown
from raftlog.base.interface import Lane, Lease, LogStatus, Role
from raftlog.base.wire import LOCAL_FRAME_BYTES_MAX, frame
from raftlog.ipc import protocol
from raftlog.ipc.client import HUNG_S, READS_IN_FLIGHT_MAX, LogClient
from tests.support.raftlog.fake_raft_process import INCARNATION, FakeRaftProcess
from tests.support.raftlog.sample_status import STATUS

ONE_AT_A_TIME = RaftConfig(proposals_in_flight_max=1, envelope_commands_max=1)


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


def proposals(client: LogClient, *commands: bytes, **options: Any) -> list[asyncio.Task[bytes]]:
    return [asyncio.create_task(client.propose(command, **options)) for command in commands]


async def outcome(task: asyncio.Future[Any]) -> Any:
    """Return the task's result, or the class of its error."""
    try:
        async with asyncio.timeout(5):
            return await task
    except LogError as error:
        return type(error)


async def test_new_client_has_its_incarnation_and_status(client: LogClient) -> None:
    assert client.incarnation == INCARNATION
    assert client.status == STATUS


async def test_disk_pressure_rejects_only_the_client_lane(client: LogClient, process: FakeRaftProcess) -> None:
    notified = asyncio.Event()
    client.on_status(lambda status: notified.set())
    process.send(protocol.STATUS, to_builtins(replace(STATUS, low_disks=("n1", "n2"), rejects_clients=True)))
    await notified.wait()
    with pytest.raises(DiskFull, match="n1, n2"):
        await client.propose(b"a client's")
    work = proposals(client, b"a result", lane=Lane.WORK)
    assert await process.receive() == [protocol.PROPOSE, 1, 0, [b"a result"]]
    process.send(protocol.REJECTED, 1, "DiskFull", "the disk of this node is full")
    assert await outcome(work[0]) is DiskFull


async def set_slow_disks(client: LogClient, process: FakeRaftProcess, slow_disks: dict[str, float]) -> None:
    notified = asyncio.Event()
    client.on_status(lambda status: notified.set())
    process.send(protocol.STATUS, to_builtins(replace(STATUS, slow_disks=slow_disks)))
    await notified.wait()


@pytest.mark.parametrize(("stops", "error"), [(1, NoQuorum), (5, NoQuorum), (1000, LogOverloaded)])
async def test_raft_process_is_not_blamed_for_stops_of_the_whole_node(
    client: LogClient, monkeypatch: pytest.MonkeyPatch, stops: int, error: type[LogError]
) -> None:
    async def stop(seconds: float) -> None:
        nonlocal stops
        client._status_s -= 0.9
        if not (stops := stops - 1):
            client._on_status(to_builtins(STATUS))

    client._status_s -= HUNG_S
    with monkeypatch.context() as patch:
        patch.setattr(asyncio, "sleep", stop)
        with pytest.raises(error):
            await client.read_index(timeout_s=0.001)


async def test_timeouts_wait_for_a_slow_disk_until_it_is_stuck(client: LogClient, process: FakeRaftProcess) -> None:
    await set_slow_disks(client, process, {STATUS.node: 3.0})
    waiting = [*proposals(client, b"a", timeout_s=0.001), asyncio.create_task(client.read_index(timeout_s=0.001))]
    assert not (await asyncio.wait(waiting, timeout=0.05))[0]
    await set_slow_disks(client, process, {STATUS.node: 9.0})
    for task, error in zip(waiting, (OutcomeUnknown, NoQuorum), strict=True):
        with pytest.raises(error, match=f"9.0 s on {STATUS.node}"):
            await task


@pytest.mark.parametrize(
    ("slow", "disconnected", "delay_s"),
    [("n1", "", 6), ("n2", "", 6), ("n3", "", 0), ("n3 n4", "", 0), ("n3 n4 n5", "", 6), ("n3 n4", "n5", 6)],
)
def test_only_the_disks_that_a_proposal_waits_for_delay_it(slow: str, disconnected: str, delay_s: float) -> None:
    status = replace(STATUS, node="n1", leader="n2", members=("n1", "n2", "n3", "n4", "n5"))
    status = replace(status, slow_disks=dict.fromkeys(slow.split(), 1.0), disconnected=tuple(disconnected.split()))
    assert status.extra_delay_s == delay_s


async def test_concurrent_commands_share_one_proposal(client: LogClient, process: FakeRaftProcess) -> None:
    tasks = proposals(client, b"a", b"b", b"c")
    assert await process.receive() == [protocol.PROPOSE, 1, 0, [b"a", b"b", b"c"]]
    process.send(protocol.REPLY, 1, [b"A", b"B", b"C"])
    assert [await task for task in tasks] == [b"A", b"B", b"C"]


async def test_commands_accumulate_while_the_in_flight_limit_is_reached(
    process: FakeRaftProcess, tmp_path: Path
) -> None:
    client = await process.client(tmp_path, RaftConfig(proposals_in_flight_max=1))
    first = proposals(client, b"a")
    assert await process.receive() == [protocol.PROPOSE, 1, 0, [b"a"]]
    rest = proposals(client, b"b", b"c")
    process.send(protocol.REPLY, 1, [b"A"])
    assert await process.receive() == [protocol.PROPOSE, 2, 1, [b"b", b"c"]]
    process.send(protocol.REPLY, 2, [b"B", b"C"])
    assert [await task for task in first + rest] == [b"A", b"B", b"C"]
    await client.close()


async def test_unexpected_reply_is_ignored(client: LogClient, process: FakeRaftProcess) -> None:
    process.send(protocol.REPLY, 99, [b"?"])
    (task,) = proposals(client, b"a")
    await process.receive()
    process.send(protocol.REPLY, 1, [b"A"])
    assert await task == b"A"
    process.send(protocol.REPLY, 1, [b"again"])
    (task,) = proposals(client, b"b")
    await process.receive()
    process.send(protocol.REPLY, 2, [b"B"])
    assert await task == b"B"


class TestTimeouts:
    async def test_sent_command_times_out_as_unknown_and_is_cancelled(
        self, client: LogClient, process: FakeRaftProcess
    ) -> None:
        (task,) = proposals(client, b"a", timeout_s=0.01)
        assert await outcome(task) is OutcomeUnknown
        assert await process.receive() == [protocol.PROPOSE, 1, 0, [b"a"]]
        assert await process.receive() == [protocol.CANCEL, 1]

    async def test_queued_command_times_out_as_overloaded(self, process: FakeRaftProcess, tmp_path: Path) -> None:
        client = await process.client(tmp_path, ONE_AT_A_TIME)
        sent, unsent = proposals(client, b"a") + proposals(client, b"b", timeout_s=0.01)
        assert await outcome(unsent) is LogOverloaded
        assert await process.receive() == [protocol.PROPOSE, 1, 0, [b"a"]]
        process.send(protocol.REPLY, 1, [b"A"])
        assert await outcome(sent) == b"A"
        assert process.received.empty()
        await client.close()

    async def test_cancelled_proposal_frees_capacity(self, process: FakeRaftProcess, tmp_path: Path) -> None:
        client = await process.client(tmp_path, ONE_AT_A_TIME)
        lost = proposals(client, b"a", timeout_s=0.01)[0]
        (waiting,) = proposals(client, b"b")
        assert await outcome(lost) is OutcomeUnknown
        assert [await process.receive() for _ in range(3)] == [
            [protocol.PROPOSE, 1, 0, [b"a"]],
            [protocol.CANCEL, 1],
            [protocol.PROPOSE, 2, 1, [b"b"]],
        ]
        process.send(protocol.REPLY, 1, [b"late"])
        process.send(protocol.REPLY, 2, [b"B"])
        assert await outcome(waiting) == b"B"
        await client.close()

    async def test_one_callers_timeout_does_not_cancel_the_batch(
        self, client: LogClient, process: FakeRaftProcess
    ) -> None:
        short, long = proposals(client, b"a", timeout_s=0.01) + proposals(client, b"b")
        assert await outcome(short) is OutcomeUnknown
        await process.receive()
        process.send(protocol.REPLY, 1, [b"A", b"B"])
        assert await outcome(long) == b"B"
        assert process.received.empty()

    async def test_cancelled_task_cancels_its_proposal(self, client: LogClient, process: FakeRaftProcess) -> None:
        (task,) = proposals(client, b"a")
        await process.receive()
        task.cancel()
        assert await process.receive() == [protocol.CANCEL, 1]
        process.send(protocol.REPLY, 1, [b"late"])
        (task,) = proposals(client, b"b")
        assert await process.receive() == [protocol.PROPOSE, 2, 1, [b"b"]]


class TestLimits:
    async def test_oversized_command_is_rejected_immediately(self, client: LogClient, process: FakeRaftProcess) -> None:
        with pytest.raises(CommandTooLarge):
            await client.propose(bytes(RaftConfig().command_bytes_max + 1))
        assert process.received.empty()

    async def test_full_queue_rejects_immediately(self, process: FakeRaftProcess, tmp_path: Path) -> None:
        client = await process.client(
            tmp_path, RaftConfig(proposals_in_flight_max=1, envelope_commands_max=1, proposals_waiting_max=2)
        )
        taken = proposals(client, b"a")
        await process.receive()
        taken += proposals(client, b"b", b"c", b"d")
        assert await outcome(taken[3]) is LogOverloaded
        for task in taken:
            task.cancel()
        await client.close()

    @pytest.mark.parametrize("name", ["LogOverloaded", "CommandTooLarge", "unheard of"])
    async def test_rejection_by_the_raft_process_is_definite(
        self, client: LogClient, process: FakeRaftProcess, name: str
    ) -> None:
        (task,) = proposals(client, b"a")
        await process.receive()
        process.send(protocol.REJECTED, 1, name, "the reason")
        with pytest.raises(LogError, match="the reason") as caught:
            await task
        assert caught.value.definite
        proposals(client, b"b")
        assert await process.receive() == [protocol.PROPOSE, 2, 1, [b"b"]]


class TestReadIndex:
    async def test_request_is_sent_after_the_call_and_returns_the_index(
        self, client: LogClient, process: FakeRaftProcess
    ) -> None:
        reading = asyncio.create_task(client.read_index())
        assert await process.receive() == [protocol.READ_INDEX, 1]
        process.send(protocol.READ_INDEX, 1, 42)
        assert await reading == 42

    async def test_concurrent_readers_share_a_request_but_later_ones_do_not(
        self, client: LogClient, process: FakeRaftProcess
    ) -> None:
        first = [asyncio.create_task(client.read_index()) for _ in range(3)]
        assert await process.receive() == [protocol.READ_INDEX, 1]
        later = asyncio.create_task(client.read_index())
        assert await process.receive() == [protocol.READ_INDEX, 2]
        process.send(protocol.READ_INDEX, 1, 42)
        assert [await task for task in first] == [42, 42, 42]
        assert not later.done()
        process.send(protocol.READ_INDEX, 2, 43)
        assert await later == 43

    async def test_readers_beyond_the_in_flight_limit_share_the_next_request(
        self, client: LogClient, process: FakeRaftProcess
    ) -> None:
        readers = []
        for number in range(1, READS_IN_FLIGHT_MAX + 1):
            readers.append(asyncio.create_task(client.read_index()))
            assert await process.receive() == [protocol.READ_INDEX, number]
        backlog = [asyncio.create_task(client.read_index()) for _ in range(10)]
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert process.received.empty()
        process.send(protocol.READ_INDEX, 1, 42)
        assert await process.receive() == [protocol.READ_INDEX, READS_IN_FLIGHT_MAX + 1]
        process.send(protocol.READ_INDEX, READS_IN_FLIGHT_MAX + 1, 50)
        assert [await reader for reader in backlog] == [50] * 10
        for reader in readers:
            reader.cancel()

    async def test_timeout_raises_no_quorum_and_later_reads_succeed(
        self, client: LogClient, process: FakeRaftProcess
    ) -> None:
        for number in range(1, READS_IN_FLIGHT_MAX + 1):
            assert await outcome(asyncio.create_task(client.read_index(timeout_s=0.01))) is NoQuorum
            assert await process.receive() == [protocol.READ_INDEX, number]
        assert await outcome(asyncio.create_task(client.read_index(timeout_s=0.01))) is NoQuorum
        reading = asyncio.create_task(client.read_index())
        for number in range(1, READS_IN_FLIGHT_MAX + 1):
            process.send(protocol.READ_INDEX, number, 42)
        assert await process.receive() == [protocol.READ_INDEX, READS_IN_FLIGHT_MAX + 1]
        process.send(protocol.READ_INDEX, READS_IN_FLIGHT_MAX + 1, 43)
        assert await outcome(reading) == 43

    async def test_a_reader_that_has_its_answer_does_not_time_out(
        self, client: LogClient, process: FakeRaftProcess
    ) -> None:
        reading = client.read_index(timeout_s=0.5)
        answer = reading.send(None)  # Step by hand, as the time slices do.
        process.send(*await process.receive(), 42)
        await asyncio.wait([answer])
        await asyncio.sleep(0.6)
        with pytest.raises(StopIteration, match="42"):
            reading.send(None)

    async def test_rejected_request_raises_no_quorum(self, client: LogClient, process: FakeRaftProcess) -> None:
        reading = asyncio.create_task(client.read_index())
        await process.receive()
        process.send(protocol.READ_INDEX_REJECTED, 1, "full")
        assert await outcome(reading) is NoQuorum


class TestNotifications:
    async def test_subscribed_events_are_delivered_in_order(self, client: LogClient, process: FakeRaftProcess) -> None:
        received: list[Any] = []
        done = asyncio.Event()
        client.subscribe("n1", lambda index, bodies: received.append(("first", index, bodies)))
        client.subscribe("n1", lambda index, bodies: received.append(("second", index, bodies)))
        client.subscribe("*", lambda index, bodies: done.set())
        assert await process.receive() == [protocol.SUBSCRIBE, "n1"]
        assert await process.receive() == [protocol.SUBSCRIBE, "*"]
        process.send(protocol.EVENTS, 8, "n1", [b"x", b"y"])
        process.send(protocol.EVENTS, 9, "n2", [b"not ours"])
        process.send(protocol.EVENTS, 9, "*", [b"z"])
        async with asyncio.timeout(5):
            await done.wait()
        assert received == [("first", 8, [b"x", b"y"]), ("second", 8, [b"x", b"y"])]

    async def test_status_is_delivered_and_cached(self, client: LogClient, process: FakeRaftProcess) -> None:
        notified: asyncio.Queue[LogStatus] = asyncio.Queue()
        client.on_status(notified.put_nowait)
        changed = replace(STATUS, role=Role.FOLLOWER, leader=None)
        process.send(protocol.STATUS, to_builtins(changed))
        async with asyncio.timeout(5):
            assert await notified.get() == changed
        assert client.status == changed


class TestShutdown:
    async def test_raft_process_death_fails_each_call_with_the_right_error(
        self, process: FakeRaftProcess, tmp_path: Path
    ) -> None:
        client = await process.client(tmp_path, ONE_AT_A_TIME)
        sent, unsent = proposals(client, b"a", b"b")
        reading = asyncio.create_task(client.read_index())
        await process.receive()
        await process.receive()
        process.die()
        assert await outcome(sent) is OutcomeUnknown
        assert await outcome(unsent) is LogClosed
        assert await outcome(reading) is LogClosed
        assert "lost the connection" in await client.closed

    async def test_calls_after_raft_process_death_fail_immediately(
        self, client: LogClient, process: FakeRaftProcess
    ) -> None:
        process.die()
        await client.closed
        with pytest.raises(LogClosed):
            await client.propose(b"a")
        with pytest.raises(LogClosed):
            await client.read_index()
        client.subscribe("n1", lambda index, bodies: None)

    async def test_close_disconnects_and_fails_pending_calls(self, client: LogClient, process: FakeRaftProcess) -> None:
        (task,) = proposals(client, b"a")
        await process.receive()
        await client.close()
        assert await outcome(task) is OutcomeUnknown
        assert "this process" in client.closed.result()
        async with asyncio.timeout(5):
            await process.gone.wait()

    @pytest.mark.parametrize(
        "garbage",
        [b"\xff" * 8, frame(b"\xc1", 10), frame(b"\x91\xa5hello", 10), frame(b"\x90", 10), frame(b"\x01", 10)],
    )
    async def test_garbage_from_the_raft_process_closes_the_client(
        self, client: LogClient, process: FakeRaftProcess, garbage: bytes, caplog: pytest.LogCaptureFixture
    ) -> None:
        process.send_bytes(garbage)
        await client.closed
        assert [record.levelname for record in caplog.records] == ["CRITICAL"]

    async def test_second_hello_closes_the_client(self, client: LogClient, process: FakeRaftProcess) -> None:
        process.send(protocol.HELLO, protocol.VERSION, 8, to_builtins(STATUS))
        await asyncio.wait([client.closed], timeout=10)
        assert client.closed.done()


class TestConnecting:
    async def test_connect_fails_without_a_socket(self, tmp_path: Path) -> None:
        with pytest.raises(LogClosed, match=str(tmp_path)):
            await LogClient.connect(tmp_path, RaftConfig())

    async def test_connect_fails_on_a_version_mismatch(self, tmp_path: Path) -> None:
        process = FakeRaftProcess(version=protocol.VERSION + 1)
        with pytest.raises(LogClosed):
            await process.client(tmp_path)
        await process.close()

    async def test_connect_times_out_without_a_hello(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("raftlog.ipc.client.HELLO_TIMEOUT_S", 0.01)
        process = FakeRaftProcess(responds_to_hello=False)
        with pytest.raises(LogClosed, match=str(tmp_path)):
            await process.client(tmp_path)
        await process.close()

    async def test_connect_supports_a_long_data_directory_path(self, process: FakeRaftProcess, tmp_path: Path) -> None:
        directory = tmp_path / ("d" * 120)
        directory.mkdir()
        client = await process.client(directory)
        assert client.incarnation == INCARNATION
        await client.close()


def test_full_proposal_fits_in_a_local_frame() -> None:
    assert RaftConfig().envelope_bytes_max * 2 < LOCAL_FRAME_BYTES_MAX


@pytest.mark.parametrize("is_final", [True, False])
async def test_poll_returns_the_votes_so_far(process: FakeRaftProcess, client: LogClient, is_final: bool) -> None:
    poll = asyncio.create_task(client.poll_leases([Lease("a", 1, 2), Lease("b", 1, 2)], silent_s=3, timeout_s=60))
    assert await process.receive() == [protocol.POLL, 1, [["a", 1, 2], ["b", 1, 2]], [3.0], b""]
    process.send(protocol.POLL, 1, [True, False], is_final)
    assert await outcome(poll) == [True, False]


async def test_poll_without_votes_accepts_nothing(client: LogClient) -> None:
    assert await client.poll_leases([Lease("a", 1, 2)], timeout_s=0.001) == [False]
