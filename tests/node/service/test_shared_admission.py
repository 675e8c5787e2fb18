"""Consecutive new jobs with one definition are admitted once, with the result that each would get alone."""

import pytest
from msgspec.structs import replace

from node.interface.errors import Invalid
from node.service.core.sealer import find_credentials
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget, KubernetesTarget
from statemachine.protocol.commands import CreateJobs
from tests.support.httpapi.fixtures import backend

__all__ = ["backend"]

FIRST = JobRequest(name="a", schedule="@every 1d", target=HttpTarget(url="https://user:password@a.example/"))
ONCE = replace(FIRST, schedule=None, run_in=5)
HASHED = replace(FIRST, schedule="H H * * *", tz="UTC")


def kubernetes(value):
    pod = {"restartPolicy": "Never", "containers": [{"name": "a", "image": "a", "tty": value}]}
    return replace(FIRST, target=KubernetesTarget(namespace="a", job_template={"spec": {"template": {"spec": pod}}}))


def admitted(jobs, request, now_ms, job_id="B"):
    try:
        return repr(jobs._admit(request, job_id, now_ms))
    except Invalid as error:
        return error.errors


@pytest.mark.parametrize(
    ("first", "second", "delay_ms", "is_shared"),
    [
        (FIRST, replace(FIRST, name="b", args={"n": 1}), 0, True),
        (FIRST, replace(FIRST, name=" b", args="x" * 1_000_000), 0, True),
        (ONCE, replace(ONCE, name="b"), 0, True),
        (ONCE, replace(ONCE, name="b"), 1, False),
        (FIRST, replace(FIRST, priority=1), 0, False),
        (FIRST, replace(FIRST, target=HttpTarget(url="https://b.example/")), 0, False),
        (kubernetes(1), kubernetes(True), 0, False),
        (HASHED, HASHED, 0, False),
    ],
)
async def test_a_job_is_what_it_would_be_alone(backend, first, second, delay_ms, is_shared):
    jobs, now_ms = backend.service.jobs, backend.clock.now_ms
    alone = admitted(jobs, second, now_ms + delay_ms)
    jobs._last_new = None
    jobs._admit(first, "A", now_ms)
    assert admitted(jobs, second, now_ms + delay_ms) == alone
    assert (jobs._last_new.job.job_id == "A") is is_shared


async def test_each_job_of_a_shared_definition_has_its_credentials_found(backend):
    plain = replace(FIRST, target=HttpTarget(url="https://a.example/"))
    creates = tuple(backend.service.jobs.prepare(request).command for request in (FIRST, FIRST, plain, plain, FIRST))
    assert list(await find_credentials(CreateJobs(now_ms=0, creates=creates))) == [0, 1, 4]
