"""Tracing interface: one span per attempt, enabled by `--otel-endpoint`.

Tracing must never delay or fail an attempt, so spans that cannot be sent are dropped.
"""

from __future__ import annotations

from typing import Protocol

from executor.base.interface import Outcome
from node.base.config import ConfigError, check_otel_endpoint
from node.worker.assignment import ClaimedAttempt


class AttemptSpan(Protocol):
    """The span of one attempt."""

    @property
    def traceparent(self) -> str:
        """W3C Trace Context header that makes the target's spans children of this one."""
        ...

    def end(self, outcome: Outcome | None, finished_ms: int) -> None:
        """End the span. `outcome` is None if the attempt was killed because the session lapsed."""
        ...


class AttemptTracer(Protocol):
    """A tracer that never blocks or raises, even if the collector is down. A span costs about 50 µs."""

    def start_span(self, attempt: ClaimedAttempt, started_ms: int) -> AttemptSpan:
        """Start the span of an attempt."""
        ...

    def close(self) -> None:
        """Flush queued spans, blocking for a few seconds at most."""
        ...


def open_tracer(endpoint: str, *, node: str, version: str) -> AttemptTracer:
    """Return a tracer for the OTLP receiver at `endpoint`, without connecting yet. Raises ConfigError."""
    check_otel_endpoint(endpoint)
    try:
        from node.worker import otel_traces
    except ModuleNotFoundError as missing:
        if not str(missing.name).startswith("opentelemetry"):
            raise
        raise ConfigError(
            "otel-endpoint: requires the 'otel' extra; in the Horae checkout, run: pip install '.[otel]'"
        ) from None
    return otel_traces.tracer_of(otel_traces.sender_to(endpoint), node=node, version=version)
