"""Failover of a worker between three members, on virtual time."""

import asyncio
from collections import Counter
from collections.abc import Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest

from chaos.sim.hosts.host import SimulatedClock
from node.base.config import NodeConfig
from node.base.worker_protocol import ChannelClosed, Members, Pending, decode_gateway_frame, encode_frame
from node.gateway.gateway import SILENCE_S
from node.gateway.requests import IN_FLIGHT_MAX
from node.runner.reporter import Reporter
from node.runner.runner import FLUSH_REPORTS_S
from node.service.tokens import TokenRequest
from node.worker.session import RemoteLog
from node.worker.worker import Worker
from raftlog.base.errors import OutcomeUnknown
from raftlog.base.interface import Lane
from statemachine.protocol.codec import decode_command, encode_command
from statemachine.protocol.commands import OpenSession, Start, WakeGroups, Withdraw, WorkerRequest
from tests.support.marks import long_cases
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster
from tests.support.node.remote_workers import QueueChannel

pytestmark = pytest.mark.slow


class Scenario:
    """A cluster with a worker that was given only n1's address. `channels` are its ends of all connections."""

    def __init__(self, root: Path) -> None:
        self.cluster = MemoryCluster(root)
        self.channels: list[QueueChannel] = []
        self.unreachable: set[str] = set()
        self.handshakes, self.handshake_s = 0, 0.0
        self.proposed = Counter[type]()
        """The worker's commands since `queue_commands`."""
        self.cluster.run(5)
        created = self.cluster.call(lambda api: api.tokens.create(TokenRequest(name="w", role="worker")))
        assert created is not None
        self._token_id = created.token.token_id
        self._tasks: list[asyncio.Task[None]] = []
        self.cluster.wait_for(self._start())
        self.cluster.run(2)

    async def _start(self) -> None:
        self.worker = Worker(
            config=NodeConfig(node="w1", http="", raft=""),
            addresses=["n1:80"],
            connect=self._connect,
            executors={},
            clock=SimulatedClock(self.cluster.loop, EPOCH_MS, rate=1.0, offset_s=0.0, booted_s=1000.0),
            random=lambda: 0.5,
            version="0",
        )
        self._tasks.append(asyncio.create_task(self.worker.run()))

    async def _connect(self, address: str) -> QueueChannel:
        self.handshakes += 1
        await asyncio.sleep(self.handshake_s)
        member = self.cluster.nodes[address.partition(":")[0]].node
        if member is None or address in self.unreachable:
            raise ChannelClosed("connection refused")
        near, far = QueueChannel.pair()
        self.channels.append(near)
        self._tasks.append(asyncio.create_task(member.service.workers.serve(far, self._token_id)))
        return near

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        async def start() -> None:
            self._tasks.append(asyncio.create_task(work))

        self.cluster.wait_for(start())
        return self._tasks[-1]

    def report(self) -> asyncio.Task[Any]:
        command = encode_command(Withdraw(now_ms=self.cluster.now_ms, run_id="gone", token=1, reason=None))
        return self.spawn(RemoteLog(self.worker.link).propose(command, timeout_s=5))

    def end_session(self) -> None:
        self.worker.runner.on_session_ended(1)

    def queue_commands(self, queue_s: float) -> None:
        """Make the worker's commands wait on n1 while the log applies others."""
        log = self.cluster.nodes["n1"]
        propose = log.propose

        async def propose_late(data: bytes, **options: Any) -> bytes:
            if isinstance(command := decode_command(data), WorkerRequest):
                self.proposed[type(decode_command(command.command))] += 1
                for _ in range(round(min(queue_s, options["timeout_s"]) / 0.2)):
                    await propose(encode_command(WakeGroups(now_ms=self.cluster.now_ms)))
                    await asyncio.sleep(0.2)
                if queue_s > options["timeout_s"]:
                    raise OutcomeUnknown
            return await propose(data, **options)

        log.propose = propose_late  # type: ignore[method-assign, assignment]

    def assert_never_fenced(self, seconds: int) -> None:
        for _ in range(seconds * 10):
            self.cluster.run(0.1)
            assert (self.worker.runner.session, self.worker.not_ready()) == (1, None)


@pytest.fixture
def scenario(tmp_path: Path) -> Iterator[Scenario]:
    started = Scenario(tmp_path)
    yield started
    started.cluster.close()


def test_worker_leaves_one_silent_member_after_another_without_being_fenced(scenario: Scenario) -> None:
    for _ in range(3):
        member = scenario.worker.link.member
        scenario.channels[-1].is_muted = True
        scenario.assert_never_fenced(4)
        assert scenario.worker.link.member not in (None, member)


@pytest.mark.parametrize(("logs", "size"), [(300, 30_000), (20, 500_000), (20_000, 1)])
def test_renewals_do_not_wait_behind_output_that_the_member_reads_slowly(
    scenario: Scenario, logs: int, size: int
) -> None:
    async def write_logs() -> None:
        for number in range(logs):
            log = scenario.worker.link.output.open(f"run-{number}", 1)
            log.write(bytes(size))
            scenario.worker.link.output.close(log)

    scenario.channels[-1].peer.read_s = 0.2
    scenario.unreachable |= {"n2:80", "n3:80"}
    scenario.spawn(write_logs())
    report = scenario.report()
    scenario.assert_never_fenced(25)
    assert report.result()


@pytest.mark.parametrize("ahead_s", [14, 7200, *long_cases(60)])
def test_worker_ignores_the_clock_of_a_member_that_has_just_started(scenario: Scenario, ahead_s: int) -> None:
    cluster = scenario.cluster
    for name in cluster.nodes:
        cluster.crash(name, 60 if name == "n3" else 2)
    cluster.nodes["n1"].clock.offset_s = ahead_s
    scenario.channels[-1].close()
    scenario.unreachable.add("n2:80")
    for _ in range(400):
        cluster.run(0.05)
        assert scenario.worker.link._clock.wall_ms() - cluster.now_ms < 2000
    assert (scenario.worker.link.member, scenario.worker.not_ready()) == ("n1", None)


def test_worker_opens_no_other_connection_while_its_member_is_only_slow(scenario: Scenario) -> None:
    scenario.cluster.latency_s = 0.7
    scenario.assert_never_fenced(15)
    assert len(scenario.channels) == 1


def test_worker_follows_the_response_time_of_its_member(scenario: Scenario) -> None:
    for latency_s in (0.5, 1.3, 2.0, 1.0):
        scenario.channels[0].latency_s = latency_s
        scenario.assert_never_fenced(6)
    assert len(scenario.channels) == 1

    scenario.channels[0].latency_s = 0.0
    scenario.assert_never_fenced(20)
    scenario.channels[0].is_muted = True
    scenario.assert_never_fenced(8)


def test_worker_keeps_its_session_if_a_slow_member_falls_silent(scenario: Scenario) -> None:
    scenario.channels[0].latency_s = 0.8
    scenario.cluster.run(6)
    scenario.channels[0].is_muted = True
    scenario.cluster.run(10)
    scenario.assert_never_fenced(1)


def test_worker_keeps_its_session_if_its_member_falls_silent_after_reporting_progress(scenario: Scenario) -> None:
    worker_end, member_end = scenario.channels[0], scenario.channels[0].peer
    frames = len(member_end.received)
    while len(member_end.received) == frames:
        scenario.cluster.run(0.01)
    worker_end.is_muted = True  # The response to this renewal is lost.
    scenario.cluster.run(0.5)
    worker_end.is_muted, member_end.is_muted = False, True
    for _ in range(3):
        scenario.cluster.wait_for(member_end.send(encode_frame([Pending()])))
        scenario.cluster.run(0.45)
    scenario.cluster.run(10)
    scenario.assert_never_fenced(1)


def test_first_workers_leave_a_backlogged_member(scenario: Scenario) -> None:
    scenario.channels[0].peer.backlog_s = 6.0
    scenario.assert_never_fenced(8)


@pytest.mark.parametrize("backlog_s", [2.0, SILENCE_S + 5, *long_cases(4.0)])
def test_further_workers_stay_on_a_backlogged_member(
    scenario: Scenario, backlog_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.gateway.gateway.MOVING_WORKERS_MAX", 0)
    scenario.channels[0].peer.backlog_s = backlog_s
    scenario.cluster.run(backlog_s + 10)
    assert len(scenario.channels) == 1
    assert scenario.worker.not_ready() is None


@pytest.mark.parametrize("queue_s", [6, SILENCE_S + 5, *long_cases(40)])
def test_commands_that_wait_in_a_long_queue_are_proposed_once(scenario: Scenario, queue_s: float) -> None:
    scenario.queue_commands(queue_s)
    scenario.end_session()
    report = scenario.report()
    scenario.cluster.run(queue_s + 8)
    assert scenario.proposed == {Withdraw: 1, OpenSession: 1}
    assert isinstance(report.result(), bytes)
    assert (scenario.worker.runner.session, scenario.worker.not_ready(), len(scenario.channels)) == (2, None, 1)


def test_command_does_not_wait_for_the_end_of_an_outage(scenario: Scenario) -> None:
    for name in ("n2", "n3"):
        scenario.cluster.crash(name, 30)
    report = scenario.report()
    scenario.cluster.run(6)
    assert isinstance(report.exception(), OutcomeUnknown)


def test_slow_report_causes_no_extra_frames(scenario: Scenario) -> None:
    scenario.queue_commands(4)
    scenario.report()
    scenario.cluster.run(5)
    assert encode_frame([Pending()]) not in scenario.channels[0].received


def test_refused_worker_sends_no_more_frames_than_an_idle_one(
    scenario: Scenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    frames = scenario.channels[0].peer.received
    frames.clear()
    scenario.cluster.run(30)
    idle = len(frames)
    monkeypatch.setitem(IN_FLIGHT_MAX, "session", 0)
    scenario.end_session()
    scenario.cluster.run(30)
    assert 0 < len(frames) - idle <= idle
    assert len(scenario.channels) == 1


@pytest.mark.each_value_once
@pytest.mark.parametrize("is_connected", [True, False])
@pytest.mark.parametrize(("workers", "searches"), [(8, range(8, 12)), (2048, range(1, 3))])
def test_workers_of_a_large_cluster_back_off_from_slow_members(
    scenario: Scenario, is_connected: bool, workers: int, searches: range
) -> None:
    first, scenario.handshake_s = scenario.channels[0], 60
    scenario.cluster.wait_for(first.peer.send(encode_frame([Members(addresses=("n2:80",), workers=workers)])))
    first.peer.is_muted = True
    if is_connected:
        first.peer.close = lambda: None  # type: ignore[method-assign]
    else:
        first.close()
    scenario.cluster.run(60)
    assert (scenario.handshakes - 1) // (1 if is_connected else 2) in searches
    scenario.handshake_s = 0
    scenario.cluster.run(15)
    assert scenario.worker.not_ready() is None


def test_worker_learns_the_size_of_the_cluster(scenario: Scenario) -> None:
    messages = [message for frame in scenario.channels[0].received[1:] for message in decode_gateway_frame(frame)]
    assert [message.workers for message in messages if isinstance(message, Members)] == [1, 2]


@pytest.mark.parametrize("offset_s", [0, 0.5, 1])
def test_slow_request_to_start_does_not_move_the_worker(scenario: Scenario, offset_s: float) -> None:
    scenario.queue_commands(4)
    scenario.cluster.run(offset_s)
    start = Start(now_ms=scenario.cluster.now_ms, run_id="gone", token=1, started_ms=1, intent=True)
    scenario.spawn(RemoteLog(scenario.worker.link).propose(encode_command(start), lane=Lane.URGENT))
    scenario.cluster.run(6)
    assert (scenario.proposed, scenario.handshakes) == ({Start: 1}, 1)


def test_refused_report_backs_off_until_it_is_flushed(scenario: Scenario, monkeypatch: pytest.MonkeyPatch) -> None:
    async def report() -> None:
        reporter.report(Withdraw(now_ms=1, run_id="gone", token=1, reason=None), lambda *_: None)

    reporter = Reporter(RemoteLog(scenario.worker.link), lambda *_: None, timeout_s=5)
    with monkeypatch.context() as patch:
        patch.setitem(IN_FLIGHT_MAX, "report", 0)
        scenario.spawn(report())
        scenario.cluster.run(21)
    assert 5 < sum(b"gone" in frame for frame in scenario.channels[0].peer.received) < 12
    assert scenario.cluster.wait_for(reporter.wait_idle(FLUSH_REPORTS_S))


def test_committed_reports_keep_a_worker_from_moving(scenario: Scenario, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.gateway.requests.RENEW_BATCH_S", 2.0)
    for _ in range(12):
        scenario.report()
        scenario.cluster.run(0.5)
    assert (scenario.worker.runner.session, scenario.handshakes) == (1, 1)


@pytest.mark.parametrize(("latency_s", "moves"), [(0.0, True), (0.8, False)])
def test_worker_of_a_large_cluster_moves_at_once_only_if_its_member_was_fast(
    scenario: Scenario, latency_s: float, moves: bool
) -> None:
    first = scenario.channels[0]
    scenario.cluster.wait_for(first.peer.send(encode_frame([Members(addresses=("n2:80",), workers=1024)])))
    first.latency_s = latency_s
    scenario.cluster.run(6)
    first.is_muted = True
    scenario.cluster.run(5)
    assert (scenario.worker.link.member == "n2") == moves
    scenario.cluster.run(35)
    assert scenario.worker.not_ready() is None


def test_member_that_was_paused_does_not_disconnect_its_workers(
    scenario: Scenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    scenario.unreachable = {"n2:80", "n3:80"}
    scenario.channels[0].peer.is_muted = True
    clock = scenario.cluster.nodes["n1"].clock
    monotonic = clock.monotonic
    monkeypatch.setattr(clock, "monotonic", lambda: monotonic() + SILENCE_S)
    scenario.cluster.run(3)
    assert not scenario.channels[0].is_closed
    scenario.cluster.run(SILENCE_S)
    assert scenario.channels[0].is_closed
