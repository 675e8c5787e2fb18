"""Control over attempt timeouts, so that a test's set-up does not have to beat them."""

import asyncio
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from executor.base.interface import Assignment, Executor, Outcome
from executor.http.executor import HttpExecutor
from executor.supervisor.lease import boot_time_s
from tests.support.executor.outputs import RecordedOutput


class SupervisorClock:
    """The clock of an in-process supervisor's deadlines: the real time plus `ahead_s`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.ahead_s = 0.0
        monkeypatch.setattr("executor.supervisor.attempt.boot_time_s", lambda: boot_time_s() + self.ahead_s)
        monkeypatch.setattr("executor.supervisor.attempt.CHECK_S", 0.005)

    async def time_out(self, executor: Executor, assignment: Assignment, output: RecordedOutput) -> Outcome:
        """Run an attempt, and let its timeout expire once it has printed `up`."""
        running = asyncio.create_task(executor.run(assignment, output))
        await output.wait_for(b"up")
        self.ahead_s += assignment.timeout_s
        return await running


class HttpTimeouts:
    """The timeouts of HTTP attempts. They do not run until `start` is called."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._held: list[tuple[float, Callable[[], None], Mock]] = []
        monkeypatch.setattr(HttpExecutor, "_start_timeout", self._hold)

    def start(self) -> None:
        """Start the timeouts that attempts have set so far."""
        while self._held:
            delay_s, expire, timer = self._held.pop()
            if not timer.cancel.called:
                timer.cancel = asyncio.get_running_loop().call_later(delay_s, expire).cancel

    def expire(self) -> None:
        """Let the latest timeout expire now."""
        self._held.pop()[1]()

    def _hold(self, delay_s: float, expire: Callable[[], None]) -> Mock:
        self._held.append((delay_s, expire, Mock()))
        return self._held[-1][-1]
