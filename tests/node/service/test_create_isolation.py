"""A job that the cluster rejects does not fail the other jobs that share its write."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from node.interface.errors import Invalid, UpgradeRequired
from node.interface.jobs import JobName, JobPut, JobRequest
from node.service.jobs import Jobs
from statemachine.protocol.commands import PutJob
from tests.support.next_version import NEWER_NOTIFY
from tests.support.node.jobs import job_request
from tests.support.node.memory_cluster import MemoryCluster
from tests.support.statemachine.driver import set_version

Write = Callable[[Jobs, list[JobRequest]], Awaitable[Sequence[object]]]


@pytest.fixture
def held(tmp_path: Path, next_version: None) -> Iterator[MemoryCluster]:
    with closing(MemoryCluster(tmp_path)) as cluster:
        cluster.settings["hold_cluster_version"] = True
        set_version(cluster.machine)
        cluster.run(15)
        yield cluster


def put_of(request: JobRequest) -> JobPut:
    return JobPut(job=JobName(team=request.team, name=request.name), request=request)


async def concurrent_creates(jobs: Jobs, requests: list[JobRequest]) -> Sequence[object]:
    return await asyncio.gather(*map(jobs.create, requests), return_exceptions=True)


async def concurrent_puts(jobs: Jobs, requests: list[JobRequest]) -> Sequence[object]:
    return await asyncio.gather(*(jobs.put(put_of(request)) for request in requests), return_exceptions=True)


async def batch_of_creates(jobs: Jobs, requests: list[JobRequest]) -> Sequence[object]:
    return await jobs.create_many(list(map(jobs.prepare, requests)))


async def batch_of_puts(jobs: Jobs, requests: list[JobRequest]) -> Sequence[object]:
    return await jobs.put_many(list(map(put_of, requests)))


def errors_and_names(cluster: MemoryCluster, write: Awaitable[Sequence[object]]) -> tuple[list[Any], set[str]]:
    """Return the error or None of each job in a write, and the names of the jobs that exist after it."""
    errors = [result if isinstance(result, Exception) else None for result in cluster.wait_for(write)]
    page = cluster.wait_for(cluster.serving[0].node.service.jobs.list())
    return errors, {item.job.name for item in page.items}


@pytest.mark.parametrize("write", [concurrent_creates, concurrent_puts, batch_of_creates, batch_of_puts])
def test_only_the_jobs_that_need_a_newer_version_fail(held: MemoryCluster, write: Write) -> None:
    requests = [job_request("a"), job_request("b", notify=NEWER_NOTIFY)]
    requests += [job_request("c"), job_request("d", notify=NEWER_NOTIFY)]
    (a, b, c, d), names = errors_and_names(held, write(held.serving[0].node.service.jobs, requests))
    assert (a, c, names) == (None, None, {"a", "c"})
    assert isinstance(b, UpgradeRequired) and isinstance(d, UpgradeRequired)
    assert [error.path for error in (*b.errors, *d.errors)] == ["notify", "notify"]


def test_only_the_job_that_cannot_be_decoded_fails(held: MemoryCluster) -> None:
    """Validation should catch such a job, so the test changes one after validation."""
    jobs = held.serving[0].node.service.jobs
    good, bad = jobs.prepare(job_request("a")), jobs.prepare(job_request("b"))
    assert isinstance(bad.command, PutJob)
    bad = replace(bad, command=replace(bad.command, body_digest=bytes(1000)))
    (a, b), names = errors_and_names(held, jobs.create_many([good, bad]))
    assert (a, type(b), names) == (None, Invalid, {"a"})
