"""Redrive or dismiss one dead run, or all dead runs of a job."""

from __future__ import annotations

from chaos.workload.client_state import ClientState
from chaos.workload.requests import Call, Requests
from node.interface.dead_runs import DeadFilter
from statemachine.model.records import RunState

SINGLE_DISMISSALS = 0.5


class Redrives:
    """One client's operations on dead runs."""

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

    async def dismiss(self) -> None:
        """Dismiss the latest run of a group, or all dead runs of its job."""
        groups = await self._requests.repeat("list_dead", lambda scheduler: scheduler.dead_runs.groups(DeadFilter()))
        own = [] if groups is None else [group for group in groups.page.items if group.job_id in self._state.jobs]
        if not own:
            return
        group, as_of = self._dice.choice(own), groups.as_of
        if group.run_id is not None and self._dice.random() < SINGLE_DISMISSALS:
            call: Call = lambda scheduler: scheduler.dead_runs.dismiss(group.run_id)  # noqa: E731
            await self._requests.repeat("dismiss", call, subject=group.run_id)
        else:
            call = lambda scheduler: scheduler.dead_runs.dismiss_many(DeadFilter(job_id=group.job_id), as_of=as_of)  # noqa: E731
            await self._requests.repeat("dismiss_dead", call, subject=group.job_id, as_of=as_of)
