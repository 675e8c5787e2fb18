"""The backlog workload: a queue of runs behind each kind of limit, while clients edit the jobs.

The limits never change, and outlast the faults. The progress checkers therefore see every queue move, and any place
that a fault has leaked.
"""

import asyncio
import random
from typing import Any

from msgspec.structs import replace

from chaos.history.application import APPLICATION
from chaos.workload.jobs import ATTEMPT_S, LATER, LIMITED_TEAM
from chaos.workload.policies import BACKOFF, LEASE_S, MISSED_AFTER_S, OUTAGE_RETRIES
from chaos.workload.requests import Requests
from node.base.clock import rfc3339
from node.policy.resources import GroupRequest, TeamRequest
from statemachine.model.groups import GroupSpec
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget, TaskTarget

GROUPS = {"pool": GroupSpec(max_concurrent=4), "paced": GroupSpec(max_per_s=2)}
QUOTA = 2
TICKS_UNTIL_S = 30
EDIT_AFTER_S = (8.0, 12.0)
PAUSED_S = 6.0
PRIORITIES = (2, 5, 9)
REMINDERS_S = range(15, 45, 3)


class BacklogWorkload:
    """The owner of all the jobs. `epoch_ms` is the Unix time at 0 s on the test clock."""

    def __init__(self, requests: Requests, epoch_ms: int) -> None:
        self._requests = requests
        self._epoch_ms = epoch_ms
        self.operations = requests.finished

    def stop(self) -> None:
        """Do nothing, because the schedules end by themselves."""

    async def work(self) -> None:
        quota = TeamRequest(max_concurrent=QUOTA)
        while not await self._requests.repeat("quota", lambda api: api.teams.put(LIMITED_TEAM, quota)):
            pass  # The cluster is still starting.
        await asyncio.gather(*(self._put_group(name, limits) for name, limits in GROUPS.items()))
        ends_at = rfc3339(self._epoch_ms + 1000 * TICKS_UNTIL_S)
        rng = self._requests.rng
        jobs = [replace(job, ends_at=ends_at) for job in _recurring_jobs(rng)]
        for at_s in REMINDERS_S:  # Each has its own host, so no other run's call can end its wait.
            job = _job(f"once-{at_s}", "quick", None, run_at=rfc3339(self._epoch_ms + 1000 * at_s))
            target = HttpTarget(url=f"http://{job.name}.example/quick")
            jobs.append(replace(job, target=target, max_retries=at_s % 2, outage_retries=rng.choice(OUTAGE_RETRIES)))
        await asyncio.gather(*map(self._create_and_change, jobs))

    async def _put_group(self, name: str, limits: GroupSpec) -> None:
        request = GroupRequest(max_concurrent=limits.max_concurrent, max_per_s=limits.max_per_s)
        await self._requests.repeat(
            "put_group", lambda api: api.groups.put(name, request), subject=name, settings=limits, version=1
        )

    async def _create_and_change(self, job: JobRequest) -> None:
        send, rng, key = self._requests.repeat, self._requests.rng, self._requests.key()
        created = await send(
            "create", lambda api: api.jobs.create(job, idempotency_key=key), name=job.name, definition=job
        )
        if created is None:
            return
        job_id = created.job_id
        await asyncio.sleep(rng.uniform(*EDIT_AFTER_S))
        if job.misfire_policy == "catch_up":
            await send("pause", lambda api: api.jobs.pause(job_id, reason="chaos"), subject=job_id)
            await asyncio.sleep(PAUSED_S)
            await send(
                "resume", lambda api: api.jobs.resume(job_id, since="paused_at"), subject=job_id, value="paused_at"
            )
        else:
            edited = replace(job, priority=rng.choice(PRIORITIES), run_on=job.run_on and {"zone": "b"})
            await send("update", lambda api: api.jobs.update(job_id, edited), subject=job_id, definition=edited)


def _recurring_jobs(rng: random.Random) -> list[JobRequest]:
    """Return jobs that ask for about one and a half times what each limit allows."""
    jobs = [
        _job("serial", "slow", 1, overlap_policy="queue_all"),
        _job("patient", "quick", 2, outage_retries=3, misfire_grace_s=MISSED_AFTER_S),
        _job("pair", "slow", 1, overlap_policy=rng.choice(["skip", "queue_one"]), max_concurrent=2),
        _job("behind", "slow", 1, misfire_policy="catch_up", misfire_grace_s=MISSED_AFTER_S),
        _job("detached", LATER, 5, group="pool", max_retries=1),
    ]
    for priority, run_on in zip(PRIORITIES, rng.sample([{}, {}, {"zone": "a"}], 3), strict=True):
        task = TaskTarget(application=APPLICATION, task="slow")
        jobs += [
            _job(f"pool-{priority}", "slow", 1, priority=priority, run_on=run_on, group="pool"),
            _job(f"paced-{priority}", "quick", 1, priority=priority, run_on=run_on, group="paced"),
            _job(f"quota-{priority}", "slow", 2, priority=priority, run_on=run_on, team=LIMITED_TEAM),
            replace(_job(f"task-{priority}", "slow", 4, priority=priority), target=task),
        ]
    return jobs + _overdue_jobs()


def _overdue_jobs() -> list[JobRequest]:
    """Return jobs whose runs wait for longer than their grace, in a group's queue or in their team's."""
    short: dict[str, Any] = {"misfire_grace_s": MISSED_AFTER_S}
    return [
        _job("paced-overdue", "quick", 2, group="paced", **short),
        _job("quota-overdue", "quick", 2, team=LIMITED_TEAM, **short),
        _job("one-overdue", "quick", 1, team=LIMITED_TEAM, overlap_policy="queue_one", **short),
        _job("all-overdue", "quick", 4, group="paced", overlap_policy="queue_all", **short),
    ]


def _job(name: str, script: str, every_s: int | None, max_retries: int = 0, **fields: Any) -> JobRequest:
    return JobRequest(
        name=name,
        schedule=None if every_s is None else f"@every {every_s}s",
        target=HttpTarget(url=f"http://sink.example/{script}"),
        timeout_s=ATTEMPT_S,
        lease_s=LEASE_S,
        max_retries=max_retries,
        **BACKOFF,
        **fields,
    )
