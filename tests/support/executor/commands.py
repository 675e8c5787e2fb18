"""Build command attempts and inspect the processes that they create."""

import asyncio
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from executor.base.interface import Assignment
from executor.base.owner import Owner
from executor.process import linux, process_marks
from executor.supervisor.client import SupervisedExecutor
from executor.supervisor.settings import Settings
from tests.support.executor.outputs import RecordedOutput

INSTANCE = f"test-{os.getpid()}"


def started(directory: Path, node: str = "n1") -> SupervisedExecutor:
    """Provide the command executor of a freshly started node."""
    return SupervisedExecutor(Settings(owner=owner(directory, node)))


def owner(directory: Path, node: str = "n1") -> Owner:
    return Owner(instance=INSTANCE, node=node, directory=str(directory / f"supervisor-{node}"))


async def supervisor_pid(executor: SupervisedExecutor) -> int:
    """Return the pid of the executor's own supervisor, once it is ready."""
    await executor.reap()
    assert executor._own is not None
    hello = await executor._own.hello
    assert hello is not None, executor._settings.error_log.read_text()
    return hello.pid


def attempt(*argv: str, args: bytes = b"null", timeout_s: float = 20.0, token: int = 7, **fields: Any) -> Assignment:
    options = {name: fields.pop(name) for name in ("lease_s", "kill_grace_s", "secret_values") if name in fields}
    return Assignment(
        run_id="0193f2aa0000-01JD",
        job_id="01JD",
        attempt=2,
        fence_token=token,
        due_at="2026-11-30T01:00:00.000Z",
        target={"type": "command", "argv": list(argv)} | fields,
        args=args,
        timeout_s=timeout_s,
        started_ms=0,
        **options,
    )


def shell(line: str, **fields: Any) -> Assignment:
    return attempt("/bin/sh", "-c", line, **fields)


async def until(what: str, holds: Callable[[], bool], every_s: float = 0.005) -> None:
    """Poll for a change that the kernel makes without a notification."""
    deadline = time.monotonic() + 30
    while not holds():
        assert time.monotonic() < deadline, f"not within 30 s: {what}"
        await asyncio.sleep(every_s)


def is_gone(pid: int) -> bool:
    """Return True if the process has exited. An unreaped zombie counts as exited."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return True
    return state in "ZX"


def pids_in(output: RecordedOutput) -> list[int]:
    return [int(word) for word in output.data.split() if word.isdigit()]


def marked(matches: Callable[[process_marks.Environment], bool]) -> list[int]:
    """Return this test's live processes that match."""
    found = []
    for pid in linux.other_pids():
        try:
            environment = process_marks._environment_of(pid)
        except OSError:
            continue
        if environment.get("HORAE_MARK", "").startswith(f"{INSTANCE}/") and matches(environment) and not is_gone(pid):
            found.append(pid)
    return found
