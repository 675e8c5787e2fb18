"""Redrive operations: one dead run, or all dead runs of a job."""

from __future__ import annotations

from chaos.workload.client_state import ClientState
from chaos.workload.requests import Requests
from node.interface import RunState


class Redrives:
    """One client's redrive operations."""

    def __init__(self, requests: Requests, known: ClientState) -> None:
        self._requests = requests
        self._dice = requests.rng
        self._state = known

    async def redrive_run(self) -> None:
        if not self._state.jobs:
            return
        job_id = self._dice.choice(self._state.jobs)
        page = await self._requests.repeat(
            "list_runs", lambda scheduler: scheduler.runs.list(job_id, states=(RunState.DEAD,))
        )
        if page is not None and page.items:
            run_id = self._dice.choice(page.items).run_id
            await self._requests.repeat("redrive", lambda scheduler: scheduler.runs.redrive(run_id), subject=run_id)

    async def redrive_job(self) -> None:
        if self._state.jobs:
            job_id = self._dice.choice(self._state.jobs)
            call = lambda scheduler: scheduler.runs.redrive_dead(job_id=job_id)  # noqa: E731
            await self._requests.repeat("redrive_dead", call, subject=job_id)
