"""The default workload: clients that send a random mix of API requests to all nodes and record the results."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Mapping

from chaos.history.events import Operation
from chaos.workload.backfills import Backfills
from chaos.workload.calendars import CALENDARS, Calendars
from chaos.workload.client_state import ClientState, CreatedJob
from chaos.workload.jobs import LIMITED_TEAM, JobGenerator
from chaos.workload.redrives import Redrives
from chaos.workload.requests import Requests, Send, as_json
from node.interface.jobs import JobPage, ResumeFrom
from node.interface.paging import LIST_LIMIT_MAX, Consistency
from node.service.teams import TeamRequest
from statemachine.model.job_spec import JobRequest, OverlapPolicy
from statemachine.model.records import FINAL_STATES, RunState

LIFTS_MAX = 5
"""Maximum number of tries to remove the team's quota when a client stops."""
SINCE: tuple[ResumeFrom, ...] = ("now", "paused_at")
REACTS = 0.3
"""Probability that a client calls `throttle_and_pause` after a request hits a failed node."""
MISUSED = 0.5
"""Fraction of reused idempotency keys that are sent with a different request."""
UNFINISHED = tuple(state for state in RunState if state not in FINAL_STATES)
CONSISTENCY: Mapping[bool, Consistency] = {True: "local", False: "linearizable"}
OVERLAPS: tuple[OverlapPolicy | None, ...] = (None, None, None, "allow", "skip", "queue_one", "queue_all", "replace")
LOCAL_READS = 0.3
LISTS = 0.5
"""Fraction of a read-only client's requests that are lists."""
RUNS_READ_MAX = 5
"""Number of its most recent manual runs that a client reads."""


class Client:
    """A sequential client. `epoch_ms` is the Unix time at which `now()` was 0.

    With `commands`, some of its jobs have command targets, which only the simulator records.
    """

    def __init__(
        self,
        name: str,
        nodes: tuple[str, ...],
        send: Send,
        now: Callable[[], float],
        rng: random.Random,
        epoch_ms: int,
        *,
        commands: bool = False,
    ) -> None:
        self._dice = rng
        self._generator = JobGenerator(name, rng, epoch_ms, commands=commands)
        self.stopping = False
        self._state = ClientState()
        self._requests = Requests(name, nodes, send, now, rng)
        self._backfills = Backfills(self._requests, self._state, epoch_ms)
        self._redrives = Redrives(self._requests, self._state)
        self._calendars = Calendars(self._requests, epoch_ms)

    @property
    def operations(self) -> list[Operation]:
        """The finished operations, followed by the pending one, if any."""
        return self._requests.operations

    async def create(self, definition: JobRequest | None = None) -> None:
        """Create the given job, or a random one."""
        definition, key = definition or self.random_job(), self._requests.key()
        created = await self._requests.repeat(
            "create",
            lambda scheduler: scheduler.jobs.create(definition, idempotency_key=key),
            name=definition.name,
            definition=definition,
        )
        if created is not None:
            self._state.jobs.append(created.job_id)
            self._state.created.append(CreatedJob(definition, key, created.job_id))

    async def reuse_key(self) -> None:
        """Reuse a key with the same request, which must return the same job, or with another, which must fail."""
        if self._state.created:
            definition, key, job_id = self._dice.choice(self._state.created)
            misused = self._dice.random() < MISUSED
            requested = self._generator.other(definition) if misused else definition
            call = lambda scheduler: scheduler.jobs.create(requested, idempotency_key=key)  # noqa: E731
            await self._requests.repeat("misuse" if misused else "repeat", call, original_job_id=job_id)

    async def create_invalid(self) -> None:
        definition = self._generator.invalid(self._requests.number(), self._requests.now())
        await self._requests.repeat("excess", lambda scheduler: scheduler.jobs.create(definition))

    async def set_quota(self, definition: TeamRequest | None = None) -> None:
        quota = self._generator.quota() if definition is None else definition
        await self._requests.repeat(
            "quota", lambda scheduler: scheduler.teams.put(LIMITED_TEAM, quota), subject=LIMITED_TEAM
        )

    async def delete(self) -> None:
        if self._state.jobs:
            job_id = self._state.jobs.pop(self._dice.randrange(len(self._state.jobs)))
            await self._requests.repeat("delete", lambda scheduler: scheduler.jobs.delete(job_id), subject=job_id)

    async def pause(self) -> None:
        if self._state.jobs:
            await self._pause(self._dice.choice(self._state.jobs))

    async def _pause(self, job_id: str) -> None:
        key = self._requests.key()
        call = lambda scheduler: scheduler.jobs.pause(job_id, reason="chaos", idempotency_key=key)  # noqa: E731
        await self._requests.repeat("pause", call, subject=job_id)

    async def throttle_and_pause(self) -> None:
        """React to a node failure like an operator: lower the team's quota and pause its job.

        The runs that the node held then wait behind the quota while the pause takes effect.
        """
        jobs = [item.job_id for item in self._state.created if item.definition.team == LIMITED_TEAM]
        if jobs:
            await self.set_quota(TeamRequest(max_concurrent=1))
            await self._pause(self._dice.choice(jobs))

    async def resume(self) -> None:
        if self._state.jobs:
            job_id, key, since = self._dice.choice(self._state.jobs), self._requests.key(), self._dice.choice(SINCE)
            call = lambda scheduler: scheduler.jobs.resume(job_id, since=since, idempotency_key=key)  # noqa: E731
            await self._requests.repeat("resume", call, subject=job_id)

    async def update(self) -> None:
        """Update one of the client's jobs without moving its ticks."""
        known = [(definition, job_id) for definition, _, job_id in self._state.created if job_id in self._state.jobs]
        if known:
            definition, job_id = self._dice.choice(known)
            changed = self._generator.changed(definition)
            call = lambda scheduler: scheduler.jobs.update(job_id, changed)  # noqa: E731
            await self._requests.repeat("update", call, subject=job_id, definition=changed)

    async def run_now(self) -> None:
        if self._state.jobs:
            job_id, key = self._dice.choice(self._state.jobs), self._requests.key()
            args, policy = self._requests.maybe_args(), self._dice.choice(OVERLAPS)
            call = lambda scheduler: scheduler.jobs.run_now(  # noqa: E731
                job_id, args=args, overlap_policy=policy, idempotency_key=key
            )
            run = await self._requests.repeat("run_now", call, job_id=job_id, args=as_json(args), overlap_policy=policy)
            if run is not None:
                self._state.runs.append(run.run_id)

    async def cancel(self) -> None:
        """Cancel an unfinished run of one of the client's jobs."""
        if not self._state.jobs:
            return
        job_id = self._dice.choice(self._state.jobs)
        page = await self._requests.repeat(
            "list_runs", lambda scheduler: scheduler.runs.list(job_id, states=UNFINISHED)
        )
        if page is not None and page.items:
            run_id = self._dice.choice(page.items).run_id
            call = lambda scheduler: scheduler.runs.cancel(run_id, reason="chaos")  # noqa: E731
            await self._requests.repeat("cancel", call, subject=run_id)

    async def read(self) -> None:
        if self._state.jobs:
            job_id, local = self._dice.choice(self._state.jobs), self._dice.random() < LOCAL_READS
            consistency = CONSISTENCY[local]
            await self._requests.repeat(
                "read",
                lambda scheduler: scheduler.jobs.get(job_id, consistency=consistency),
                subject=job_id,
                local=local,
            )

    async def read_run(self) -> None:
        if self._state.runs:
            run_id = self._dice.choice(self._state.runs[-RUNS_READ_MAX:])
            await self._requests.repeat("read_run", lambda scheduler: scheduler.runs.get(run_id), subject=run_id)

    async def list_jobs(self) -> JobPage | None:
        """List the jobs, or return None if the request did not succeed."""
        local = self._dice.random() < LOCAL_READS
        consistency = CONSISTENCY[local]
        page: JobPage | None = await self._requests.repeat(
            "list", lambda scheduler: scheduler.jobs.list(limit=LIST_LIMIT_MAX, consistency=consistency), local=local
        )
        return page

    async def work(self, every_s: float, jobs: int) -> None:
        """Create the calendars and `jobs` jobs, then send a random mix of requests until stopped."""
        for name in CALENDARS:
            await self._calendars.set(name)
        await self.create(self.steady_job())
        for _ in range(jobs):
            if not self.stopping:
                await self.create()
        actions = [
            *(self.create, self.create, self.delete, self.run_now, self.run_now),
            *(self.read, self.read, self.read_run, self.list_jobs),
            *(self.reuse_key, self.create_invalid, self.set_quota, self.cancel, self.cancel),
            *(self.pause, self.resume, self.resume, self.update),
            *(self._backfills.plan, self._backfills.start, self._backfills.start, self._backfills.cancel),
            *(
                self._redrives.redrive_run,
                self._redrives.redrive_run,
                self._redrives.redrive_job,
                self._redrives.dismiss,
                self._redrives.dismiss,
                self._calendars.set_any,
            ),
        ]
        while not self.stopping:
            await self._dice.choice(actions)()
            if self._requests.finished[-1].tries > 1 and not self.stopping and self._dice.random() < REACTS:
                await self.throttle_and_pause()
            await asyncio.sleep(self._dice.expovariate(1 / every_s))
        await self._lift_quota()

    async def _lift_quota(self) -> None:
        """Remove the quota, so that the runs waiting for it finish before the test ends."""
        for _ in range(LIFTS_MAX):
            await self.set_quota(TeamRequest())
            if self._requests.finished[-1].result == "ok":
                return

    async def read_only(self, every_s: float) -> None:
        """Read the jobs that other clients create and delete, until stopped."""
        while not self.stopping:
            if self._dice.random() < LISTS:
                page = await self.list_jobs()
                if page is not None:
                    self._state.jobs = [view.job.job_id for view in page.items]
            else:
                await self.read()
            await asyncio.sleep(self._dice.expovariate(1 / every_s))

    def stop(self) -> None:
        """Stop sending requests after the current one."""
        self.stopping = True

    def random_job(self) -> JobRequest:
        return self._generator.valid(self._requests.number(), self._requests.now())

    def steady_job(self) -> JobRequest:
        return self._generator.steady(self._requests.number())
