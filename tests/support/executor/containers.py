"""Build container attempts and inspect a real Docker Engine."""

from pathlib import Path
from typing import Any

from executor.base.interface import Assignment
from executor.supervisor.settings import Settings
from tests.support.docker_engine import IMAGE, engine_request
from tests.support.executor.commands import INSTANCE, owner
from tests.support.executor.in_process import InProcessExecutor

NAME = f"horae-0193f2aa0000-01JD-7-{INSTANCE}"
"""The name of the container of `attempt()`."""


def attempt(*command: str, args: bytes = b"null", timeout_s: float = 60.0, token: int = 7, **fields: Any) -> Assignment:
    options = {name: fields.pop(name) for name in ("lease_s", "kill_grace_s") if name in fields}
    return Assignment(
        run_id="0193f2aa0000-01JD",
        job_id="01JD",
        attempt=2,
        fence_token=token,
        due_at="2026-11-30T01:00:00.000Z",
        target={"type": "container", "image": IMAGE, "command": list(command), "network": "none"} | fields,
        args=args,
        timeout_s=timeout_s,
        started_ms=0,
        **options,
    )


def shell(line: str, **fields: Any) -> Assignment:
    return attempt("sh", "-c", line, **fields)


def executor_on(socket: str, directory: Path, node: str = "n1", **fields: Any) -> InProcessExecutor:
    return InProcessExecutor(Settings(owner=owner(directory, node), docker_socket=socket, **fields))


def containers(socket: str) -> dict[str, dict[str, Any]]:
    """Return all of the engine's containers by name."""
    return {
        item["Names"][0].removeprefix("/"): item for item in engine_request(socket, "GET", "/containers/json?all=1")
    }
