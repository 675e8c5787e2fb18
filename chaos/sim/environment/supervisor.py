"""A model of the command executor and its supervisor, whose attempts survive a restart of the simulated node."""

import asyncio
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from chaos.sim.environment.network import NO_PROCESS
from chaos.sim.environment.targets import FAILED, SUCCEEDED, TIMED_OUT, RecordingTarget
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink, SurvivingAttempt
from executor.supervisor.lease import KILL_MARGIN_S

LOST = Outcome(kind=OutcomeKind.LOST)
CANCELLED = Outcome(kind=OutcomeKind.CANCELLED)
POLL_S = 0.1
"""Interval at which the supervisor checks an attempt, and the node checks for its outcome."""
FAILURE_RATE = 0.2


@dataclass(slots=True)
class _Attempt:
    assignment: Assignment
    started_s: float
    ends_s: float
    result: Outcome
    outcome: Outcome | None = None
    """None while it runs."""


class Supervisor:
    """The commands of one machine. A command is `sleep SECONDS`. `boottime` is the machine's clock."""

    def __init__(
        self,
        node: str,
        loop: asyncio.AbstractEventLoop,
        boottime: Callable[[], float],
        recorder: RecordingTarget,
        rng: random.Random,
    ) -> None:
        self.attempts: dict[tuple[str, int], _Attempt] = {}
        self.renewed_s = float("-inf")
        self._node = node
        self._loop = loop
        self._boottime = boottime
        self._recorder = recorder
        self._rng = rng

    def spawn(self, assignment: Assignment) -> None:
        duration_s = float(assignment.target["argv"][1])
        result = FAILED if self._rng.random() < FAILURE_RATE else SUCCEEDED
        if duration_s >= assignment.timeout_s:
            duration_s, result = assignment.timeout_s, TIMED_OUT
        attempt = _Attempt(assignment, self._boottime(), self._boottime() + duration_s, result)
        self.attempts[assignment.run_id, assignment.fence_token] = attempt
        self._recorder.called(self._node, assignment, supervised=True)
        self._watch(attempt)

    def end(self, attempt: _Attempt, outcome: Outcome, recorded_as: str) -> None:
        if attempt.outcome is None:
            elapsed_ms = round(1000 * (self._boottime() - attempt.started_s))
            attempt.outcome = replace(outcome, finished_ms=attempt.assignment.started_ms + elapsed_ms)
            self._recorder.ended(self._node, attempt.assignment, recorded_as)

    def reboot(self) -> None:
        """End every attempt and forget all results."""
        for attempt in self.attempts.values():
            self.end(attempt, LOST, "lost")
        self.attempts.clear()

    def _watch(self, attempt: _Attempt) -> None:
        if self._boottime() >= attempt.ends_s:
            self.end(attempt, attempt.result, attempt.result.kind.value)
        elif self._boottime() >= self.renewed_s + attempt.assignment.lease_s - KILL_MARGIN_S:
            self.end(attempt, LOST, "lost")
        elif attempt.outcome is None:
            self._loop.call_later(POLL_S, self._watch, attempt, context=NO_PROCESS)


class ScriptedCommands:
    """The DurableExecutor of one start of a node."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._handed_over = False

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self._supervisor.spawn(assignment)
        return await self.attach(assignment, output)

    async def attach(self, assignment: Assignment, output: OutputSink) -> Outcome:
        attempt = self._supervisor.attempts.get((assignment.run_id, assignment.fence_token))
        if attempt is None:
            return LOST
        output.write(b"started\n")
        try:
            while attempt.outcome is None:  # noqa: ASYNC110  # virtual time; the supervisor is another process
                await asyncio.sleep(POLL_S)
        except asyncio.CancelledError:
            if not self._handed_over:
                self._supervisor.end(attempt, CANCELLED, "killed")
            raise
        return attempt.outcome

    def renew(self, boot_s: float) -> None:
        self._supervisor.renewed_s = boot_s

    async def surviving(self) -> Sequence[SurvivingAttempt]:
        return [
            SurvivingAttempt(
                run_id=run_id,
                fence_token=token,
                attempt=attempt.assignment.attempt,
                started_ms=attempt.assignment.started_ms,
                is_running=attempt.outcome is None,
            )
            for (run_id, token), attempt in self._supervisor.attempts.items()
        ]

    async def hand_over(self) -> None:
        self._handed_over = True

    def forget(self, run_id: str, token: int) -> None:
        if (attempt := self._supervisor.attempts.pop((run_id, token), None)) is not None:
            self._supervisor.end(attempt, CANCELLED, "killed")

    async def reap(self) -> int:
        return 0

    async def close(self) -> None:
        """Do nothing; there are no resources to release."""
