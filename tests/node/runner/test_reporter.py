"""The reporter: retries, in-flight limits and fairness."""

import asyncio
from collections.abc import Iterator
from functools import partial
from types import SimpleNamespace

import pytest

from node.runner import reporter as module
from node.runner.reporter import Report, Reporter
from raftlog.base.errors import LogClosed, LogError, OutcomeUnknown
from raftlog.base.interface import Lane, Proposer
from raftlog.base.load import Load
from statemachine.protocol.codec import decode_command, encode_reply
from statemachine.protocol.commands import AnyReply, PlainReply, Start, Withdraw
from tests.support.node.runner import settle

OK = encode_reply(PlainReply())


class Log(Proposer):
    """A fake log that raises the given errors in turn and blocks proposals while `gate` is clear."""

    load = Load()

    def __init__(self, *errors: LogError) -> None:
        self.errors: Iterator[LogError] = iter(errors)
        self.proposed: list[str] = []
        self.lanes: dict[str, Lane] = {}
        self.in_flight = 0
        self.in_flight_max = 0
        self.gate = asyncio.Event()
        self.gate.set()

    async def propose(
        self, command: bytes, *, lane: Lane = Lane.CLIENT, flow: str = "", timeout_s: float = 10.0
    ) -> bytes:
        decoded = decode_command(command)
        assert isinstance(decoded, Withdraw | Start)
        self.lanes[decoded.run_id] = lane
        self.proposed.append(decoded.run_id)
        self.in_flight += 1
        self.in_flight_max = max(self.in_flight_max, self.in_flight)
        try:
            await self.gate.wait()
        finally:
            self.in_flight -= 1
        error = next(self.errors, None)
        if error is not None:
            raise error
        return OK


def report(run_id: str = "r") -> Withdraw:
    return Withdraw(now_ms=1, run_id=run_id, token=1)


@pytest.fixture(autouse=True)
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RETRY_AFTER_S", 0.0)


def reporter_of(log: Log) -> Reporter:
    return Reporter(log, timeout_s=1.0)


async def test_report_is_retried_until_it_gets_a_response() -> None:
    log = Log(OutcomeUnknown(), OutcomeUnknown())
    responses: list[tuple[Report, AnyReply]] = []
    one = reporter_of(log)
    one.report(report(), lambda what, reply: responses.append((what, reply)))
    assert await one.wait_idle(5.0)
    assert log.proposed == ["r", "r", "r"]
    assert responses == [(report(), PlainReply())]
    assert len(one) == 0


async def test_report_is_abandoned_when_the_log_closes() -> None:
    responses: list[Report] = []
    one = reporter_of(Log(LogClosed()))
    one.report(report(), lambda what, reply: responses.append(what))
    assert await one.wait_idle(5.0)
    assert responses == []


async def test_reports_in_flight_follow_the_load(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "BATCH_REPORTS", 1)
    log = Log()
    log.load = Load(commit_s=0.1, apply_lag_s=0.2)
    log.gate.clear()
    one = reporter_of(log)
    for number in range(10):
        one.report(report(str(number)), lambda what, reply: None)
    assert len(one) == 10
    assert not await one.wait_idle(0.01)
    assert log.proposed == ["0", "1", "2"]
    log.gate.set()
    assert await one.wait_idle(5.0)
    assert sorted(log.proposed) == [str(number) for number in range(10)]
    assert log.in_flight_max == 3


async def test_stop_abandons_outstanding_reports() -> None:
    log = Log()
    log.gate.clear()
    one = reporter_of(log)
    one.report(report(), lambda what, reply: None)
    await asyncio.sleep(0)
    one.stop()
    assert await one.wait_idle(5.0)


def hold(reporter: Reporter, team: str, now_s: float, count: int = 1, until_s: float = 40.0) -> None:
    """Hold results that ended at `now_s`, with run ids in descending order."""
    for number in reversed(range(count)):
        claim = SimpleNamespace(run_id=f"{team}{number:03}")
        result = SimpleNamespace(build=partial(report, claim.run_id), claim=claim, finished_ms=round(now_s * 1000))
        reporter.hold(result, lambda *_: None, team, now_s, round(until_s * 1000))


async def test_a_result_waits_for_the_next_batch_unless_it_is_alone() -> None:
    log = Log()
    reporter = reporter_of(log)
    for now_s, proposed in ((10.0, 1), (10.05, 1), (10.12, 1), (10.13, 4), (10.3, 4), (10.38, 6), (11.0, 7)):
        hold(reporter, "a", now_s)
        reporter.release(now_s, False)
        await settle()
        assert len(log.proposed) == proposed
    assert reporter.next_release_s() is None


async def test_results_are_held_while_the_node_sends_but_not_past_their_limit() -> None:
    log = Log()
    reporter = reporter_of(log)
    hold(reporter, "b", 10.0, 200, until_s=20.0)
    hold(reporter, "a", 10.0, until_s=10.0)
    hold(reporter, "c", 11.0, until_s=21.0)
    for now_s, proposed, next_s in ((11.0, 1, 19.875), (19.8, 1, 19.875), (19.9, 201, 20.875)):
        reporter.release(now_s, True)
        await settle()
        assert (len(log.proposed), reporter.next_release_s()) == (proposed, next_s)
    assert log.proposed == sorted(log.proposed)
    assert await reporter.wait_idle(5.0)
    assert len(log.proposed) == 202


async def test_released_results_wait_again_when_sending_resumes() -> None:
    log = Log()
    log.gate.clear()
    reporter = reporter_of(log)
    hold(reporter, "a", 10.0, 600)
    for is_sending, proposed in ((False, 512), (True, 512), (False, 600)):
        reporter.release(11.0, is_sending)
        await settle()
        assert len(log.proposed) == proposed
        log.gate.set()


async def test_a_report_does_not_wait_behind_results_at_their_limit() -> None:
    log = Log()
    reporter = reporter_of(log)
    hold(reporter, "a", 10.0, 5, until_s=11.0)
    hold(reporter, "a", 11.2, until_s=11.2)
    reporter.release(11.2, True)
    reporter.report(report("failure"), lambda *_: None, "a")
    assert await reporter.wait_idle(5.0)
    assert log.proposed[:4] == ["a000", "a000", "a001", "failure"]


async def test_few_results_of_a_burst_are_in_flight_and_other_reports_pass_them() -> None:
    log = Log()
    log.gate.clear()
    reporter = reporter_of(log)
    hold(reporter, "a", 10.0, 999, until_s=40.0)
    reporter.release(11.0, False)
    await settle()
    reporter.report(report("failure"), lambda *_: None, "a")
    await settle()
    assert log.proposed[module.HELD_IN_FLIGHT_MAX :] == ["failure"]
    log.gate.set()
    assert await reporter.wait_idle(5.0)
    assert len(log.proposed) == 1000


async def test_outage_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    log = Log(*[OutcomeUnknown("no answer")] * 50)
    reporter = reporter_of(log)
    completed: list[str] = []
    for number in range(10):
        reporter.report(report(f"r{number}"), lambda report, reply: completed.append(report.run_id))
    assert await reporter.wait_idle(5.0)
    assert len(completed) == 10
    assert [vars(record)["run_id"] for record in caplog.records] == ["r0"]
    log.errors = iter([OutcomeUnknown("no answer again")])
    reporter.report(report("later"), lambda report, reply: completed.append(report.run_id))
    assert await reporter.wait_idle(5.0)
    assert len(caplog.records) == 2, "the next outage is logged again"


async def test_a_start_request_bypasses_another_teams_backlog() -> None:
    log = Log()
    reporter = reporter_of(log)

    def request(run_id: str, team: str) -> None:
        reporter.request_start(
            Start(now_ms=1, run_id=run_id, token=1, started_ms=1, intent=True), team, lambda *_: None
        )

    reporter.report(report("result"), lambda *_: None, "other")
    for number in range(200):
        request(str(number), "flood")
    request("other", "other")
    assert await reporter.wait_idle(5)
    assert (log.proposed[1], log.proposed[-1]) == ("other", "result")
    assert [log.lanes[run_id] for run_id in ("199", "result")] == [Lane.URGENT, Lane.WORK]


async def test_teams_take_turns_in_the_backlog() -> None:
    log = Log()
    one = reporter_of(log)
    for run_id in ("a1", "a2", "a3", "a4", "b1"):
        one.report(report(run_id), lambda *_: None, team=run_id[0])
    assert await one.wait_idle(5.0)
    assert log.proposed == ["a1", "b1", "a2", "a3", "a4"]
