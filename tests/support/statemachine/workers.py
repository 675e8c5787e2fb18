"""Builders for the commands of stateless workers."""

from typing import Any

from msgspec.structs import replace

from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.records import Token
from statemachine.model.workers import name_of
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.statemachine.driver import NOW_MS, open_session

TOKEN_ID = "W"
GATEWAY = "n1:8101"


def worker_token(token_id: str = TOKEN_ID, *, now_ms: int = NOW_MS, **fields: Any) -> c.CreateToken:
    usual: dict[str, Any] = {"name": f"workers {token_id}", "role": "worker", "digest": b"d" * 32}
    return c.CreateToken(now_ms=now_ms, token=Token(token_id=token_id, **(usual | fields)))


def from_worker(
    node: str, command: c.Command | bytes, token_id: str = TOKEN_ID, now_ms: int = NOW_MS
) -> c.WorkerRequest:
    data = command if isinstance(command, bytes) else encode_command(command)
    return c.WorkerRequest(now_ms=now_ms, node=node, token_id=token_id, http=GATEWAY, command=data)


def open_worker(
    node: str, incarnation: int = 1, *, token_id: str = TOKEN_ID, now_ms: int = NOW_MS, **fields: Any
) -> c.WorkerRequest:
    """Return the command that opens a worker's session, by default with two slots."""
    command = open_session(name_of(node), incarnation, now_ms=now_ms, slots=2, ahead=2)
    return from_worker(node, replace(command, **({"version_max": VERSION_MAX} | fields)), token_id, now_ms)


def renew_workers(*nodes: str, now_ms: int = NOW_MS, **fields: Any) -> c.RenewWorkers:
    usual: dict[str, Any] = {"token_id": TOKEN_ID, "incarnation": 1, "renewal": 1, "wall_ms": now_ms}
    renewals = tuple(c.WorkerRenewal(node=node, **(usual | fields)) for node in nodes)
    return c.RenewWorkers(now_ms=now_ms, http=GATEWAY, renewals=renewals)


def expire(node: str, incarnation: int = 1, renewal: int = 1) -> c.ExpireSession:
    return c.ExpireSession(now_ms=NOW_MS, node=node, incarnation=incarnation, renewal=renewal)
