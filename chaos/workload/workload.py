"""The default workload: clients that send a random mix of API requests to all nodes and record the results."""

import asyncio
import random
from collections import deque
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

from chaos.history.events import BackfillRange, Operation
from chaos.history.tick_oracle import period_ms_of
from chaos.workload.jobs import LIMITED_TEAM, JobGenerator
from chaos.workload.policies import CALENDARS, ZONES
from chaos.workload.requests import Call, Requests, Send, as_json
from node.interface.dead_runs import DeadFilter
from node.interface.jobs import JobPage, ResumeFrom
from node.interface.paging import LIST_LIMIT_MAX, Consistency
from node.policy.resources import CalendarRequest, TeamRequest
from statemachine.model.job_spec import JobRequest, OverlapPolicy
from statemachine.model.records import FINAL_STATES, RunState
from statemachine.model.targets import HttpTarget

CREATED_KEPT = 20
"""Number of recent creates whose idempotency keys are kept."""

LIFTS_MAX = 5
"""Maximum number of tries to remove the team's quota, or its stopped jobs, when a client stops."""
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
CANCELLED_AT_ONCE = 0.3
"""Fraction of backfills that are cancelled immediately. Most would finish before a later cancellation."""
BACKFILL_OVERLAPS: tuple[OverlapPolicy | None, ...] = (None, None, "allow", "skip", "queue_all", "replace")
TICKS_MAX, LASTING_TICKS_MAX = 8, 2
MANY, MANY_TICKS = 0.15, 90
"""Fraction of noop jobs' backfills that are large, and their tick count, which exceeds the outstanding run limit."""
BACKFILL_AGE_S = (1.5, 20.0)
"""Bounds on how long ago a backfill's range ended. Some ranges overlap the job's lifetime."""
SINGLE_DISMISSALS = 0.5
DAY_EXCLUDED = 0.5
"""Probability that a day is excluded."""
CALENDAR_DAYS = range(-1, 3)


class CreatedJob(NamedTuple):
    """An acknowledged create."""

    definition: JobRequest
    key: str
    job_id: str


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
        self._jobs: list[str] = []
        """IDs of the jobs that it has not deleted, oldest first."""
        self._runs: list[str] = []
        """IDs of the manual runs that it started."""
        self._backfills: list[str] = []
        """IDs of the backfills that it started and has not cancelled."""
        self._created: deque[CreatedJob] = deque(maxlen=CREATED_KEPT)
        self._requests = Requests(name, nodes, send, now, rng)
        self._epoch_ms = epoch_ms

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
            self._jobs.append(created.job_id)
            self._created.append(CreatedJob(definition, key, created.job_id))

    async def reuse_key(self) -> None:
        """Reuse a key with the same request, which must return the same job, or with another, which must fail."""
        if self._created:
            definition, key, job_id = self._dice.choice(self._created)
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
        if self._jobs:
            job_id = self._jobs.pop(self._dice.randrange(len(self._jobs)))
            await self._requests.repeat("delete", lambda scheduler: scheduler.jobs.delete(job_id), subject=job_id)

    async def pause(self) -> None:
        if self._jobs:
            await self._pause(self._dice.choice(self._jobs))

    async def _pause(self, job_id: str) -> None:
        key = self._requests.key()
        call = lambda scheduler: scheduler.jobs.pause(job_id, reason="chaos", idempotency_key=key)  # noqa: E731
        await self._requests.repeat("pause", call, subject=job_id)

    async def throttle_and_pause(self) -> None:
        """React to a node failure like an operator: lower the team's quota and pause its job.

        The runs that the node held then wait behind the quota while the pause takes effect.
        """
        jobs = [item.job_id for item in self._created if item.definition.team == LIMITED_TEAM]
        if jobs:
            await self.set_quota(TeamRequest(max_concurrent=1))
            await self._pause(self._dice.choice(jobs))

    async def resume(self) -> None:
        if self._jobs:
            job_id, key, since = self._dice.choice(self._jobs), self._requests.key(), self._dice.choice(SINCE)
            call = lambda scheduler: scheduler.jobs.resume(job_id, since=since, idempotency_key=key)  # noqa: E731
            await self._requests.repeat("resume", call, subject=job_id, value=since)

    async def update(self) -> None:
        """Update one of the client's jobs without moving its ticks."""
        known = [(definition, job_id) for definition, _, job_id in self._created if job_id in self._jobs]
        if known:
            definition, job_id = self._dice.choice(known)
            changed = self._generator.changed(definition)
            call = lambda scheduler: scheduler.jobs.update(job_id, changed)  # noqa: E731
            await self._requests.repeat("update", call, subject=job_id, definition=changed)

    async def run_now(self) -> None:
        if self._jobs:
            job_id, key = self._dice.choice(self._jobs), self._requests.key()
            args, policy = self._requests.maybe_args(), self._dice.choice(OVERLAPS)
            call = lambda scheduler: scheduler.jobs.run_now(  # noqa: E731
                job_id, args=args, overlap_policy=policy, idempotency_key=key
            )
            run = await self._requests.repeat("run_now", call, job_id=job_id, args=as_json(args), overlap_policy=policy)
            if run is not None:
                self._runs.append(run.run_id)

    async def cancel(self) -> None:
        """Cancel an unfinished run of one of the client's jobs."""
        if (run_id := await self._pick_run(UNFINISHED)) is not None:
            call = lambda scheduler: scheduler.runs.cancel(run_id, reason="chaos")  # noqa: E731
            await self._requests.repeat("cancel", call, subject=run_id)

    async def _pick_run(self, states: tuple[RunState, ...]) -> str | None:
        """List the runs of one of the client's jobs, and return the ID of one that is in one of `states`."""
        if not self._jobs:
            return None
        job_id = self._dice.choice(self._jobs)
        page = await self._requests.repeat("list_runs", lambda scheduler: scheduler.runs.list(job_id, states=states))
        return self._dice.choice(page.items).run_id if page is not None and page.items else None

    async def read(self) -> None:
        if self._jobs:
            job_id, local = self._dice.choice(self._jobs), self._dice.random() < LOCAL_READS
            consistency = CONSISTENCY[local]
            await self._requests.repeat(
                "read",
                lambda scheduler: scheduler.jobs.get(job_id, consistency=consistency),
                subject=job_id,
                local=local,
            )

    async def read_run(self) -> None:
        if self._runs:
            run_id = self._dice.choice(self._runs[-RUNS_READ_MAX:])
            await self._requests.repeat("read_run", lambda scheduler: scheduler.runs.get(run_id), subject=run_id)

    async def list_jobs(self) -> JobPage | None:
        """List the jobs, or return None if the request did not succeed."""
        local = self._dice.random() < LOCAL_READS
        consistency = CONSISTENCY[local]
        page: JobPage | None = await self._requests.repeat(
            "list", lambda scheduler: scheduler.jobs.list(limit=LIST_LIMIT_MAX, consistency=consistency), local=local
        )
        return page

    async def plan_backfill(self) -> None:
        """Request a dry run."""
        requested = self._backfill_range()
        if requested is not None:
            job_id, from_ms, to_ms = requested.job_id, requested.from_ms, requested.to_ms
            call = lambda scheduler: scheduler.backfills.plan(job_id, from_ms=from_ms, to_ms=to_ms)  # noqa: E731
            await self._requests.repeat("plan", call, backfill_range=requested)

    async def start_backfill(self) -> None:
        requested = self._backfill_range()
        if requested is None:
            return
        key, policy = self._requests.key(), self._dice.choice(BACKFILL_OVERLAPS)
        args = self._requests.maybe_args()
        started = await self._requests.repeat(
            "backfill",
            lambda scheduler: scheduler.backfills.start(
                requested.job_id,
                from_ms=requested.from_ms,
                to_ms=requested.to_ms,
                args=args,
                overlap_policy=policy,
                idempotency_key=key,
            ),
            backfill_range=requested,
            job_id=requested.job_id,
            args=as_json(args),
            overlap_policy=policy,
        )
        if started is not None:
            self._backfills.append(started.backfill.backfill_id)
            if self._dice.random() < CANCELLED_AT_ONCE:
                await self._cancel_backfill(self._backfills.pop())

    async def cancel_backfill(self) -> None:
        if self._backfills:
            await self._cancel_backfill(self._backfills.pop(self._dice.randrange(len(self._backfills))))

    async def _cancel_backfill(self, backfill_id: str) -> None:
        call = lambda scheduler: scheduler.backfills.cancel(backfill_id, reason="chaos")  # noqa: E731
        await self._requests.repeat("cancel_backfill", call, subject=backfill_id)

    def _backfill_range(self) -> BackfillRange | None:
        """Choose a recent range of ticks of one of the client's jobs, or return None if it has no jobs."""
        known = [(definition, job_id) for definition, _, job_id in self._created if job_id in self._jobs]
        if not known:
            return None
        definition, job_id = self._dice.choice(known)
        schedule = [definition.schedule] if isinstance(definition.schedule, str) else definition.schedule or []
        period_ms = period_ms_of(schedule) or 60_000
        to_ms = self._epoch_ms + round(1000 * (self._requests.now() - self._dice.uniform(*BACKFILL_AGE_S)))
        return BackfillRange(job_id=job_id, from_ms=to_ms - self._backfill_ticks(definition) * period_ms, to_ms=to_ms)

    def _backfill_ticks(self, definition: JobRequest) -> int:
        """Choose the number of ticks to backfill: the faster the target, the more."""
        if isinstance(definition.target, HttpTarget):
            return self._dice.randint(1, TICKS_MAX if definition.target.url.endswith("/quick") else LASTING_TICKS_MAX)
        many = definition.overlap_policy == "allow" and self._dice.random() < MANY
        return MANY_TICKS if many else self._dice.randint(1, TICKS_MAX)

    async def redrive_run(self) -> None:
        if (run_id := await self._pick_run((RunState.DEAD,))) is not None:
            await self._requests.repeat("redrive", lambda scheduler: scheduler.runs.redrive(run_id), subject=run_id)

    async def redrive_job(self) -> None:
        if self._jobs:
            job_id = self._dice.choice(self._jobs)
            call = lambda scheduler: scheduler.runs.redrive_dead(job_id=job_id)  # noqa: E731
            await self._requests.repeat("redrive_dead", call, subject=job_id)

    async def dismiss(self) -> None:
        """Dismiss the latest run of a group, or all dead runs of its job."""
        groups = await self._requests.repeat("list_dead", lambda scheduler: scheduler.dead_runs.groups(DeadFilter()))
        own = [] if groups is None else [one.latest for one in groups.page.items if one.latest.job_id in self._jobs]
        if not own:
            return
        group, as_of = self._dice.choice(own), groups.as_of
        if group.run_id is not None and self._dice.random() < SINGLE_DISMISSALS:
            call: Call = lambda scheduler: scheduler.dead_runs.dismiss(group.run_id)  # noqa: E731
            await self._requests.repeat("dismiss", call, subject=group.run_id)
        else:
            call = lambda scheduler: scheduler.dead_runs.dismiss_many(DeadFilter(job_id=group.job_id), as_of=as_of)  # noqa: E731
            await self._requests.repeat("dismiss_dead", call, subject=group.job_id, as_of=as_of)

    async def set_any_calendar(self) -> None:
        await self.set_calendar(self._dice.choice(CALENDARS))

    async def set_calendar(self, name: str) -> None:
        definition = self._calendar()
        await self._requests.repeat(
            "calendar", lambda scheduler: scheduler.calendars.put(name, definition), subject=name
        )

    def _calendar(self) -> CalendarRequest:
        tz = self._dice.choice([None, *ZONES])
        now_s = self._epoch_ms / 1000 + self._requests.now()
        now = datetime.fromtimestamp(now_s, UTC).astimezone(ZoneInfo(tz or "UTC"))
        excluded = [number for number in CALENDAR_DAYS if self._dice.random() < DAY_EXCLUDED]
        days = [(now + timedelta(days=number)).date().isoformat() for number in excluded]
        return CalendarRequest(days=[*days, "2030-05-01/2030-05-03"], tz=tz)

    async def work(self, every_s: float, jobs: int, *, pinned: bool = False) -> None:
        """Create the calendars and `jobs` jobs, then send a random mix of requests until stopped.

        With `pinned`, also create a job that only one member can run.
        """
        for name in CALENDARS:
            await self.set_calendar(name)
        await self.create(self.steady_job())
        if pinned:
            await self.create(self.pinned_job())
        for _ in range(jobs):
            if not self.stopping:
                await self.create()
        actions = [
            *(self.create, self.create, self.delete, self.run_now, self.run_now),
            *(self.read, self.read, self.read_run, self.list_jobs),
            *(self.reuse_key, self.create_invalid, self.set_quota, self.cancel, self.cancel),
            *(self.pause, self.resume, self.resume, self.update),
            *(self.plan_backfill, self.start_backfill, self.start_backfill, self.cancel_backfill),
            *(self.redrive_run, self.redrive_run, self.redrive_job, self.dismiss, self.dismiss),
            self.set_any_calendar,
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

    async def keep_stopped_jobs(self) -> None:
        """Create jobs that never work, and delete them once the client is stopped, so that the backlog can drain."""
        for definition in self.stopped_jobs():
            await self.create(definition)
        while not self.stopping:  # noqa: ASYNC110
            await asyncio.sleep(1.0)
        await self.delete_all()

    async def delete_all(self) -> None:
        """Delete the client's jobs. They are found by name, because a create without a response may have succeeded."""
        names = {operation.name for operation in self.operations}
        for _ in range(LIFTS_MAX):
            page = await self._requests.repeat("list", lambda scheduler: scheduler.jobs.list(limit=LIST_LIMIT_MAX))
            self._jobs = [] if page is None else [view.job.job_id for view in page.items if view.job.name in names]
            if page is not None and not self._jobs:
                return
            while self._jobs:
                await self.delete()

    def stopped_jobs(self) -> list[JobRequest]:
        return self._generator.stopped(self._requests.number())

    async def read_only(self, every_s: float) -> None:
        """Read the jobs that other clients create and delete, until stopped."""
        while not self.stopping:
            if self._dice.random() < LISTS:
                page = await self.list_jobs()
                if page is not None:
                    self._jobs = [view.job.job_id for view in page.items]
            else:
                await self.read()
            await asyncio.sleep(self._dice.expovariate(1 / every_s))

    def stop(self) -> None:
        """Stop sending requests after the current one."""
        self.stopping = True

    def random_job(self) -> JobRequest:
        return self._generator.valid(self._requests.number(), self._requests.now())

    def pinned_job(self) -> JobRequest:
        return self._generator.pinned(self._requests.number())

    def steady_job(self) -> JobRequest:
        return self._generator.steady(self._requests.number())
