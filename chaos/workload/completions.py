"""Asynchronous targets, which respond with 202 and complete the attempt later through any node.

Each attempt is a separate client. Most report success once. Others report failure, stay silent, report after the
timeout, report twice, or report before the 202 is sent.
"""

from __future__ import annotations

import asyncio
from typing import Any

from chaos.history.events import Operation
from chaos.workload.requests import Requests
from node.interface.runs import Completion, CompletionOutcome

DONE, FAILED, SILENT, LATE, DOUBLED, EARLY = "done", "failed", "silent", "late", "doubled", "early"
BEHAVIOURS = (DONE, DONE, DONE, FAILED, SILENT, LATE, DOUBLED, EARLY)
WORK_S = (0.05, 2.5)
LATE_S = (0.5, 6.0)
"""Bounds on the time by which a late completion misses the timeout."""
HEARTBEAT_EVERY_S = 1.5
OTHER: dict[CompletionOutcome, CompletionOutcome] = {"succeeded": "failed", "failed": "succeeded"}


class CompletingTarget:
    """The target's side of one asynchronous attempt."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        self._dice = requests.rng

    @property
    def operations(self) -> list[Operation]:
        """The requests that the target has sent."""
        return self._requests.operations

    async def finish_attempt(self, run_id: str, token: int, timeout_s: float, *, beats: bool) -> None:
        """Work on the attempt and complete it, with a randomly chosen behaviour."""
        behaviour = self._dice.choice(BEHAVIOURS)
        work_s = 0.0 if behaviour == EARLY else self._dice.uniform(*WORK_S)
        if behaviour == SILENT:
            return
        if behaviour == LATE:
            work_s = timeout_s + self._dice.uniform(*LATE_S)
        await self._work(run_id, token, work_s, beats=beats and behaviour != LATE)
        outcome: CompletionOutcome = "failed" if behaviour == FAILED else "succeeded"
        await self.complete(run_id, token, outcome)
        if behaviour == DOUBLED:
            await self.complete(run_id, token, self._dice.choice([outcome, OTHER[outcome]]))

    async def complete(self, run_id: str, token: int, outcome: CompletionOutcome) -> Any:
        completion = Completion(outcome=outcome, detail="chaos")
        call = lambda scheduler: scheduler.runs.complete(run_id, token=token, completion=completion)  # noqa: E731
        return await self._requests.repeat("complete", call, subject=run_id, token=token, outcome=outcome)

    async def _work(self, run_id: str, token: int, seconds: float, *, beats: bool) -> None:
        """Simulate work. With heartbeats, work for one to three intervals and send a heartbeat after each."""
        if not beats:
            await asyncio.sleep(seconds)
            return
        for _ in range(self._dice.randint(1, 3)):
            await asyncio.sleep(min(seconds, HEARTBEAT_EVERY_S))
            call = lambda scheduler: scheduler.runs.heartbeat(run_id, token=token, progress="working")  # noqa: E731
            await self._requests.repeat("heartbeat", call, subject=run_id, token=token)
