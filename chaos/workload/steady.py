"""The workload for single faults: jobs that nothing but a fault can delay, and that cause no finding of their own."""

from chaos.workload.workload import Client
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget

STEADY_JOBS = 8
"""Enough for every member to own and run some."""


async def create_steady_jobs(client: Client, url: str = "http://sink.example/quick") -> None:
    target = HttpTarget(url=url)
    for number in range(STEADY_JOBS):
        await client.create(JobRequest(name=f"steady-{number}", schedule="@every 3s", target=target))
