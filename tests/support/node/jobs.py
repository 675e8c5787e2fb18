"""Job requests for tests."""

from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import NoopTarget
from statemachine.protocol.commands import OpenSession


def job_request(name: str = "a", **fields: object) -> JobRequest:
    body = {"name": name, "schedule": "@every 1h", "target": NoopTarget()} | fields
    return JobRequest(**body)  # type: ignore[arg-type]


def session_of(node: str, now_ms: int) -> OpenSession:
    """Return a session with one slot, for a node that never responds."""
    details = {"http": "127.0.0.1:1", "raft": "127.0.0.1:2", "version": "0", "tzdata": "2026a"}
    return OpenSession(now_ms=now_ms, node=node, incarnation=1, slots=1, ahead=0, **details)
