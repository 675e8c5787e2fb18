"""The reporter: retries, in-flight limits and fairness."""

import asyncio
from collections.abc import Iterator

import pytest

from node.runner import reporter as module
from node.runner.buffered_log import BufferedLog
from node.runner.outcomes import Success
from node.runner.reporter import Report, Reporter
from raftlog.base.errors import LogClosed, LogError, OutcomeUnknown
from raftlog.base.interface import Lane, Proposer
from raftlog.base.load import Load
from statemachine.protocol.codec import decode_command, encode_reply
from statemachine.protocol.commands import AnyReply, Finish, PlainReply, Start, Withdraw
from tests.support.node.runner import RecordingSink, claim, settle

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
        assert isinstance(decoded, Finish | Withdraw | Start)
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
    return Reporter(log, lambda *_: None, timeout_s=1.0)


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


def hold(reporter: Reporter, prefix: str, now_s: float, numbers=(0,), hold_ms: int = 5000) -> None:
    """Hold results of runs that were released at 10 s and ended at `now_s`, with run ids in descending order."""
    for number in reversed(numbers):
        finished_ms, one = round(now_s * 1000), claim(f"{prefix}{number:04}", release_ms=10_000, team=f"t{number % 7}")
        result = Success(one, 200, finished_ms, finished_ms, BufferedLog(RecordingSink(), one))
        reporter.hold(result, now_s, hold_ms)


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
    hold(reporter, "c", 10.0, range(200))
    hold(reporter, "a", 10.0, hold_ms=0)
    hold(reporter, "b", 11.0, hold_ms=2500)
    for now_s, proposed, next_s in ((11.0, 1, 12.375), (12.4, 2, 14.875), (14.8, 2, 14.875), (14.9, 202, None)):
        reporter.release(now_s, True)
        await settle()
        assert (len(log.proposed), reporter.next_release_s()) == (proposed, next_s)
    assert log.proposed == sorted(log.proposed)


@pytest.mark.parametrize(("count", "until_s"), [(9_999, 15.5), (10_000, 19.875)])
async def test_only_a_large_round_is_held_for_more_than_five_seconds(count: int, until_s: float) -> None:
    reporter = reporter_of(Log())
    hold(reporter, "a", 10.5, range(count), hold_ms=10_000)
    reporter.release(11.0, True)
    assert reporter.next_release_s() == until_s


async def test_results_that_end_behind_a_slow_log_form_one_round_in_order_of_run_id() -> None:
    log = Log()
    log.load = Load(commit_s=1)
    log.gate.clear()
    reporter = reporter_of(log)
    hold(reporter, "b", 20.0, range(1000))
    for step in range(10):
        reporter.release(21.0 + step, True)
        await settle()
        hold(reporter, "a", 21.0 + step, range(step, 1000, 10))
    log.gate.set()
    assert await reporter.wait_idle(5.0)
    assert log.proposed == [f"{prefix}{number:04}" for prefix in "ba" for number in range(1000)]


async def test_reports_and_results_that_are_needed_soon_do_not_wait_behind_a_round() -> None:
    log = Log()
    log.load = Load(commit_s=1)
    log.gate.clear()
    reporter = reporter_of(log)
    hold(reporter, "a", 10.0, range(2000))
    reporter.release(15.0, True)
    await settle()
    sent = len(log.proposed)
    reporter.report(report("failure"), lambda *_: None, "t0")
    hold(reporter, "manual", 15.0, hold_ms=0)
    reporter.release(15.1, True)
    log.gate.set()
    assert await reporter.wait_idle(5.0)
    assert {"failure", "manual0000"} < set(log.proposed[sent : sent + 3])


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
