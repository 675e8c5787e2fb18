"""Targets that answer 202 and complete the attempt later, through any node: what they do then, and what they are told.
Each is a client of its own, since each knows of nothing but its attempt.

Most complete it once. Others say that it failed, go silent for ever, come back when their time is over, contradict
themselves, or were done before their 202 had left.
"""

from __future__ import annotations

import asyncio
from typing import Any

from chaos.history.events import Operation
from chaos.workload.requests import Requests
from node.interface import Completion, CompletionOutcome

DONE, FAILED, SILENT, LATE, DOUBLED, EARLY = "done", "failed", "silent", "late", "doubled", "early"
MANNERS = (DONE, DONE, DONE, FAILED, SILENT, LATE, DOUBLED, EARLY)
WORKS_S = (0.05, 2.5)
LATE_S = (0.5, 6.0)
"""How long after the end of its attempt's time a late one comes back."""
BEATS_EVERY_S = 1.5
OTHER: dict[CompletionOutcome, CompletionOutcome] = {"succeeded": "failed", "failed": "succeeded"}


class CompletingTarget:
    """One attempt that a target took over. It has been called; `finish_attempt` is what it does from then on."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        self._dice = requests.rng

    @property
    def operations(self) -> list[Operation]:
        """What it asked and was told."""
        return self._requests.operations

    async def finish_attempt(self, run_id: str, token: int, timeout_s: float, *, beats: bool) -> None:
        manner = self._dice.choice(MANNERS)
        works_s = 0.0 if manner == EARLY else self._dice.uniform(*WORKS_S)
        if manner == SILENT:
            return
        if manner == LATE:
            works_s = timeout_s + self._dice.uniform(*LATE_S)
        await self._work(run_id, token, works_s, beats=beats and manner != LATE)
        outcome: CompletionOutcome = "failed" if manner == FAILED else "succeeded"
        await self.complete(run_id, token, outcome)
        if manner == DOUBLED:
            await self.complete(run_id, token, self._dice.choice([outcome, OTHER[outcome]]))

    async def complete(self, run_id: str, token: int, outcome: CompletionOutcome) -> Any:
        completion = Completion(outcome=outcome, detail="chaos")
        call = lambda scheduler: scheduler.runs.complete(run_id, token=token, completion=completion)  # noqa: E731
        return await self._requests.repeat("complete", call, subject=run_id, token=token, outcome=outcome)

    async def _work(self, run_id: str, token: int, seconds: float, *, beats: bool) -> None:
        """If it beats it takes longer, and says in between that it is at it."""
        if not beats:
            await asyncio.sleep(seconds)
            return
        for _ in range(self._dice.randint(1, 3)):
            await asyncio.sleep(min(seconds, BEATS_EVERY_S))
            call = lambda scheduler: scheduler.runs.heartbeat(run_id, token=token, progress="at it")  # noqa: E731
            await self._requests.repeat("heartbeat", call, subject=run_id, token=token)
