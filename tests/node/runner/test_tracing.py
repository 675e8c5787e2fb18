"""Tracing of attempts: exported spans, trace propagation and collector outages."""

import asyncio
import logging
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from importlib.metadata import version
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

import node.runner
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.noop import NoopExecutor
from horae.server.execution import open_tracer
from horae.server.settings import ServeSettings
from node.base.config import ConfigError
from node.runner import tracing
from node.runner.assignment import ClaimedAttempt
from node.runner.attempts import Attempts
from node.runner.tracing import EXPORTER_LOGGER, HEADERS_LOGGER, LOG_EVERY_S, AttemptSpan, trace_id_of
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Run, RunState
from statemachine.model.targets import HttpTarget, NoopTarget
from tests.support.node.fixtures import LiveNode, open_node
from tests.support.node.runner import NO_SECRETS, Clock, GatedExecutor, RecordingSink, claimed, settle

CLOSED_ENDPOINT = "http://127.0.0.1:1"


@dataclass
class Collector:
    """An OTLP receiver that also serves an HTTP target at /work."""

    requests: list[ExportTraceServiceRequest] = field(default_factory=list)
    keys: list[str | None] = field(default_factory=list)
    called: list[dict[str, str]] = field(default_factory=list)
    url: str = ""
    prefix: str = ""

    async def take(self, request: web.Request) -> web.Response:
        self.requests.append(ExportTraceServiceRequest.FromString(await request.read()))
        self.keys.append(request.headers.get("api-key"))
        return web.Response()

    async def work(self, request: web.Request) -> web.Response:
        self.called.append({name.lower(): value for name, value in request.headers.items()})
        return web.Response(status=int(request.query.get("status", "200")), text="s3cret")

    def spans(self) -> list[Span]:
        return [
            span
            for request in self.requests
            for resource in request.resource_spans
            for scope in resource.scope_spans
            for span in scope.spans
        ]


@pytest.fixture
async def collector() -> AsyncIterator[Collector]:
    created = Collector()
    app = web.Application()
    app.router.add_post("/v1/traces", created.take)
    app.router.add_post("/work", created.work)
    async with TestServer(app) as server:
        created.url = str(server.make_url("/"))
        yield created


async def ran(live: LiveNode, name: str, state: RunState, **fields: Any) -> Run:
    job = await live.service.jobs.create(JobRequest(name=name, schedule="@every 1h", max_retries=0, **fields))
    return await live.wait_for_run(await live.service.jobs.run_now(job.job_id), state)


def values_of(attributes: Any) -> dict[str, Any]:
    kinds = {attribute.key: attribute.value.WhichOneof("value") for attribute in attributes}
    return {attribute.key: getattr(attribute.value, kinds[attribute.key]) for attribute in attributes}


@pytest.mark.slow
async def test_each_attempt_exports_a_span_and_propagates_it_to_the_target(
    collector: Collector, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "api-key=abc")
    tracer = open_tracer(collector.url, node="n1")
    async with open_node(tmp_path, tracer=tracer) as live:
        task = asyncio.create_task(live.node.runtime.run())
        good = await ran(live, "good", RunState.SUCCEEDED, target=HttpTarget(url=f"{collector.url}work"))
        bad = await ran(live, "bad", RunState.DEAD, target=HttpTarget(url=f"{collector.url}work?status=500"))
        noop = await ran(live, "noop", RunState.SUCCEEDED, target=NoopTarget())
        live.node.runtime.stop()
        await task
    await asyncio.to_thread(tracer.close)

    assert collector.keys == ["abc"]
    resource = values_of(collector.requests[0].resource_spans[0].resource.attributes)
    named = {"service.name": "horae", "service.version": version("horae"), "service.instance.id": "n1"}
    assert named.items() <= resource.items()
    spans = {values_of(span.attributes)["horae.run.id"]: span for span in collector.spans()}
    assert set(spans) == {good.run_id, bad.run_id, noop.run_id}
    for run, outcome, status in ((good, "succeeded", 200), (bad, "failed", 500), (noop, "succeeded", None)):
        span, attributes = spans[run.run_id], values_of(spans[run.run_id].attributes)
        [attempt] = run.attempts
        assert attempt.started_ms is not None
        assert attributes.pop("horae.queue_delay_ms") == max(attempt.started_ms - run.release_ms, 0)
        assert attributes.pop("http.response.status_code", None) == status
        assert attributes == {
            "horae.job.id": run.job_id,
            "horae.job.name": {good.run_id: "good", bad.run_id: "bad", noop.run_id: "noop"}[run.run_id],
            "horae.team": "default",
            "horae.run.id": run.run_id,
            "horae.attempt": 1,
            "horae.node": "n1",
            "horae.target.type": "noop" if run is noop else "http",
            "horae.outcome": outcome,
        }
        times_ms = (span.start_time_unix_nano // 10**6, span.end_time_unix_nano // 10**6)
        assert run.release_ms <= times_ms[0] <= attempt.started_ms, "the span includes connecting"
        assert times_ms[1] == attempt.finished_ms
        assert int.from_bytes(span.trace_id) == trace_id_of(run.run_id), "all attempts of a run are one trace"
        failed = span.status.code == Status.STATUS_CODE_ERROR
        assert (failed, "500" in span.status.message) == (run is bad, run is bad)
    ids = [(span.trace_id.hex(), span.span_id.hex()) for span in (spans[good.run_id], spans[bad.run_id])]
    assert [headers["traceparent"] for headers in collector.called] == [f"00-{item[0]}-{item[1]}-01" for item in ids]


@pytest.mark.slow
async def test_target_gets_no_traceparent_without_tracing(collector: Collector, live: LiveNode) -> None:
    await ran(live, "a", RunState.SUCCEEDED, target=HttpTarget(url=f"{collector.url}work"))
    assert "traceparent" not in collector.called[0]


@pytest.mark.slow
async def test_collector_outage_delays_neither_runs_nor_shutdown(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracing, "SEND_EVERY_S", 0.01)
    monkeypatch.setattr(tracing, "CLOSE_S", 0.2)
    threads = set(threading.enumerate())
    tracer = open_tracer(CLOSED_ENDPOINT, node="n1")
    async with open_node(tmp_path, tracer=tracer) as live:
        task = asyncio.create_task(live.node.runtime.run())
        for number in range(5):
            await ran(live, f"a{number}", RunState.SUCCEEDED, target=NoopTarget())
        live.node.runtime.stop()
        await task
    started_s = asyncio.get_running_loop().time()
    await asyncio.to_thread(tracer.close)
    assert asyncio.get_running_loop().time() - started_s < 2
    for thread in set(threading.enumerate()) - threads:
        if thread.daemon:  # the exporter, which logs each of its retries
            await asyncio.to_thread(thread.join, 20)
    records = [record for record in caplog.records if record.name == EXPORTER_LOGGER]
    assert len(records) == 1, "once a minute"


@pytest.mark.slow
def test_opentelemetry_is_not_imported_without_tracing() -> None:
    program = (
        "import sys, horae.server.serve; print([name for name in sys.modules if name.startswith('opentelemetry')])"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


def test_missing_extra_is_named_in_the_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "node.runner.tracing")
    monkeypatch.delattr(node.runner, "tracing")
    monkeypatch.setitem(sys.modules, "opentelemetry.context", None)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match=r"otel-endpoint:.*pip install '.\[otel\]'"):
        open_tracer(CLOSED_ENDPOINT, node="n1")


@pytest.mark.parametrize(
    "endpoint", ["collector:4318", "http://me:s3cret@collector", "grpc://a", "http://a/?key=s3cret"]
)
def test_invalid_endpoint_is_rejected_without_echoing_it(endpoint: str) -> None:
    settings = ServeSettings(
        data_dir=Path("d"),
        node_id="n1",
        http="127.0.0.1:8101",
        raft="127.0.0.1:7101",
        peers={"n1": "127.0.0.1:7101"},
        cluster_secret_file=Path("s"),
        otel_endpoint=endpoint,
    )
    with pytest.raises(ConfigError, match="otel-endpoint:") as rejected:
        settings.validate()
    assert "s3cret" not in str(rejected.value)


def test_sdk_log_records_are_redacted_and_rate_limited(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "s3cret")
    open_tracer(CLOSED_ENDPOINT, node="n1").close()
    assert "s3cret" not in caplog.text
    assert "OTEL_EXPORTER_OTLP_HEADERS: must be NAME=VALUE" in caplog.text
    assert HEADERS_LOGGER in {record.name for record in caplog.records}
    passes = tracing._RateLimitFilter().filter
    records = [logging.makeLogRecord({"created": 1e9 + after_s}) for after_s in (0, 1, LOG_EVERY_S - 1, LOG_EVERY_S)]
    assert [passes(record) for record in records] == [True, False, False, True]


@dataclass
class RecordingTracer:
    """A tracer that records how each span ended."""

    ends: list[tuple[str, OutcomeKind | None, int]] = field(default_factory=list)

    def start_span(self, attempt: ClaimedAttempt, started_ms: int) -> AttemptSpan:
        return RecordedSpan(self, attempt.claim.run_id)

    def close(self) -> None:
        return None


@dataclass
class RecordedSpan:
    notes: RecordingTracer
    run_id: str

    @property
    def traceparent(self) -> str:
        return f"of {self.run_id}"

    def end(self, outcome: Outcome | None, finished_ms: int) -> None:
        self.notes.ends.append((self.run_id, None if outcome is None else outcome.kind, finished_ms))


@dataclass
class TraceparentExecutor(GatedExecutor):
    parents: list[str | None] = field(default_factory=list)

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self.parents.append(assignment.traceparent)
        return await super().run(assignment, output)


async def test_span_ends_for_every_kind_of_outcome() -> None:
    notes, gate, clock = RecordingTracer(), TraceparentExecutor(), Clock()
    attempts = Attempts(
        slots=9,
        start_report_after_s=1.0,
        clock=clock,
        executors={"http": gate, "noop": NoopExecutor()},
        sink=RecordingSink(),
        logs=RecordingSink(),
        may_start=lambda: True,
        secrets=NO_SECRETS,
        tracer=notes,
    )
    attempts.take(
        [
            claimed("a"),
            claimed("killed", session=2),
            claimed("stopped"),
            claimed("broken"),
            claimed("n", NoopTarget()),
        ]
    )
    attempts.step()
    await settle()
    assert set(gate.parents) == {"of a", "of killed", "of stopped", "of broken"}
    clock.now_s += 1
    await gate.let("a")
    await gate.let("broken")
    attempts.kill("session_replaced", lambda attempt: attempt.claim.session == 2)
    attempts.stop({claimed("stopped").key})
    await settle()
    assert sorted(notes.ends) == [
        ("a", OutcomeKind.SUCCEEDED, 101_000),
        ("broken", OutcomeKind.FAILED, 101_000),
        ("killed", None, 101_000),
        ("n", OutcomeKind.SUCCEEDED, 100_000),
        ("stopped", OutcomeKind.CANCELLED, 101_000),
    ]
