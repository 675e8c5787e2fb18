"""Control over attempt timeouts, so that a test's set-up does not have to beat them."""

import asyncio
from typing import Any

import pytest

from executor.base.interface import Assignment, Executor, Outcome
from executor.http.executor import Timeouts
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
        self._held: dict[Any, tuple[Timeouts, float]] = {}
        self._set = Timeouts.set
        monkeypatch.setattr(Timeouts, "set", lambda *arguments: self._hold(*arguments))

    def start(self) -> None:
        """Start the timeouts that attempts have set so far."""
        while self._held:
            attempt, (timeouts, delay_s) = self._held.popitem()
            if attempt in timeouts.deadlines_s:
                self._set(timeouts, attempt, asyncio.get_running_loop().time() + delay_s)

    def expire(self) -> None:
        """Let the latest timeout expire now."""
        self._held.popitem()[0].expire()

    def _hold(self, timeouts: Timeouts, attempt: Any, deadline_s: float) -> None:
        timeouts.deadlines_s[attempt] = deadline_s + 3600
        self._held[attempt] = timeouts, attempt._assignment.timeout_s
