"""The concurrency group workload: jobs that ask for more than their groups allow, while operators change the limits."""

import asyncio
import random
from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from chaos.history.events import BYSTANDER_GROUP, Operation
from chaos.workload.jobs import ATTEMPT_S, LATER
from chaos.workload.policies import BACKOFF, LEASE_S, OUTAGE_RETRIES
from chaos.workload.requests import Call, Requests
from chaos.workload.workload import Client
from node.policy.resources import GroupRequest
from statemachine.model.groups import GroupSpec
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import CommandTarget, HttpTarget

COMMAND = "command"
GROUPS: dict[str, tuple[Sequence[GroupSpec], Sequence[str]]] = {
    "lock": ([GroupSpec(max_concurrent=1)], ("failing", LATER, COMMAND, "hang")),
    "pool": ([GroupSpec(max_concurrent=2), GroupSpec(max_concurrent=3, max_per_s=3)], ("slow", "hang", LATER, COMMAND)),
    "paced": ([GroupSpec(max_per_s=rate) for rate in (2, 0.5, 5)], ("quick", "quick", "failing", "deadly")),
    BYSTANDER_GROUP: ([GroupSpec(max_concurrent=100)], ("quick",)),
}
"""By group: the limits that it alternates between, and the script of each of its jobs. All belong to one team."""
DRAINING = GroupSpec(max_concurrent=50, max_per_s=50)
"""The limits after the faults. They let the backlog clear within the time that the checkers allow for a recovery."""
ACTIVE_S, PAUSED_S = (2.0, 10.0), (0.5, 3.0)
"""Bounds on the time until an operator's next change."""
TOGGLES = 0.5
"""Fraction of changes that pause or resume a group. The others change its limits, also while it is paused."""
REQUEST_EVERY_S = 1.5
BEYOND_LEASE_S = LEASE_S + 4
"""A timeout that keeps the lock of a broken call for longer than its lease does."""
RUN_ON: tuple[dict[str, str], ...] = ({}, {}, {"zone": "a"}, {"zone": "b"})


class GroupOperator:
    """The only client that changes one group. Each change names the version it replaces, so none can apply late."""

    def __init__(self, name: str, requests: Requests) -> None:
        self._name = name
        self._requests = requests
        self._stopped = asyncio.Event()

    @property
    def operations(self) -> list[Operation]:
        return self._requests.operations

    def stop(self) -> None:
        self._stopped.set()

    async def work(self, owner: Client) -> None:
        """Create the group, and change it until stopped. Meanwhile, `owner` creates its jobs and requests runs."""
        limits, scripts = GROUPS[self._name]
        rng = self._requests.rng
        await self._ensure(limits[0])
        for number, script in enumerate(scripts):
            await owner.create(_job(self._name, number, script, rng))
        if self._name != BYSTANDER_GROUP:
            await asyncio.gather(self._keep_changing(limits), _request_runs(owner, rng))

    async def _keep_changing(self, limits: Sequence[GroupSpec]) -> None:
        rng, wanted = self._requests.rng, limits[0]
        while not await self._is_stopped_within(rng.uniform(*PAUSED_S if wanted.paused else ACTIVE_S)):
            if rng.random() < TOGGLES:
                wanted = replace(wanted, paused=not wanted.paused)
            else:
                wanted = replace(rng.choice(limits), paused=wanted.paused)
            await self._set(wanted)
        await self._ensure(DRAINING)

    async def _is_stopped_within(self, timeout_s: float) -> bool:
        try:
            return await asyncio.wait_for(self._stopped.wait(), timeout_s)
        except TimeoutError:
            return False

    async def _ensure(self, wanted: GroupSpec) -> None:
        while not await self._set(wanted):
            pass

    async def _set(self, wanted: GroupSpec) -> bool:
        """Send the smallest request that gives the group these settings, and return whether it has them."""
        name = self._name
        page = await self._requests.repeat("list_groups", lambda scheduler: scheduler.groups.list())
        if page is None:
            return False
        found = next((group for group in page.items if group.name == name), None)
        version, was_paused = (found.version, found.paused) if found else (0, False)
        limits: dict[str, Any] = {"max_concurrent": wanted.max_concurrent, "max_per_s": wanted.max_per_s}
        call: Call
        if found is None or any(getattr(found, field) != value for field, value in limits.items()):
            request = GroupRequest(**limits, paused=None if wanted.paused == was_paused else wanted.paused)
            call = lambda scheduler: scheduler.groups.put(name, request, expected_version=version)  # noqa: E731
        elif wanted.paused != was_paused:
            call = lambda scheduler: scheduler.groups.set_paused(name, paused=wanted.paused, expected_version=version)  # noqa: E731
        else:
            return True
        return bool(await self._requests.repeat("put_group", call, subject=name, settings=wanted, version=version + 1))


async def _request_runs(owner: Client, rng: random.Random) -> None:
    actions = (owner.run_now, owner.start_backfill, owner.redrive_run, owner.redrive_job, owner.cancel, owner.update)
    while not owner.stopping:
        await rng.choice(actions)()
        await asyncio.sleep(rng.expovariate(1 / REQUEST_EVERY_S))


def _job(group: str, number: int, script: str, rng: random.Random) -> JobRequest:
    http = HttpTarget(url=f"http://sink.example/{script}")
    job = JobRequest(
        name=f"{group}-{number}",
        group=group,
        schedule="@every 1s" if script == "quick" else "@every 3s",
        target=CommandTarget(argv=("sleep", "1.1")) if script == COMMAND else http,
        timeout_s=BEYOND_LEASE_S if script == "failing" else ATTEMPT_S,
        lease_s=LEASE_S,
        max_retries=rng.choice([0, 1, 2]),
        outage_retries=rng.choice(OUTAGE_RETRIES),
        **BACKOFF,
    )
    if group == BYSTANDER_GROUP:
        return job
    overlap = rng.choice(["allow", "allow", "allow", "skip", "queue_one", "replace"])
    return replace(job, overlap_policy=overlap, priority=rng.choice([5, 5, 9]), run_on=rng.choice(RUN_ON))
