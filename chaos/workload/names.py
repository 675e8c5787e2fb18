"""The name workload: clients that write the same job names at the same time, and one that repeats its reminders."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

from msgspec.structs import replace

from chaos.history.events import Operation, OperationKind
from chaos.workload.policies import BACKOFF
from chaos.workload.requests import Named, Requests
from node.base.clock import rfc3339
from node.interface.jobs import JobName, JobPut
from node.service.scheduler import Scheduler
from statemachine.model.job_spec import DEFAULT_TEAM, JobRequest
from statemachine.model.targets import HttpTarget, NoopTarget

CONTENDERS = 4
CALL_EVERY_S = 0.15
NAME_LIFETIME_S = 4.0
"""Time after which the clients move to a new name, which keeps the history of each name short enough to search."""
REPEAT_EVERY_S = 0.7
REPEATS = 10
"""Puts of each reminder. They continue after it has run and deleted itself."""
NEVER = "2100-01-01T00:00:00Z"


class NameClient:
    """A client with a second connection, `rival`, for races. `epoch_ms` is the Unix time of their second 0."""

    def __init__(self, requests: Requests, rival: Requests, epoch_ms: int) -> None:
        self._rival = rival
        self._requests = requests
        self._epoch_ms = epoch_ms
        self._stopping = False

    @property
    def operations(self) -> list[Operation]:
        return [*self._requests.operations, *self._rival.operations]

    def stop(self) -> None:
        self._stopping = True

    async def contend(self) -> None:
        """Put, get, rename and delete the job that the other clients are using, until stopped."""
        rng = self._requests.rng
        while not self._stopping:
            name = JobName(DEFAULT_TEAM, f"shared/{int(self._requests.now() // NAME_LIFETIME_S)}")
            actions: list[Callable[[JobName], Awaitable[Any]]] = [self._put, self._put, self._delete, self._rewrite]
            await rng.choice(actions)(name)
            await asyncio.sleep(rng.expovariate(1 / CALL_EVERY_S))

    async def remind(self) -> None:
        """Put one-off jobs that delete themselves, each many times and without an idempotency key, until stopped."""
        for number in count():
            job = JobRequest(
                name=f"reminder/{number}",
                run_at=rfc3339(self._epoch_ms + round(self._requests.now() + 2) * 1000),
                target=HttpTarget(url="http://sink.example/quick"),
                misfire_grace_s=3600,
                **BACKOFF,
                after_completion="delete",
            )
            for _ in range(REPEATS):
                if self._stopping:
                    return
                await self._send_put("remind", job.name, JobPut(job=JobName(job.team, job.name), request=job))
                await asyncio.sleep(REPEAT_EVERY_S)

    async def _put(self, name: JobName) -> None:
        await self._send_put("put", name.name, JobPut(job=name, request=_idle_job(name, self._requests.key())))

    async def _rewrite(self, name: JobName) -> None:
        """Read the job, and then either put it back unchanged or rename it while deleting its name."""

        async def get(scheduler: Scheduler) -> Named:
            job = (await scheduler.jobs.get(name))[0].job
            return Named(job.job_id, job.version, job.args.decode().strip('"'))

        found: Named | None = await self._requests.repeat("get", get, tries_max=1, name=name.name)
        if found is None:
            return
        job = _idle_job(name, found.value)
        if self._requests.rng.random() < 0.5:
            await self._send_put("put", name.name, JobPut(job=name, request=job))
        else:
            renamed = replace(job, name=f"renamed/{self._requests.key()}")
            rename = JobPut(job=found.job_id, request=renamed, expected_version=found.version)
            await asyncio.gather(self._send_put("rename", name.name, rename), self._delete(name))

    async def _delete(self, name: JobName) -> None:
        await self._rival.repeat("remove", lambda api: api.jobs.delete(name), tries_max=1, name=name.name)

    async def _send_put(self, kind: OperationKind, name: str, put: JobPut) -> None:
        """Send a put once, because a second try would be another write."""

        async def call(scheduler: Scheduler) -> Named:
            changed = await scheduler.jobs.put(put)
            return Named(changed.view.job.job_id, changed.view.job.version, put.request.args, changed.created)

        await self._requests.repeat(kind, call, tries_max=1, name=name, value=put.request.args)


def _idle_job(name: JobName, value: str) -> JobRequest:
    return JobRequest(name=name.name, team=name.team, run_at=NEVER, target=NoopTarget(), args=value)
