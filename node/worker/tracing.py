"""What attempts are traced with, if a node is told to (`--otel-endpoint`): a span each, begun and ended here.

Nothing of it may hold an attempt up or make it fail: what cannot be sent is lost.
"""

from __future__ import annotations

from typing import Protocol

from executor.base.interface import Outcome
from node.base.config import ConfigError, check_otel_endpoint
from node.worker.assignment import ClaimedAttempt


class AttemptSpan(Protocol):
    """One attempt, as traces have it."""

    @property
    def traceparent(self) -> str:
        """What the target is told (W3C Trace Context), so that what it does stands below the attempt."""
        ...

    def end(self, outcome: Outcome | None, finished_ms: int) -> None:
        """It ended so; None: it was killed with the node's session."""
        ...


class AttemptTracer(Protocol):
    """Costs some 50 µs a span, never waits and never raises, whether anybody takes the spans or not."""

    def begin(self, work: ClaimedAttempt, started_ms: int) -> AttemptSpan:
        """An attempt starts now."""
        ...

    def close(self) -> None:
        """Send what waits, if that is soon done. Blocks for seconds at most."""
        ...


def open_tracer(endpoint: str, *, node: str, version: str) -> AttemptTracer:
    """One that sends to the OTLP receiver at `endpoint`. Calls nobody yet. Raises ConfigError."""
    check_otel_endpoint(endpoint)
    try:
        from node.worker import otel_traces
    except ModuleNotFoundError as missing:
        if not str(missing.name).startswith("opentelemetry"):
            raise
        raise ConfigError("otel-endpoint: needs the extra 'otel'; in a clone of Horae: pip install '.[otel]'") from None
    return otel_traces.tracer_of(otel_traces.sender_to(endpoint), node=node, version=version)
