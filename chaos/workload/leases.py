"""The lease workload, which covers two cases that the default workload rarely produces.

Whenever a node is partitioned, it is running attempts that outlast its lease, and it holds unstarted claims of jobs
that are about to change.
"""

import asyncio
from itertools import cycle

from msgspec.structs import replace

from chaos.workload.hostile import STALL
from chaos.workload.policies import BACKOFF, LEASE_S
from chaos.workload.workload import Client
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import CommandTarget, HttpTarget

LONG_ATTEMPT_S = 15.0
"""Attempt duration. It exceeds the attempt lease plus an election, so a partitioned node must kill the attempt."""
LONG_JOBS = 10
"""Number of long jobs, half of them commands. A job's runs go to one node, so it takes many to reach all nodes."""
CHANGE_EVERY_S = 1.3
"""Interval between job changes. It lets the next tick be claimed, and is not a multiple of the tick interval."""
EDITOR_CLIENTS = 10
"""Number of clients that change jobs. Several are needed, because a call to the isolated node blocks its client."""


async def run_long_job(client: Client, number: int) -> None:
    """Create a job whose attempts hang until their timeout. Pause it when the faults end, so that the run settles."""
    job = replace(_definition(f"long-{number}", STALL), schedule="@every 3s")
    if number % 2:
        job = replace(job, schedule="@every 5s", target=CommandTarget(argv=("sleep", "3600")))
    await client.create(job)
    while not client.stopping:  # noqa: ASYNC110  # virtual time; the flag is shared with other loops
        await asyncio.sleep(CHANGE_EVERY_S)
    await client.pause()


async def keep_changing(client: Client, number: int) -> None:
    """Create a job, then update, pause and resume it until the faults end.

    No change is sent after that: a resume may fire the paused ticks late, which would count as start delay.
    """
    await client.create(_definition(f"edited-{number}", "quick"))
    await asyncio.sleep(number * 0.5)  # Clients that change their jobs in step would all miss the same partitions.
    for change in cycle((client.update, client.update, client.pause, client.resume)):
        await asyncio.sleep(CHANGE_EVERY_S)
        if client.stopping:
            return
        await change()


def _definition(name: str, script: str) -> JobRequest:
    target = HttpTarget(url=f"http://sink.example/{script}")
    return JobRequest(
        name=name,
        schedule="@every 1s",
        target=target,
        timeout_s=LONG_ATTEMPT_S,
        lease_s=LEASE_S,
        max_retries=0,
        **BACKOFF,
    )
