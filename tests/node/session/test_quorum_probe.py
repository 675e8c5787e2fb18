"""The quorum probe and the staleness bound of local reads."""

from itertools import pairwise

import pytest
from msgspec.structs import replace

from node.base.config import NodeConfig
from node.explain.member import check_raft
from node.session.quorum_probe import QuorumProbe
from raftlog.base.errors import LogClosed, LogError, LogOverloaded, NoQuorum
from raftlog.ipc.service import CLIENT_SILENCE_S
from tests.support.node.runner import Clock
from tests.support.raftlog.sample_status import STATUS


class Log:
    """A fake log whose read barriers take one second."""

    status = replace(STATUS, quorum=False)

    def __init__(self, clock: Clock, *errors: LogError | None) -> None:
        self.clock = clock
        self.errors = list(errors)

    async def read_index(self, *, timeout_s: float = 5.0) -> int:
        self.clock.now_s += 1
        error = self.errors.pop(0) if self.errors else None
        if error is not None:
            raise error
        return 7


async def test_staleness_counts_from_the_barrier_request() -> None:
    clock = Clock()
    probe = QuorumProbe(Log(clock), clock, every_s=1.0)  # type: ignore[arg-type]
    assert probe.stale_s == float("inf")
    assert await probe.barrier(5.0) == 7
    assert probe.stale_s == 1.0
    clock.now_s += 3
    assert probe.stale_s == 4.0


async def test_failed_barrier_does_not_reset_staleness() -> None:
    clock = Clock()
    probe = QuorumProbe(Log(clock, None, NoQuorum()), clock, every_s=1.0)  # type: ignore[arg-type]
    await probe.barrier(5.0)
    with pytest.raises(NoQuorum):
        await probe.barrier(5.0)
    assert probe.stale_s == 2.0


async def test_probe_continues_without_quorum_and_stops_when_the_log_closes(caplog: pytest.LogCaptureFixture) -> None:
    clock = Clock()
    log = Log(clock, NoQuorum("no majority here"), None, LogClosed())
    probe = QuorumProbe(log, clock, every_s=0.0)  # type: ignore[arg-type]
    await probe.run()
    assert log.errors == []
    assert probe.stale_s == 2.0
    assert "no majority here" in caplog.text


async def test_catching_up_is_not_logged_as_a_lost_quorum_nor_for_every_probe(caplog: pytest.LogCaptureFixture) -> None:
    clock = Clock()
    log = Log(clock, *[LogOverloaded("catching up")] * 11, LogClosed())
    await QuorumProbe(log, clock, every_s=0.0).run()  # type: ignore[arg-type]
    assert caplog.messages == ["catching up"] * 2


async def test_a_snapshot_transfer_is_logged_as_progress(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    clock = Clock()
    log = Log(clock, NoQuorum(), LogClosed())
    log.status = replace(STATUS, is_receiving_snapshot=True, waiting_reason="copying (42% received)")
    await QuorumProbe(log, clock, every_s=0.0).run()  # type: ignore[arg-type]
    assert [(record.levelname, record.message) for record in caplog.records] == [("INFO", "copying (42% received)")]


@pytest.mark.parametrize(("entries", "expected"), [(1000, "catching up"), (0, "majority")])
async def test_a_member_that_replays_the_log_does_not_blame_the_majority(
    caplog: pytest.LogCaptureFixture, entries: int, expected: str
) -> None:
    class Replaying(Log):
        async def read_index(self, *, timeout_s: float = 5.0) -> int:
            self.status = replace(self.status, quorum=True, applied_index=self.status.applied_index + entries)
            return await super().read_index(timeout_s=timeout_s)

    clock = Clock()
    probe = QuorumProbe(Replaying(clock, NoQuorum(), NoQuorum(), LogClosed()), clock, every_s=0.0)  # type: ignore[arg-type]
    await probe.run()
    assert [expected in text for text in (*caplog.messages, probe.failure)] == [True, True]


async def test_probe_without_quorum_is_frequent_enough_not_to_look_hung(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Simulator seed 532: a node that looks hung transfers leadership as soon as it is elected."""
    clock, requested_s = Clock(), list[float]()

    class Waiting(Log):
        async def read_index(self, *, timeout_s: float = 5.0) -> int:
            requested_s.append(clock.now_s)
            clock.now_s += timeout_s
            return await super().read_index(timeout_s=timeout_s)

    async def sleep(seconds: float) -> None:
        clock.now_s += seconds

    monkeypatch.setattr("node.session.quorum_probe.asyncio.sleep", sleep)
    log = Waiting(clock, *(NoQuorum() for _ in range(5)), LogClosed())
    every_s = NodeConfig(node="n1", http="n1:80", raft="n1:81").quorum_probe_every_s
    await QuorumProbe(log, clock, every_s=every_s).run()  # type: ignore[arg-type]
    gaps_s = [later - earlier - 1 for earlier, later in pairwise(requested_s)]
    assert len(gaps_s) == 5
    assert max(gaps_s) < CLIENT_SILENCE_S


async def test_only_a_lost_quorum_stops_proposals() -> None:
    class LaggingLog(Log):
        async def read_index(self, *, timeout_s: float = 5.0) -> int:
            probe._is_advancing = True  # The periodic probe finds this out during the wait.
            raise NoQuorum

    clock = Clock()
    probe = QuorumProbe(Log(clock, NoQuorum(), None, NoQuorum()), clock, every_s=1.0)  # type: ignore[arg-type]
    with pytest.raises(NoQuorum):
        await probe.require_quorum()
    await probe.require_quorum()
    await probe.require_quorum()  # The quorum is current, so this does not meet the last error.
    probe = QuorumProbe(LaggingLog(clock), clock, every_s=1.0)  # type: ignore[arg-type]
    await probe.require_quorum()


@pytest.mark.parametrize(("error", "code"), [(LogOverloaded("silent"), "raft_frozen"), (NoQuorum(), "no_quorum")])
async def test_silent_raft_process_is_told_from_a_lost_quorum(error: LogError, code: str) -> None:
    clock = Clock()
    probe = QuorumProbe(Log(clock, error, LogClosed()), clock, every_s=0.0)  # type: ignore[arg-type]
    await probe.run()
    assert [finding.code for finding in check_raft(STATUS, probe, "not ready")] == [code]
