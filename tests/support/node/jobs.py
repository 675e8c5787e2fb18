"""Job requests for tests."""

from __future__ import annotations

from node.interface import (
    JobRequest,
    NoopTarget,
)


def draft(name: str = "a", **fields: object) -> JobRequest:
    body = {"name": name, "schedule": "@every 1h", "target": NoopTarget()} | fields
    return JobRequest(**body)  # type: ignore[arg-type]
