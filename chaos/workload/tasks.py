"""The task jobs of the default workload. Each task is named after the script that it runs."""

import asyncio
import random
from typing import Any

from chaos.history.application import APPLICATION
from chaos.workload.hostile import STALL
from chaos.workload.jobs import ATTEMPT_S
from chaos.workload.policies import LEASE_S
from chaos.workload.workload import Client
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import TaskTarget

TASK_WORKERS = ("t1", "t2")
REQUEST_EVERY_S = 3.0


async def use_tasks(client: Client, rng: random.Random) -> None:
    """Create task jobs, and send requests about them until the faults end. Two jobs compete for the limited task."""
    await client.create(_job("failing", "failing", max_retries=1))
    await client.create(_job("hang", "hang", overlap_policy=rng.choice(["queue_one", "replace"]), max_retries=0))
    for delivery in ("at_least_once", "at_most_once"):
        await client.create(_job(delivery, "slow", overlap_policy="skip", delivery=delivery))
    actions = (client.run_now, client.cancel, client.redrive_run, client.update, client.pause, *[client.resume] * 3)
    while not client.stopping:
        await rng.choice(actions)()
        await asyncio.sleep(rng.uniform(0, REQUEST_EVERY_S))


async def hold_lock(client: Client) -> None:
    """Keep a lock held by attempts that need heartbeats, with the next run waiting, until the faults end."""
    await client.create(_job("lock", STALL, overlap_policy="queue_one", delivery="at_most_once", timeout_s=LEASE_S + 3))
    while not client.stopping:  # noqa: ASYNC110
        await asyncio.sleep(0.5)
    await client.delete_all()


def _job(name: str, task: str, **fields: Any) -> JobRequest:
    fields = {"timeout_s": ATTEMPT_S, "lease_s": LEASE_S, "kill_grace_s": 1.0, "backoff_base_s": 1.0} | fields
    target = TaskTarget(application=APPLICATION, task=task)
    return JobRequest(name=f"task-{name}", schedule="@every 3s", target=target, args={"asked": 0}, **fields)
