"""The times at which the supervisor signals a real command, on a clock that the test sets."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from executor.base.interface import OutcomeKind
from executor.base.output_limits import OutputLimits
from executor.process.child_process import Spawned, spawn
from executor.process.command import CommandDriver
from executor.supervisor.attempt import CANCELLED, Attempt
from executor.supervisor.lease import boot_time_s
from executor.supervisor.protocol import Start
from tests.support.executor.commands import owner, shell, until

LINE = "trap 'echo term' TERM; echo up; while :; do sleep 600 & wait; done"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "cancel_s", "term_s", "kill_s", "kind"),
    [
        ({"lease_s": 60}, None, 53, 59, OutcomeKind.LOST),
        ({"lease_s": 60, "kill_grace_s": 2}, None, 57, 59, OutcomeKind.LOST),
        ({"lease_s": 10, "kill_grace_s": 3600}, None, 8, 9, OutcomeKind.LOST),
        ({"lease_s": 600, "timeout_s": 20}, None, 20, 30, OutcomeKind.TIMED_OUT),
        ({"lease_s": 60, "timeout_s": 20, "kill_grace_s": 3600}, None, 20, 59, OutcomeKind.TIMED_OUT),
        ({"lease_s": 60, "kill_grace_s": 3600}, 5, 5, 59, OutcomeKind.CANCELLED),
    ],
)
async def test_signal_times(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    fields: dict[str, float],
    cancel_s: float | None,
    term_s: float,
    kill_s: float,
    kind: OutcomeKind,
) -> None:
    now_s = 0.0
    monkeypatch.setattr("executor.supervisor.attempt.boot_time_s", lambda: now_s)
    monkeypatch.setattr("executor.supervisor.attempt.CHECK_S", 0.002)
    driver = CommandDriver(replace(owner(tmp_path), supervisor=tmp_path.name))
    attempt = Attempt(Start(shell(LINE, **{"timeout_s": 3600} | fields), "team"), driver, lambda: 0.0, OutputLimits())
    now_s = term_s - 0.01
    await until("the command is up", lambda: attempt._output.read(0)[1])
    await asyncio.wait([attempt.task], timeout=0.02)
    assert attempt._output.read(0)[1] == b"up\n"

    now_s = term_s
    if cancel_s is not None:
        attempt.stop(CANCELLED, attempt.assignment.kill_grace_s)
    await until("the command has received SIGTERM", lambda: b"term" in attempt._output.read(0)[1])
    now_s = kill_s - 0.01
    await asyncio.wait([attempt.task], timeout=0.02)
    assert attempt.outcome is None

    now_s = kill_s
    await until("the command has been killed", lambda: attempt.outcome is not None)
    assert (attempt.outcome.kind, attempt.outcome.finished_ms) == (kind, kill_s * 1000)
    await driver.close()


async def test_stop_during_spawn_keeps_the_grace_period(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A command runs before the thread that started it returns."""
    loop = asyncio.get_running_loop()
    is_up = tmp_path / "up"

    async def stop() -> None:
        await until("the command is up", is_up.exists)
        attempt.stop(CANCELLED, 600)

    def spawn_and_stop(*arguments: Any) -> Spawned:
        spawned = spawn(*arguments)
        asyncio.run_coroutine_threadsafe(stop(), loop).result()
        return spawned

    monkeypatch.setattr("executor.process.command.spawn", spawn_and_stop)
    driver = CommandDriver(replace(owner(tmp_path), supervisor=tmp_path.name))
    line = f"trap 'echo term; exit' TERM; : > {is_up}; while :; do sleep 0.05; done 2> /dev/null"
    attempt = Attempt(Start(shell(line), "team"), driver, boot_time_s, OutputLimits())
    await asyncio.wait([attempt.task])
    await driver.close()
    assert attempt._output.read(0)[1] == b"term\n"
    assert attempt.outcome.kind == OutcomeKind.CANCELLED
