"""Asynchronous targets, which respond with 202 and report the result later."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestServer
from msgspec.structs import replace

from executor.base.interface import Outcome, OutcomeKind
from httpapi.app import build_app
from node.base.config import ConfigError, NodeConfig
from node.interface.errors import Fenced, LogElsewhere, NotFound
from node.interface.runs import Completion
from node.runlogs.local import LogFolder
from node.runner.assignment import ClaimedAttempt, Definition
from node.runner.outcomes import report_of
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import AttemptOutcome, Job, RunState
from statemachine.model.targets import HttpTarget, NoopTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Complete, Detach, OpenSession
from tests.support.node.fixtures import LiveNode
from tests.support.node.http_sink import Sink
from tests.support.node.runner import claim

pytestmark = pytest.mark.slow
DONE = Completion(outcome="succeeded")


@pytest.fixture
async def taken(live: LiveNode, sink: Sink) -> AsyncIterator[Sink]:
    sink.status, sink.headers = 202, {"Horae-Completion": "async"}
    yield sink


async def detached(live: LiveNode, sink: Sink, **fields: object) -> str:
    """Return the ID of a run that its target has accepted."""
    created = await live.service.jobs.create(sink.job_request(**fields))
    run = await live.wait_for_run(await live.service.jobs.run_now(created.job_id), RunState.RUNNING)
    await live.wait_until(lambda: True if not live.node.runtime.runner.attempts else None)
    return run.run_id


async def test_run_stays_running_until_its_target_completes_it(live: LiveNode, taken: Sink) -> None:
    run_id = await detached(live, taken)
    [headers] = taken.seen
    assert headers["Horae-Callback-Url"] == f"http://127.0.0.1:8101/v1/runs/{run_id}"
    token = int(headers["Horae-Fence-Token"])
    beat = await live.service.runs.heartbeat(run_id, token=token, progress="half")
    run = (await live.service.runs.get(run_id))[0]
    assert run.lease is not None and (run.lease.until_ms, run.lease.progress) == (beat.until_ms, "half")
    assert run.session is None
    run = await live.service.runs.complete(
        run_id, token=token, completion=Completion(outcome="succeeded", detail="done")
    )
    assert (run.state, run.attempts[0].outcome, run.attempts[0].node) == (
        RunState.SUCCEEDED,
        AttemptOutcome.SUCCEEDED,
        "n1",
    )
    assert run == await live.service.runs.complete(run_id, token=token, completion=DONE)
    assert (await live.service.logs.read(run_id)).output == b"done"
    with pytest.raises(Fenced, match="succeeded"):
        await live.service.runs.complete(run_id, token=token, completion=Completion(outcome="failed"))


async def test_reported_output_becomes_the_attempt_log(live: LiveNode, taken: Sink) -> None:
    run_id = await detached(live, taken)
    done = Completion(outcome="succeeded", output="312 rows ä\n".encode())
    run = await live.service.runs.complete(run_id, token=1, completion=done)
    assert (run.log_bytes, run.attempts[0].log_node) == (12, "n1")
    assert (await live.service.logs.read(run_id)).output == "312 rows ä\n".encode()
    other = Completion(outcome="succeeded", output=b"another")
    with pytest.raises(Fenced):
        await live.service.runs.complete(run_id, token=0, completion=other)
    assert (await live.service.logs.read(run_id)).output == "312 rows ä\n".encode()


async def test_log_stays_on_the_node_that_received_the_first_report(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(JobRequest(name="a", schedule="@every 1h", target=NoopTarget()))
    run_id = (await idle.service.jobs.run_now(created.job_id)).run_id
    session = OpenSession(
        now_ms=idle.clock.wall_ms(),
        node="n2",
        incarnation=1,
        http="h",
        raft="r",
        slots=9,
        ahead=0,
        version="",
        tzdata="",
    )
    await idle.log.propose(encode_command(session))
    await idle.log.propose(encode_command(replace(session, node="n3", slots=0)))
    command = Complete(
        now_ms=idle.clock.wall_ms(),
        run_id=run_id,
        token=1,
        outcome=AttemptOutcome.SUCCEEDED,
        log_node="n3",
        log_bytes=7,
    )
    await idle.log.propose(encode_command(command))
    with pytest.raises(LogElsewhere) as elsewhere:
        await idle.service.logs.read(run_id)
    assert elsewhere.value.node == "n3"
    repeat = Completion(outcome="succeeded", output=b"312 rows")
    assert (await idle.service.runs.complete(run_id, token=1, completion=repeat)).attempts[0].log_node == "n3"
    with pytest.raises(LogElsewhere):
        await idle.service.logs.read(run_id)


async def test_completion_succeeds_when_the_log_disk_is_full(
    live: LiveNode, taken: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> int:
        raise OSError(28, "No space left on device")

    run_id = await detached(live, taken)
    monkeypatch.setattr(LogFolder, "write", fail)
    done = Completion(outcome="succeeded", output=b"312 rows")
    assert (await live.service.runs.complete(run_id, token=1, completion=done)).state is RunState.SUCCEEDED


async def test_reported_failure_is_retried_with_the_job_backoff(live: LiveNode, taken: Sink) -> None:
    rules = {"backoff_base_s": 7.0, "backoff_jitter": 0.0}
    run_id = await detached(live, taken, max_retries=1, **rules)
    run = await live.service.runs.complete(run_id, token=1, completion=Completion(outcome="failed", detail="no disk"))
    assert (run.state, run.attempts[0].detail) == (RunState.RETRYING, "no disk")
    assert run.retry_at_ms is not None and run.attempts[0].finished_ms is not None
    assert 6_900 <= run.retry_at_ms - run.attempts[0].finished_ms <= 7_100
    with pytest.raises(Fenced):
        await live.service.runs.heartbeat(run_id, token=1)


async def test_cancel_ends_a_detached_run_and_fences_its_target(live: LiveNode, taken: Sink) -> None:
    """No node holds the run, so it is cancelled immediately. Later reports from the target are rejected."""
    run_id = await detached(live, taken)
    cancelled = await live.service.runs.cancel(run_id, reason="not needed")
    assert (cancelled.effective, cancelled.run.state, cancelled.run.lease) == (True, RunState.CANCELLED, None)
    for call in (
        live.service.runs.heartbeat(run_id, token=1),
        live.service.runs.complete(run_id, token=1, completion=DONE),
    ):
        with pytest.raises(Fenced, match="cancelled"):
            await call
    assert (await live.service.runs.get(run_id))[0] == cancelled.run


async def test_silent_target_times_out(live: LiveNode, taken: Sink) -> None:
    """The bucket owner detects the timeout, whichever node sent the request."""
    run_id = await detached(live, taken, timeout_s=1.0, max_retries=1, backoff_base_s=0.0)
    taken.status, taken.headers = 200, {}
    run = (await live.service.runs.get(run_id))[0]
    run = await live.wait_for_run(run, RunState.SUCCEEDED)
    assert [(attempt.attempt, attempt.outcome) for attempt in run.attempts] == [
        (1, AttemptOutcome.TIMED_OUT),
        (2, AttemptOutcome.SUCCEEDED),
    ]
    assert run.attempts[0].detail == "not completed within timeout_s"
    with pytest.raises(Fenced):
        await live.service.runs.complete(run_id, token=1, completion=DONE)


async def test_completion_may_arrive_before_the_202_response(live: LiveNode, sink: Sink) -> None:
    """The reported result is kept, and the late 202 changes nothing."""
    sink.status, sink.headers = 202, {"Horae-Completion": "async"}
    sink.may_respond.clear()
    created = await live.service.jobs.create(sink.job_request())
    run = await live.service.jobs.run_now(created.job_id)
    await sink.arrived.wait()
    assert (await live.service.runs.heartbeat(run.run_id, token=1)).until_ms is None
    done = await live.service.runs.complete(run.run_id, token=1, completion=DONE)
    sink.may_respond.set()
    await live.wait_until(lambda: True if not live.node.runtime.runner.attempts else None)
    assert done.state is RunState.SUCCEEDED
    assert (await live.service.runs.get(run.run_id))[0].attempts == done.attempts


def test_lease_gets_the_remaining_timeout() -> None:
    target = {"type": "http", "heartbeat_s": 30.0}
    job = Job(
        job_id="j",
        name="a",
        team="t",
        target=HttpTarget(url="http://a/"),
        timeout_s=90.0,
        backoff_jitter=1.0,
        created_ms=0,
        updated_ms=0,
    )
    definition = Definition(job=job, target=target)
    work = ClaimedAttempt(claim=claim("r"), definition=definition, args=b"null")
    accepted = Outcome(kind=OutcomeKind.ACCEPTED, status=202)
    report = report_of(work, accepted, started_ms=1000, finished_ms=3500, log_bytes=4, random=lambda: 0.5)
    assert isinstance(report, Detach)
    assert (report.left_ms, report.heartbeat_ms, report.backoff_ms) == (87_500, 30_000, 15_000)
    assert (report.now_ms, report.started_ms, report.log_bytes) == (3500, 1000, 4)
    late = report_of(work, accepted, started_ms=1000, finished_ms=99_000, log_bytes=4, random=lambda: 0.5)
    assert isinstance(late, Detach) and late.left_ms == 0


async def test_report_for_an_unknown_run_is_not_found(live: LiveNode) -> None:
    for run_id in ("0193f2000000-01JD", "x" * 500):
        with pytest.raises(NotFound):
            await live.service.runs.complete(run_id, token=1, completion=Completion(outcome="failed"))
        with pytest.raises(NotFound):
            await live.service.runs.heartbeat(run_id, token=1)


async def test_callback_url_accepts_a_completion(live: LiveNode, taken: Sink) -> None:
    """Appending ":complete" to the header value gives a working API URL."""
    run_id = await detached(live, taken)
    path = taken.seen[0]["Horae-Callback-Url"].removeprefix("http://127.0.0.1:8101")
    async with TestServer(build_app(live.service, node="n1")) as server, ClientSession() as session:
        body = {"fence_token": 1, "outcome": "succeeded"}
        async with session.post(server.make_url(f"{path}:complete"), json=body) as response:
            assert (response.status, (await response.json())["run_id"]) == (200, run_id)


@pytest.mark.parametrize("url", ["https://horae.example", "http://10.0.0.1:8101/horae", "http://[::1]:8101"])
def test_callback_url_is_configurable(url: str, tmp_path: Path) -> None:
    config = NodeConfig(node="n1", http="0.0.0.0:8101", raft="127.0.0.1:7101", callback_url=url)
    config.validate()
    assert config.api_url == url


@pytest.mark.parametrize("url", ["", "horae.example", "ftp://a", "http://a/", "http://a b", "http://a?b", "http://"])
def test_invalid_callback_url_is_rejected(url: str) -> None:
    config = NodeConfig(node="n1", http="127.0.0.1:8101", raft="127.0.0.1:7101", callback_url=url)
    with pytest.raises(ConfigError, match="callback_url"):
        config.validate()
