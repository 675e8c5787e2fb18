"""Export one span per attempt with OpenTelemetry, using OTLP over HTTP. Requires the `otel` extra.

Imported only with `--otel-endpoint`. Spans that cannot be sent are dropped. The SDK's environment variables apply,
including OTEL_EXPORTER_OTLP_HEADERS (for authentication), OTEL_TRACES_SAMPLER, OTEL_SERVICE_NAME and
OTEL_RESOURCE_ATTRIBUTES.
"""

import hashlib
import logging
import threading

from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.id_generator import IdGenerator, RandomIdGenerator
from opentelemetry.trace import Span, SpanKind, Status, StatusCode

from executor.base.interface import Outcome, OutcomeKind
from node.runner.assignment import ClaimedAttempt

TRACES_PATH = "/v1/traces"
SPANS_WAITING_MAX = 16_384
"""Queued spans, about 2 KB each; the oldest are dropped. Enough for a burst, but not for a collector outage."""
SPANS_PER_REQUEST = 512
SEND_EVERY_S = 2.0
REQUEST_S = 5.0
CLOSE_S = 2.0
"""Time allowed for flushing spans at shutdown, so that an unreachable collector cannot delay it."""
LOG_EVERY_S = 60.0
TRACE_ID_BYTES = 16
EXPORTER_LOGGER = "opentelemetry.exporter.otlp.proto.http.trace_exporter"
HEADERS_LOGGER = "opentelemetry.util.re"


class RunTraceIds(IdGenerator):
    """Id generator that derives the trace id from `run_id`, so all attempts of a run share one trace across nodes."""

    run_id = ""
    _random = RandomIdGenerator()

    def generate_span_id(self) -> int:
        return self._random.generate_span_id()

    def generate_trace_id(self) -> int:
        return trace_id_of(self.run_id)


def trace_id_of(run_id: str) -> int:
    """Return the trace id of a run. Never zero, which is the invalid id."""
    return int.from_bytes(hashlib.blake2b(run_id.encode(), digest_size=TRACE_ID_BYTES).digest()) or 1


class AttemptTracer:
    """A tracer that never blocks or raises, even if the collector is down. A span costs about 50 µs."""

    def __init__(self, provider: TracerProvider, trace_ids: RunTraceIds, *, node: str) -> None:
        self._provider = provider
        self._trace_ids = trace_ids
        self._tracer = provider.get_tracer("horae")
        self._node = node

    def start_span(self, attempt: ClaimedAttempt, started_ms: int) -> AttemptSpan:
        claim, job, kind = attempt.claim, attempt.definition.job, attempt.definition.kind
        self._trace_ids.run_id = claim.run_id
        span = self._tracer.start_span(
            f"attempt {kind}",
            context=Context(),
            kind=SpanKind.CLIENT if kind == "http" else SpanKind.INTERNAL,
            start_time=started_ms * 1_000_000,
            attributes={
                "horae.job.id": claim.job_id,
                "horae.job.name": job.name,
                "horae.team": job.team,
                "horae.run.id": claim.run_id,
                "horae.attempt": claim.attempt,
                "horae.node": self._node,
                "horae.target.type": kind,
                "horae.queue_delay_ms": max(started_ms - claim.release_ms, 0),
            },
        )
        return AttemptSpan(span, kind)

    def close(self) -> None:
        """Flush queued spans, blocking for CLOSE_S at most."""
        # Use a daemon thread that can be abandoned, because the SDK's shutdown can block for 30 s.
        closing = threading.Thread(target=self._provider.shutdown, daemon=True)
        closing.start()
        closing.join(CLOSE_S)


class AttemptSpan:
    """The span of one attempt."""

    def __init__(self, span: Span, kind: str) -> None:
        self._span = span
        self._kind = kind

    @property
    def traceparent(self) -> str:
        """W3C Trace Context header that makes the target's spans children of this one."""
        context = self._span.get_span_context()
        return f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"

    def set_queue_delay(self, delay_ms: int) -> None:
        """Correct the delay of an attempt that has also waited for a connection."""
        self._span.set_attribute("horae.queue_delay_ms", max(delay_ms, 0))

    def end(self, outcome: Outcome | None, finished_ms: int) -> None:
        """End the span. `outcome` is None if the attempt was killed because the session lapsed."""
        if outcome is None:
            self._span.set_attribute("horae.outcome", "lost")
            self._span.set_status(Status(StatusCode.ERROR, "killed: the node's session lapsed"))
        else:
            self._record_outcome(outcome)
        self._span.end(end_time=finished_ms * 1_000_000)

    def _record_outcome(self, outcome: Outcome) -> None:
        self._span.set_attribute("horae.outcome", outcome.kind.value)
        if outcome.status is not None:
            name = "http.response.status_code" if self._kind == "http" else "process.exit.code"
            self._span.set_attribute(name, outcome.status)
        if outcome.kind in (OutcomeKind.FAILED, OutcomeKind.TIMED_OUT):
            self._span.set_status(Status(StatusCode.ERROR, outcome.detail))


def tracer_of(processor: SpanProcessor, *, node: str, version: str) -> AttemptTracer:
    """Return a tracer that passes its spans to `processor`."""
    own = {"service.name": "horae", "service.version": version, "service.instance.id": node}
    trace_ids = RunTraceIds()
    provider = TracerProvider(
        resource=Resource.create(own).merge(OTELResourceDetector().detect()),
        id_generator=trace_ids,
        shutdown_on_exit=False,
    )
    provider.add_span_processor(processor)
    return AttemptTracer(provider, trace_ids, node=node)


def sender_to(endpoint: str) -> SpanProcessor:
    """Return a processor that sends spans to the OTLP base URL `endpoint` from a background thread."""
    logging.getLogger(EXPORTER_LOGGER).addFilter(_RateLimitFilter())
    logging.getLogger(HEADERS_LOGGER).addFilter(_redact_headers)
    base = endpoint.rstrip("/").removesuffix(TRACES_PATH)
    return BatchSpanProcessor(
        OTLPSpanExporter(endpoint=base + TRACES_PATH, timeout=REQUEST_S),
        max_queue_size=SPANS_WAITING_MAX,
        schedule_delay_millis=SEND_EVERY_S * 1000,
        max_export_batch_size=SPANS_PER_REQUEST,
    )


class _RateLimitFilter(logging.Filter):
    """Filter that passes one record per minute. The SDK logs five for every failed request."""

    _last_s = 0.0

    def filter(self, record: logging.LogRecord) -> bool:
        if 0 <= record.created - self._last_s < LOG_EVERY_S:
            return False
        self._last_s = record.created
        return True


def _redact_headers(record: logging.LogRecord) -> bool:
    """Replace the SDK's message about a malformed header, which quotes the credential in it."""
    record.msg, record.args = "OTEL_EXPORTER_OTLP_HEADERS: must be NAME=VALUE, separated by commas", ()
    return True
